"""The retry policy: how long to back off, and what the failures of all attempts mean together.

Nothing here uses a clock, the network or randomness; call.py runs the attempts.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from enum import IntEnum
from functools import partial
from typing import Any

from ddq.client.codec.tasks import already_enqueued
from ddq.client.rpc.methods import Rpc
from ddq.client.rpc.status import AttemptFailedError, Failure, unanswered
from ddq.errors import SAME_CONTENT, DdqError, OptionIgnored, OutcomeUnknown, WriteOutcomeUnknown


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
        # The exponent is limited because 2.0 ** 1024 overflows.
        grown_s = min(self.max_s, self.initial_s * 2.0 ** min(attempts - 1, 60))
        jittered_s = grown_s * (0.5 + random / 2)
        # The server's delay gets jitter too, or all its clients would come back at once.
        return max(jittered_s, asked_s * (1 + random / 4) if asked_s is not None else 0.0)


class History:
    """Derives the error of one item from all its failed attempts.

    Args:
        what: names the request in messages, for example ``Ack mail/42``.
    """

    def __init__(self, rpc: Rpc[Any], what: str) -> None:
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
            # This time matters only for a rejection that the store records; see methods.py.
            # An attempt with a response is tied to the topic's uid, so it cannot act on a recreated
            # topic. An attempt without a response can, and no recorded rejection stops it.
            is_tied = isinstance(failure.error, WriteOutcomeUnknown)
            until_ms = failure.shared_not_after_ms if is_tied else math.inf
            self._may_act_until_ms = max(self._may_act_until_ms, until_ms)
        elif elapsed_s < failure.covers_s and self._may_act_until_ms <= failure.shared_not_after_ms:
            # The store has recorded this rejection, and gives it to the earlier attempts too. It
            # keeps the record only until this attempt's not_after.
            self._unknown = False
        return None if failure.repeatable else self.final_error(failure)

    def final_error(self, failure: Failure) -> DdqError:
        """Return the error for the caller if ``failure`` was the last attempt."""
        error = failure.error
        if not self._rpc.mutates:
            return error
        if failure.definite and (not self._unknown or _stays_true(self._rpc, failure)):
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


class Progress:
    """Tracks the items of a call, by position, after its first failure.

    Args:
        items: Items or leases, or the subject of a single request as text.

    Attributes:
        pending: the last failure of each item that has no final outcome.
        may_have_acted: whether any failed attempt may have had an effect.
    """

    def __init__(
        self,
        rpc: Rpc[Any],
        items: Sequence[Any],
        on_outcome: Callable[[int, Any], None] | None,
    ) -> None:
        self._items = items
        names = [each if isinstance(each, str) else f"{each.topic}/{each.id}" for each in items]
        self._histories = [History(rpc, f"{rpc.name} {name}") for name in names]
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

    def record(self, positions: set[int], elapsed_s: float) -> None:
        """Record the failures of these items, and finish those that cannot be retried.

        One failure becomes a success: an enqueue's conflict with its own unconfirmed attempt.
        """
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
        if isinstance(outcome, OutcomeUnknown) and not isinstance(item := self._items[at], str):
            # The caller may not know a generated id, and needs it to repeat the call safely.
            outcome.metadata.update(topic=item.topic, id=item.id)
        self.outcomes[at] = outcome
        if self._on_outcome is not None:
            self._on_outcome(at, outcome)


class Rank(IntEnum):
    """How much one copy's outcome tells about an item. The highest among the copies counts."""

    RETRYABLE = 0
    REJECTED = 1
    PERHAPS_DONE = 2
    ALREADY_DONE = 3
    CONCLUSIVE = 4


@dataclass(slots=True)
class Copies:
    """The results of the concurrent copies of one request; see call.Hedge.

    Attributes:
        replies: the outcome of each item, for each copy that got a reply with results.
        failures: the failures of the other finished copies.
        open_count: the copies that have not finished.
    """

    replies: list[Sequence[Any]] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)
    open_count: int = 0

    def all_failures(self) -> list[Failure]:
        """Return the failures of whole copies and of single items."""
        return [each for item in self._by_item() for each in item if isinstance(each, Failure)]

    def ranks(self, rpc: Rpc[Any]) -> list[Rank]:
        """Return the rank of each item's best outcome."""
        return [max(map(partial(_rank, rpc), outcomes)) for outcomes in self._by_item()]

    def best(self, rpc: Rpc[Any]) -> list[Any]:
        """Return the best outcome of each item, or raise AttemptFailedError without a reply."""
        found = [self._best(rpc, outcomes) for outcomes in self._by_item()]
        if not self.replies:
            raise AttemptFailedError(found[0])
        return found

    def _by_item(self) -> list[Sequence[Any]]:
        items = zip(*self.replies, strict=True)
        return [[*self.failures, *outcomes] for outcomes in items] or [self.failures]

    def _best(self, rpc: Rpc[Any], outcomes: Sequence[Any]) -> Any:
        best = max(reversed(outcomes), key=partial(_rank, rpc))
        if not isinstance(best, Failure):
            return best
        others = [each for each in outcomes if each is not best and isinstance(each, Failure)]
        others += [unanswered()] if self.open_count else []
        return replace(best, beside=tuple(each for each in others if not each.definite))


def _rank(rpc: Rpc[Any], outcome: Any) -> Rank:
    if not isinstance(outcome, Failure):
        result = getattr(outcome, "result", outcome)
        was_there = not getattr(result, "created", True)
        was_done = was_there or getattr(result, "already_cancelled", False)
        return Rank.ALREADY_DONE if was_done else Rank.CONCLUSIVE
    if outcome.repeatable:
        return Rank.RETRYABLE
    if isinstance(outcome.error, OptionIgnored):
        return Rank.ALREADY_DONE
    if SAME_CONTENT in outcome.error.metadata:
        return Rank.PERHAPS_DONE
    return Rank.CONCLUSIVE if _stays_true(rpc, outcome) or not rpc.mutates else Rank.REJECTED


def _stays_true(rpc: Rpc[Any], failure: Failure) -> bool:
    """Return whether an error holds for the whole request, whatever its other attempts did."""
    return isinstance(failure.error, rpc.stays_true) and not failure.from_proxy


def raise_shared_error(outcomes: Sequence[object]) -> None:
    """Raise the first outcome if all are errors of one type.

    Otherwise the error of one request would deny what another one may have done.
    """
    if len({*map(type, outcomes)}) == 1 and isinstance(error := outcomes[0], DdqError):
        raise error from error.__cause__


@contextmanager
def after_steps(what: str, count: int, *, began: bool) -> Iterator[None]:
    """Turn an error into OutcomeUnknown if earlier steps have had an effect.

    Raises:
        OutcomeUnknown: instead of an error that says that the request had no effect.
    """
    try:
        yield
    except DdqError as error:
        if not began or not error.definite:
            raise
        raise OutcomeUnknown(
            f"{what}: stopped partway, after {count} tasks: {error.message}",
            metadata={**error.metadata, "last_reason": error.reason},
        ) from error
