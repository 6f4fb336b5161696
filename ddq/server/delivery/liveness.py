"""Notices that the client of a stream has let a lease expire unanswered.

Such a client may be frozen or cut off, and would use up the attempts of every task that it is sent.
Acks go through any server, so only the store knows whether a lease was answered. The store is asked
when a watched lease is about to expire. A busy stream replaces its watched leases before that.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from ddq.config import MS_PER_SECOND
from ddq.errors import DdqError, TopicNotFound
from ddq.server.delivery.circuit_breaker import is_shard_failure
from ddq.store.jobstore import JobStore
from ddq.store.pipeline.runner import Call
from ddq.store.schema.types import Leased
from ddq.task import TaskState

RECENT_MAX_COUNT = 16
"""This many of the latest leases are watched, and the oldest one since the last sign of life."""
MARGIN_MAX_S = 0.1
MARGIN_SHARE = 0.1
"""A lease is checked shortly before it expires: afterwards its task may be ready again."""
QUERY_TIMEOUT_S = 5.0
RETRY_S = 1.0
"""A lease whose shard was skipped is checked again after this time."""


class _Fate(Enum):
    """What became of a lease. GONE: its task was cancelled or replaced, which proves nothing."""

    ANSWERED = auto()
    EXTENDED = auto()
    RUNNING = auto()
    EXPIRED = auto()
    GONE = auto()
    UNKNOWN = auto()


@dataclass(eq=False, slots=True)
class _Watched:
    """A lease that was sent; it expires ``margin_s`` after ``check_s``, in the loop's time."""

    topic: str
    id: str
    incarnation: int
    run: int
    attempt: int
    expiry_ms: int
    check_s: float
    margin_s: float
    retry_s: float = -math.inf

    @property
    def due_s(self) -> float:
        return max(self.check_s, self.retry_s)


class Liveness:
    """Watches the leases of one stream.

    Args:
        patience_s: returns how long a check may keep the stream from the tasks of other masters;
            None if the stream has only one master.

    Attributes:
        is_silent: a lease has expired unanswered, and the client has shown no life since. Life is
            a message on the stream, or an answer to that lease or to a later one.
        check_s: when ``check`` is due, in the event loop's time.
    """

    def __init__(
        self, jobs: JobStore, patience_s: Callable[[], float | None] = lambda: None
    ) -> None:
        self._patience_s = patience_s
        self._jobs = jobs
        self._loop = asyncio.get_running_loop()
        self._watched: list[_Watched] = []
        self._messages_count = 0
        self.is_silent = False
        self.check_s = math.inf

    def watch(self, leases: Sequence[Leased]) -> None:
        """Watch the leases of a reply."""
        now_s = self._loop.time()
        for task, _, expiry_ms, receipt, _, _, _ in leases[-RECENT_MAX_COUNT:]:
            left_s = (expiry_ms - receipt.store_ms) / MS_PER_SECOND
            margin_s = min(MARGIN_MAX_S, MARGIN_SHARE * left_s)
            attempt = (task.topic, task.id, task.incarnation, task.run, task.attempt)
            self._watched.append(_Watched(*attempt, expiry_ms, now_s + left_s - margin_s, margin_s))
        del self._watched[1:-RECENT_MAX_COUNT]
        self._keep(self._watched)

    def note_message(self) -> None:
        """Record that the client has sent a message."""
        self._messages_count += 1
        self.is_silent = False
        now_s = self._loop.time()
        self._keep([each for each in self._watched[-RECENT_MAX_COUNT:] if each.check_s > now_s])

    async def check(self) -> None:
        """Ask the store about the leases that are due, and update ``is_silent``.

        Raises:
            DdqError: as JobStore.get.
        """
        messages_count, now_s = self._messages_count, self._loop.time()
        watched = [*self._watched]
        fates = await self._fates([each for each in watched if each.due_s <= now_s])
        if self.is_silent or _Fate.EXPIRED in fates.values():
            fates |= await self._fates([each for each in watched if each not in fates])
        if messages_count != self._messages_count:
            return
        for each in watched:
            if fates.get(each) is _Fate.EXPIRED:
                self.is_silent = True
            elif fates.get(each) in {_Fate.ANSWERED, _Fate.EXTENDED}:
                self.is_silent = False
        # The ack of an expired lease may still come, and is a sign of life.
        ended = {_Fate.ANSWERED, _Fate.GONE, _Fate.GONE if self.is_silent else _Fate.EXPIRED}
        self._keep([each for each in watched if fates.get(each) not in ended])

    def _keep(self, watched: list[_Watched]) -> None:
        self._watched = watched
        self.check_s = min([each.due_s for each in watched], default=math.inf)

    async def _fates(self, leases: Sequence[_Watched]) -> dict[_Watched, _Fate]:
        patience_s = self._patience_s()
        call = Call(self._loop.time() + (patience_s or QUERY_TIMEOUT_S), durable=False)

        async def fate(lease: _Watched) -> _Fate:
            try:
                return await self._fate(lease, call)
            except DdqError as error:
                if patience_s is None or not is_shard_failure(error):
                    raise
                return _Fate.UNKNOWN

        fates = await asyncio.gather(*map(fate, leases))
        if _Fate.UNKNOWN in fates:
            retry_s = self._loop.time() + RETRY_S
            for lease, found in zip(leases, fates, strict=True):
                if found is _Fate.UNKNOWN:
                    lease.retry_s = retry_s
        return dict(zip(leases, fates, strict=True))

    async def _fate(self, lease: _Watched, call: Call) -> _Fate:
        is_over = self._loop.time() > lease.check_s + lease.margin_s
        try:
            outcome, attempt, is_settled = await self._jobs.get_with_attempt(
                lease.topic, lease.id, call
            )
        except TopicNotFound:
            return _Fate.GONE
        task = outcome.value
        if (
            task is None
            or outcome.receipt is None
            or (task.incarnation, task.run) != (lease.incarnation, lease.run)
            or task.state in {TaskState.CANCELLED, TaskState.PURGED}
        ):
            return _Fate.GONE
        if attempt > lease.attempt:
            # Before the expiry, only a nack can have made room for the next attempt.
            return _Fate.EXPIRED if is_over else _Fate.ANSWERED
        if task.state is not TaskState.LEASED:
            # Only its expiry ends a lease that no worker has settled. A lower number means that
            # this lease was given back.
            is_reaped = attempt == lease.attempt and not is_settled
            return _Fate.EXPIRED if is_reaped else _Fate.ANSWERED
        is_extended = task.lease_expiry_ms > lease.expiry_ms
        left_s = (task.lease_expiry_ms - outcome.receipt.store_ms) / MS_PER_SECOND
        if left_s <= lease.margin_s and not (is_extended and left_s > 0):
            return _Fate.EXPIRED
        lease.expiry_ms = task.lease_expiry_ms
        lease.check_s = self._loop.time() + left_s - lease.margin_s
        return _Fate.EXTENDED if is_extended else _Fate.RUNNING
