"""Sends a copy of an overdue request, keeps the earlier copies open, and combines their answers.

The client cannot tell a slow server from a hung one. The copies may run in any order, and only the
first to run has an effect, so an answer that shows no effect is final only when all have answered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from enum import IntEnum
from typing import Any, Generic, TypeAlias, TypeVar

from ddq.client.rpc import attempt_limit
from ddq.client.rpc.methods import Rpc
from ddq.client.rpc.retry import Retrier
from ddq.client.rpc.status import AttemptFailedError, Failure, unanswered
from ddq.errors import SAME_CONTENT, OptionIgnored
from ddq.spawning import start_soon

V = TypeVar("V")

OnOverdue: TypeAlias = Callable[[], None]
Send: TypeAlias = Callable[[float, OnOverdue], Awaitable[Sequence[V | Failure]]]
"""Sends one copy with a timeout in seconds; otherwise like retry.Attempt."""


class _Rank(IntEnum):
    """The kinds of an item's outcome. The highest among the copies counts."""

    RETRYABLE = 0
    REJECTED = 1
    PERHAPS_DONE = 2
    ALREADY_DONE = 3
    CONCLUSIVE = 4


class Hedge(Generic[V]):
    """The copies of one request, which the retry loop sees as one attempt."""

    def __init__(self, retrier: Retrier, rpc: Rpc, send: Send[V], timeout_s: float) -> None:
        self._retrier, self._rpc, self._send, self._timeout_s = retrier, rpc, send, timeout_s
        self._deadline_s = retrier.deadline_s(timeout_s)
        self._replies: list[Sequence[V | Failure]] = []
        self._failures: list[Failure] = []
        self._copies: list[asyncio.Task[None]] = []
        self._open_count = 1
        self._wants_copy = True
        self._end = asyncio.timeout(None)

    async def run(self) -> Sequence[V | Failure]:
        """Return the best outcome of each item.

        Raises:
            AttemptFailedError: no copy got a reply with results.
        """
        try:
            async with self._end:
                # The first copy needs no task, which keeps a prompt call cheap.
                await self._send_copy(0, self._timeout_s)
                if self._copies:
                    self._review(0)
                    await asyncio.Future()
        except TimeoutError:
            if not self._end.expired():
                raise
        finally:
            self._wants_copy = False
            if self._copies:
                for finished in [copy for copy in self._copies if not copy.cancel()]:
                    finished.result()
        if not self._replies:
            raise AttemptFailedError(self._best(self._failures))
        return [*map(self._best, self._by_item())] if self._copies else self._replies[0]

    async def _send_copy(self, number: int, timeout_s: float) -> None:
        try:
            self._replies.append(await self._send(timeout_s, lambda: self._add_copy(number + 1)))
        except AttemptFailedError as failed:
            self._failures.append(failed.failure)
        self._open_count -= 1

    def _add_copy(self, number: int) -> None:
        if self._wants_copy and number > len(self._copies):
            self._copies.append(start_soon(self._resend(number), name="ddq hedge"))

    async def _resend(self, number: int) -> None:
        failures = [each for item in self._by_item() for each in item if isinstance(each, Failure)]
        asked_s = max((each.retry_delay_s or 0.0 for each in failures), default=0.0)
        has_time = await self._retrier.pause(number, asked_s, self._deadline_s, self._timeout_s)
        if not (has_time and self._wants_copy):
            return
        self._open_count += 1
        try:
            await self._send_copy(number, self._retrier.remaining_s(self._deadline_s))
        except Exception:
            self._end_within(0)
            raise
        self._review(number)

    def _review(self, number: int) -> None:
        """Decide how to go on after the copy with this number has finished."""
        ranks = [max(map(self._rank, outcomes)) for outcomes in self._by_item()]
        if not self._open_count or min(ranks) is _Rank.CONCLUSIVE:
            self._end_within(0)
        elif max(ranks) is _Rank.RETRYABLE:
            self._add_copy(number + 1)
        elif {*ranks} == {_Rank.REJECTED}:
            # Giving up before the deadline could only yield OutcomeUnknown.
            self._wants_copy = False
        else:
            # A hung server must not withhold a success for the whole timeout.
            self._end_within(attempt_limit.FIRST_LIMIT_S)

    def _end_within(self, wait_s: float) -> None:
        self._wants_copy = False
        if not self._end.expired():
            end_s = asyncio.get_running_loop().time() + wait_s
            self._end.reschedule(min(end_s, self._end.when() or end_s))

    def _by_item(self) -> list[Sequence[Any]]:
        """Return the outcomes of the finished copies for each item."""
        items = zip(*self._replies, strict=True)
        return [[*self._failures, *outcomes] for outcomes in items] or [self._failures]

    def _best(self, outcomes: Sequence[Any]) -> Any:
        best = max(reversed(outcomes), key=self._rank)
        if not isinstance(best, Failure):
            return best
        others = [each for each in outcomes if each is not best and isinstance(each, Failure)]
        others += [unanswered()] if self._open_count else []
        return replace(best, beside=tuple(each for each in others if not each.definite))

    def _rank(self, outcome: Any) -> _Rank:
        if not isinstance(outcome, Failure):
            result = getattr(outcome, "result", outcome)
            was_there = not getattr(result, "created", True)
            was_done = was_there or getattr(result, "already_cancelled", False)
            return _Rank.ALREADY_DONE if was_done else _Rank.CONCLUSIVE
        if outcome.repeatable:
            return _Rank.RETRYABLE
        if isinstance(outcome.error, OptionIgnored):
            return _Rank.ALREADY_DONE
        if SAME_CONTENT in outcome.error.metadata:
            return _Rank.PERHAPS_DONE
        stays_true = isinstance(outcome.error, self._rpc.stays_true) and not outcome.from_proxy
        return _Rank.CONCLUSIVE if stays_true or not self._rpc.mutates else _Rank.REJECTED
