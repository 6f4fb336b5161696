"""Withdraws the leases that this server did not send, so that they cost no attempt.

An offer is one call of retrieve.lua. The store counts the offers of each lease, because a retry
through another server may deliver it; see ddq/store/lua/prelude/offers.lua.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import dataclass

from ddq.base.spawning import start_soon
from ddq.config import MIB, MS_PER_SECOND
from ddq.errors import DdqError, WriteOutcomeUnknown
from ddq.server.throttled_log import ThrottledLog
from ddq.store.jobstore import JobStore
from ddq.store.pipeline.runner import Call
from ddq.store.schema.types import Leased, Offer

log = logging.getLogger(__name__)
throttled = ThrottledLog(log)

LAPSE_MARGIN_S = 0.5
LAPSE_MARGIN_SHARE = 0.25
"""An offer that is still unsent shortly before its lease expires is withdrawn. Within this margin
the store must learn that, or the scheduler counts the attempt first."""
LAPSE_MIN_S = 0.5
"""Without this minimum, a slow store would never deliver a very short lease."""
PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 1.0
FAILURE_PAUSE_S = 0.15
CALL_TIMEOUT_S = 5.0
CLOSE_TIMEOUT_S = 2.0
GIVE_UP_S = 20 * 3600.0
"""Must be shorter than OFFERS_KEPT_MS of offers.lua."""
PENDING_MAX_BYTES = 16 * MIB
_ENTRY_BYTES = 512
"""The memory of a pending withdrawal, without its tokens."""


@dataclass(eq=False, slots=True)
class _Pending:
    """A withdrawal that is sent at ``due_s``, and again after ``pause_s`` if the store asks."""

    offer: Offer
    give_up_s: float
    due_s: float = 0.0
    pause_s: float = PAUSE_MIN_S

    @property
    def size_bytes(self) -> int:
        return _ENTRY_BYTES + len(self.offer.tokens)


class _Sender:
    """Sends withdrawals until the store has taken them, one at a time for each shard.

    Args:
        durable: whether to wait for the topic's durability.
        on_done: called with each withdrawal that needs no further call.
    """

    def __init__(
        self, jobs: JobStore, on_done: Callable[[_Pending], None], *, durable: bool
    ) -> None:
        self._jobs = jobs
        self._on_done = on_done
        self._durable = durable
        self._queues: dict[tuple[str, int], list[_Pending]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def add(self, entry: _Pending) -> None:
        shard = (entry.offer.topic.name, entry.offer.index)
        if shard not in self._queues:
            self._queues[shard] = []
            # Without the context of this request: its log lines would name it, and keep it.
            task = start_soon(self._run(shard), name="ddq withdrawals", context=Context())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        self._queues[shard].append(entry)

    @property
    def unsent(self) -> list[_Pending]:
        """Return the withdrawals to which the store has not replied at all."""
        return [entry for queue in self._queues.values() for entry in queue if not entry.due_s]

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _run(self, shard: tuple[str, int]) -> None:
        queue = self._queues[shard]
        loop = asyncio.get_running_loop()
        while queue:
            try:
                for entry in [entry for entry in queue if entry.due_s <= loop.time()]:
                    if await self._send(entry):
                        queue.remove(entry)
                        self._on_done(entry)
            except DdqError:
                # The shard is probably down, and one call per pause finds out.
                await asyncio.sleep(FAILURE_PAUSE_S)
            if queue:
                await asyncio.sleep(PAUSE_MIN_S)
        del self._queues[shard]

    async def _send(self, entry: _Pending) -> bool:
        """Return whether the withdrawal needs no further call."""
        loop = asyncio.get_running_loop()
        if loop.time() >= entry.give_up_s:
            _warn(entry.offer, "the store did not accept the request in time")
            return True
        call = Call(loop.time() + CALL_TIMEOUT_S, durable=self._durable)
        if await self._jobs.withdraw(entry.offer, call):
            return True
        entry.due_s = loop.time() + entry.pause_s
        entry.pause_s = min(2 * entry.pause_s, PAUSE_MAX_S)
        return False


class Withdrawals:
    """Withdraws offers in the background, and retries until the store has confirmed each.

    A withdrawal is first written without waiting for replicas, because schedulers reap without
    waiting for them too. It is then sent again at the topic's durability, to outlast a failover.
    """

    def __init__(self, jobs: JobStore) -> None:
        self._confirmer = _Sender(jobs, self._forget, durable=True)
        self._writer = _Sender(jobs, self._confirmer.add, durable=False)
        self._pending_bytes = 0
        self._is_closed = False

    def add(self, offer: Offer) -> None:
        """Withdraw an offer that was not sent, and never will be."""
        entry = _Pending(offer, asyncio.get_running_loop().time() + GIVE_UP_S)
        if self._is_closed:
            _warn(offer, "the server has stopped")
        elif self._pending_bytes + entry.size_bytes > PENDING_MAX_BYTES:
            _warn(offer, "too many such requests are queued for the store")
        else:
            self._pending_bytes += entry.size_bytes
            self._writer.add(entry)

    async def close(self) -> None:
        """Stop, once the master has the pending withdrawals or CLOSE_TIMEOUT_S has passed."""
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + CLOSE_TIMEOUT_S
        try:
            while self._writer.unsent and loop.time() < ends_s:  # noqa: ASYNC110
                await asyncio.sleep(PAUSE_MIN_S)
        finally:
            self._is_closed = True
            for entry in self._writer.unsent:
                _warn(entry.offer, "the server has stopped")
            await self._writer.close()
            await self._confirmer.close()

    def _forget(self, entry: _Pending) -> None:
        self._pending_bytes -= entry.size_bytes


def _warn(offer: Offer, reason: str) -> None:
    throttled.warning(
        "withdrawal",
        "could not withdraw the leases of a response that was never sent; these tasks of topic "
        "%(topic)r lose an attempt although no worker received them: %(reason)s",
        {"topic": offer.topic.name, "reason": reason},
    )


@dataclass(slots=True)
class _Open:
    """An offer that is neither sent nor withdrawn."""

    began_s: float
    timer: asyncio.TimerHandle


class Offers:
    """The offers that make up one reply. Without ``lease_ms``, the topic's default applies."""

    def __init__(self, withdrawals: Withdrawals, lease_ms: int | None) -> None:
        self._withdrawals = withdrawals
        self._lease_ms = lease_ms
        self._loop = asyncio.get_running_loop()
        self._open: dict[Offer, _Open] = {}
        self._answered: set[Offer] = set()
        self._send_by_s = float("inf")
        self.may_have_leased = False

    @property
    def left_s(self) -> float:
        """Return the time in which the leases that were found so far must be sent."""
        return self._send_by_s - self._loop.time()

    def begin(self, offer: Offer) -> None:
        """Track an offer whose script is about to be sent."""
        lease_s = (self._lease_ms or offer.topic.settings.lease_ms) / MS_PER_SECOND
        now_s = self._loop.time()
        margin_s = min(LAPSE_MARGIN_S, LAPSE_MARGIN_SHARE * lease_s)
        lapses_s = now_s + max(lease_s - margin_s, LAPSE_MIN_S)
        self._open[offer] = _Open(now_s, self._loop.call_at(lapses_s, self.withdraw, offer))

    def answer(self, offer: Offer, leases: Sequence[Leased]) -> None:
        """Record the leases that the store has returned for an offer."""
        self.may_have_leased |= bool(leases)
        if not leases:
            self._close(offer)
        elif (entry := self._open.get(offer)) is None:
            self._send_by_s = -float("inf")
        else:
            self._answered.add(offer)
            # A retry gets leases that have run for a while already.
            left_s = (leases[0].expiry_ms - leases[0].receipt.store_ms) / MS_PER_SECOND
            expires_s = entry.began_s + max(left_s, LAPSE_MIN_S)
            self._send_by_s = min(self._send_by_s, entry.timer.when(), expires_s)

    def fail(self, offer: Offer, error: BaseException, *, is_read: bool = False) -> None:
        """Record that the store's reply to an offer has not arrived."""
        if isinstance(error, DdqError) and error.definite:
            self._close(offer)
        else:
            self.may_have_leased |= not is_read
            self.withdraw(offer)

    def commit(self) -> None:
        """Keep the offers from lapsing, because their leases are about to be sent.

        Raises:
            WriteOutcomeUnknown: a lease was withdrawn, or has expired.
        """
        if self.left_s <= 0:
            raise WriteOutcomeUnknown(
                "the store took most of the lease duration to confirm the leases; the tasks were "
                "not delivered and lose no attempt. Retry with the same request_id"
            )
        for entry in self._open.values():
            entry.timer.cancel()

    def withdraw(self, offer: Offer) -> None:
        """Withdraw one offer; its leases must not be sent afterwards."""
        if self._close(offer):
            self._withdrawals.add(offer)
            if offer in self._answered:
                self._send_by_s = -float("inf")

    def withdraw_all(self) -> None:
        """Withdraw all offers, because the reply is not sent."""
        for offer in [*self._open]:
            self.withdraw(offer)

    def _close(self, offer: Offer) -> bool:
        entry = self._open.pop(offer, None)
        if entry is not None:
            entry.timer.cancel()
        return entry is not None
