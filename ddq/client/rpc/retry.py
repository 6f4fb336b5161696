"""The client's retry loop. A single call is a batch of one.

Callers may rely on one rule: a mutation fails with OutcomeUnknown, or with an error after which the
request certainly had no effect and never will.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeAlias, TypeVar

from ddq.client.codec.tasks import already_enqueued
from ddq.client.rpc.clock import StoreTime, Timing
from ddq.client.rpc.methods import Rpc
from ddq.client.rpc.status import AttemptFailedError, Failure
from ddq.entropy import Entropy
from ddq.errors import SAME_CONTENT, DdqError, OutcomeUnknown, WriteOutcomeUnknown

T = TypeVar("T")
V = TypeVar("V")

ATTEMPT_MIN_S = 0.001
"""Shortest timeout of an attempt: to gRPC, 0 means no timeout."""
LAST_RETRY_S = 0.1
"""No retry starts with less time than this, or than a tenth of a short timeout. Such a retry would
time out, and turn a definite error into OutcomeUnknown."""

Attempt: TypeAlias = Callable[[Sequence[T], int, float], Awaitable[Sequence[V | Failure]]]
"""Sends items once, given ``not_after`` in ms since 1970 and a timeout in seconds. Returns a value
or a Failure for each, or raises AttemptFailedError for all."""


@dataclass(frozen=True, slots=True)
class Backoff:
    """The delays between the client's retries of a request: exponential, with jitter.

    Attributes:
        initial_s: the delay before the first retry. Jitter shortens a delay by up to half.
        max_s: the longest delay, unless the server asks for a longer one.
    """

    initial_s: float = 0.05
    max_s: float = 2.0

    def delay_s(self, attempts: int, asked_s: float | None, random: float) -> float:
        """Return the seconds to wait before the next retry.

        Args:
            attempts: the number of attempts that have failed so far.
            asked_s: the minimum delay that the server asked for, if any.
            random: a number in [0, 1) for the jitter.
        """
        # The exponent is bounded because 2.0 ** 1024 overflows.
        grown_s = min(self.max_s, self.initial_s * 2.0 ** min(attempts - 1, 60))
        jittered_s = grown_s * (0.5 + random / 2)
        # What the server asks for gets jitter on top, else all its clients come back at once.
        return max(jittered_s, asked_s * (1 + random / 4) if asked_s is not None else 0.0)


class History:
    """Derives the error of one item from all its failed attempts.

    Args:
        what: names the request in messages, for example ``Ack mail/42``.
    """

    def __init__(self, rpc: Rpc, what: str) -> None:
        self._rpc = rpc
        self._what = what
        self._unknown = False
        self._may_act_until_ms = 0.0

    def record(self, failure: Failure, elapsed_s: float = math.inf) -> DdqError | None:
        """Add a failed attempt. Return the final error, or None if it may be retried.

        Args:
            elapsed_s: the time since the first attempt was sent.
        """
        for other in failure.beside:
            self.record(replace(other, shared_not_after_ms=failure.shared_not_after_ms))
        if not failure.definite:
            self._unknown = True
            # An attempt that a server has answered is tied to the topic's uid, so it cannot act on
            # a recreated topic. An unanswered attempt can, and no recorded rejection stops it.
            is_tied = isinstance(failure.error, WriteOutcomeUnknown)
            until_ms = failure.shared_not_after_ms if is_tied else math.inf
            self._may_act_until_ms = max(self._may_act_until_ms, until_ms)
        elif elapsed_s < failure.covers_s and self._may_act_until_ms <= failure.shared_not_after_ms:
            # The store keeps a rejection only until its not_after, and stops no attempt after that.
            self._unknown = False
        return None if failure.repeatable else self.final_error(failure)

    def final_error(self, failure: Failure) -> DdqError:
        """Return the error for the caller if ``failure`` was the last attempt."""
        error = failure.error
        if not self._rpc.mutates:
            return error
        stays_true = isinstance(error, self._rpc.stays_true) and not failure.from_proxy
        if failure.definite and (not self._unknown or stays_true):
            return error
        why = (
            "the last error was"
            if not failure.definite
            else "an earlier attempt was not confirmed, and the retry failed with"
        )
        unknown = OutcomeUnknown(
            f"{self._what}: may or may not have taken effect; {why}: {error.message}",
            metadata={**error.metadata, "last_reason": error.reason},
        )
        unknown.__cause__ = error
        return unknown


class _Progress:
    """Tracks the items of a call, by position, after its first failure.

    Attributes:
        pending: the last failure of each item that has no final outcome.
        may_have_acted: whether any failed attempt may have had an effect.
    """

    def __init__(
        self,
        rpc: Rpc,
        items: Sequence[Any],
        name: Callable[[Any], str],
        on_outcome: Callable[[int, Any], None],
    ) -> None:
        self._items = items
        self._histories = [History(rpc, f"{rpc.name} {name(item)}") for item in items]
        self._on_outcome = on_outcome
        self.outcomes: list[Any] = [None] * len(items)
        self.pending: dict[int, Any] = dict.fromkeys(range(len(items)))
        self.may_have_acted = False

    def update(self, outcomes: Sequence[object]) -> None:
        """Finish the pending items that succeeded, and keep the failures of the others."""
        for at, outcome in zip([*self.pending], outcomes, strict=True):
            if isinstance(outcome, Failure):
                self.pending[at] = outcome
                self.may_have_acted |= not outcome.definite or bool(outcome.beside)
            else:
                self._finish(at, outcome)

    def pending_items(self) -> list[Any]:
        """Return the items to send again."""
        return [self._items[at] for at in self.pending]

    def mistimed(self, clock: StoreTime, sent_s: float) -> set[int]:
        """Return the items whose ``not_after`` was rejected, and correct the clock from them."""
        return {at for at, each in self.pending.items() if clock.learn_from(each.error, sent_s)}

    def record(self, positions: set[int], elapsed_s: float) -> None:
        """Record the failures of these items, and finish those that cannot be retried."""
        for at in sorted(positions):
            failure = self.pending[at]
            error = self._histories[at].record(failure, elapsed_s)
            if isinstance(error, OutcomeUnknown) and SAME_CONTENT in failure.error.metadata:
                # Another attempt may have created the task, which has ended since.
                self._finish(at, already_enqueued(self._items[at].id, failure.error) or error)
            elif error is not None:
                self._finish(at, error)

    def give_up(self) -> None:
        """Fail all pending items."""
        for at, failure in [*self.pending.items()]:
            self._finish(at, self._histories[at].final_error(failure))

    def _finish(self, at: int, outcome: object) -> None:
        del self.pending[at]
        self.outcomes[at] = outcome
        self._on_outcome(at, outcome)


class Retrier:
    """Retries items until each succeeds, fails permanently, or runs out of time."""

    def __init__(self, timing: Timing, entropy: Entropy, backoff: Backoff) -> None:
        self.store_time = StoreTime(timing)
        self._timing = timing
        self._entropy = entropy
        self._backoff = backoff
        self._is_closed = False
        self._sleeps: set[asyncio.Future[None]] = set()

    def close(self) -> None:
        """Stop retrying, and wake the calls that are backing off."""
        self._is_closed = True
        for sleep in self._sleeps:
            sleep.cancel()

    async def run(
        self,
        rpc: Rpc,
        items: Sequence[T],
        attempt: Attempt[T, V],
        deadline_s: float,
        name: Callable[[T], str] = str,
        on_outcome: Callable[[int, V | DdqError], None] = lambda *_: None,
    ) -> Sequence[V | DdqError]:
        """Return a value or an error for each item.

        Args:
            deadline_s: in monotonic time.
            name: names an item in messages.
            on_outcome: gets each item's position and outcome as soon as that is final, unless the
                first attempt succeeds for all.
        """
        # The wall clock is read first, so that a pause in between cannot move not_after ahead.
        clock, wall_ms, sent_s = self.store_time, self._timing.wall_ms(), self._timing.monotonic_s()
        offset_ms, began_s = clock.offset_ms, sent_s
        not_after_ms = wall_ms + offset_ms + round((deadline_s - sent_s) * 1_000)
        pending, progress, pauses, was_corrected = items, None, 0, False
        while True:
            timeout_s = max(ATTEMPT_MIN_S, deadline_s - sent_s)
            try:
                outcomes: Sequence[Any] = await attempt(pending, not_after_ms, timeout_s)
            except AttemptFailedError as failed:
                outcomes = [failed.failure] * len(pending)
            if progress is None:
                if Failure not in map(type, outcomes):
                    return outcomes
                progress = _Progress(rpc, items, name, on_outcome)
            progress.update(outcomes)
            failures = progress.pending
            mistimed = progress.mistimed(clock, sent_s)
            # Another not_after makes it another request, which is safe only while no attempt can
            # have had an effect.
            if mistimed and clock.offset_ms != offset_ms and not progress.may_have_acted:
                offset_ms = clock.offset_ms
                now_ms, left_s = clock.now_ms(), deadline_s - self._timing.monotonic_s()
                not_after_ms = now_ms + round(left_s * 1_000)
            else:
                mistimed = set()
            progress.record(failures.keys() - mistimed, self._timing.monotonic_s() - began_s)
            # A corrected request skips the backoff, but not twice in a row.
            was_corrected = failures.keys() == mistimed and not was_corrected
            if failures and not was_corrected:
                pauses += 1
                asked_s = max(each.retry_delay_s or 0.0 for each in failures.values())
                if not await self.pause(pauses, asked_s, deadline_s, deadline_s - began_s):
                    progress.give_up()
            if not failures:
                return progress.outcomes
            pending, sent_s = progress.pending_items(), self._timing.monotonic_s()

    def deadline_s(self, timeout_s: float) -> float:
        """Return the monotonic time at which a timeout that starts now expires."""
        return self._timing.monotonic_s() + timeout_s

    def remaining_s(self, deadline_s: float) -> float:
        """Return the seconds until the deadline, at least ATTEMPT_MIN_S."""
        return max(ATTEMPT_MIN_S, deadline_s - self._timing.monotonic_s())

    async def pause(self, attempts: int, asked_s: float, deadline_s: float, span_s: float) -> bool:
        """Back off. Return False if the client is closed, or a retry would have no time to finish.

        Args:
            span_s: the call's whole timeout.
        """
        latest_s = deadline_s - min(LAST_RETRY_S, max(span_s, 0.0) / 10)
        delay_s = self._backoff.delay_s(attempts, asked_s, self._entropy.random())
        if self._is_closed or self._timing.monotonic_s() + delay_s >= latest_s:
            return False
        sleep = asyncio.ensure_future(self._timing.sleep(delay_s))
        self._sleeps.add(sleep)
        try:
            # Unlike the sleep itself, this is cancelled with the caller only.
            await asyncio.wait([sleep])
        finally:
            sleep.cancel()
            self._sleeps.discard(sleep)
        return self._timing.monotonic_s() < latest_s and not self._is_closed
