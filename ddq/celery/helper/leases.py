"""The leases of the messages that Celery has, from their delivery until they are settled."""

import asyncio
import contextlib
import itertools
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from ddq import errors
from ddq.celery.helper.context import RETRY_PAUSE_S, Context
from ddq.celery.helper.queues import Queues
from ddq.celery.messages import digest
from ddq.client import Lease, TaskState

REFUSALS_MAX_COUNT = 100_000
"""A delivery can be settled before its task asks to start, so recent refusals are kept."""
ACK_TIMEOUTS_S = 2.0, 4.0, 8.0
"""The store rejects an ack after its timeout. So these are shorter than a container's usual grace
of 10 s: an ack that waits in a stalled store must not be applied after the helper's end."""
LATE_ACKS_S = 0.01
"""No task waits for a late ack, so those of this interval share a request."""
ABSENT_S = 5.0
"""A task that has not polled for this long was killed at the gate, or its event loop is blocked."""
UNCONFIRMED = "ddq has not confirmed its ack in time"
_GONE = (errors.LeaseLost, errors.NotFound)


@dataclass(eq=False)
class Held:
    """One delivery.

    Attributes:
        on_settle: frees the delivery's share of its consumer's prefetch limit.
        has_begun: the task is running, as far as the gate has told.
        is_acked: the store has confirmed the ack.
        asked_s: when the task was last told to wait for that confirmation.
        is_kept: an outage has failed the task's last publish, such as its retry. As on a broker
            that is down, its ack then has no effect.
    """

    number: int
    lease: Lease
    on_settle: Callable[["Held"], None]
    leased_s: float = field(default_factory=time.monotonic)
    settling: asyncio.Task[None] | None = None
    has_begun: bool = False
    is_acked: bool = False
    asked_s: float | None = None
    is_kept: bool = False

    def fields(self) -> tuple[int, bool, float]:
        """Return the arguments of ``BaseTransport.message_of``."""
        return self.number, self.lease.attempt > 1, self.leased_s


class Leases:
    """Renews the leases of all consumers, and settles them."""

    def __init__(self, context: Context, queues: Queues) -> None:
        self._context, self._client, self._queues = context, context.client, queues
        self._numbers = itertools.count(1)
        self._held: dict[int, Held] = {}
        self._by_task: dict[tuple[str, str], Held] = {}
        self._refusals: OrderedDict[int, str] = OrderedDict()
        self._renewed_s = 0.0

    def add(self, lease: Lease, on_settle: Callable[[Held], None]) -> Held | None:
        """Hold a lease. Return None if Celery still has the message from a lease that expired."""
        known = self._by_task.get((lease.topic, lease.id))
        if known is not None and known.settling is None:
            known.lease = lease
            return None
        held = Held(next(self._numbers), lease, on_settle)
        self._held[held.number] = self._by_task[lease.topic, lease.id] = held
        return held

    def settle(self, number: int, how: str, why: str = "its message was requeued") -> None:
        """Start to settle a delivery, unless that has begun already.

        Args:
            how: "ack", "bury", "requeue", or "release" for a task that has not started. A released
                task keeps its place. A requeued one goes to the end, and is marked as redelivered.
            why: the reason for the task, if it still asks to start.
        """
        if (held := self._held.get(number)) is None or held.settling is not None:
            return
        how = "retry" if held.is_kept else how
        if how != "ack":
            self._refuse(held, why)
        held.settling = self._context.start(self._settle(held, how))
        held.on_settle(held)

    def keep(self, number: int, is_kept: bool) -> None:
        """Set whether a delivery comes again although Celery acks it."""
        if held := self._held.get(number):
            held.is_kept = is_kept

    def begin(self, number: int) -> None:
        """Note that a delivery's task is running."""
        if held := self._held.get(number):
            held.has_begun = True

    def refusal(self, number: int) -> str | None:
        """Return why a delivery's task must not start, or None."""
        return self._refusals.get(number)

    def _refuse(self, held: Held, why: str) -> None:
        self._refusals.setdefault(held.number, why)
        if len(self._refusals) > REFUSALS_MAX_COUNT:
            self._refusals.popitem(last=False)

    async def check(self, number: int, wait_s: float) -> str:
        """Return "start", "revoked", or why a task with acks_late must not start."""
        if (held := self._held.get(number)) and not self.refusal(number):
            held.has_begun = True
            with contextlib.suppress(errors.DdqError, TimeoutError):
                async with asyncio.timeout(wait_s):
                    return await self._revoke_verdict(held.lease) or "start"
        return self.refusal(number) or "start"

    async def start(self, number: int, wait_s: float, wish: str) -> str:
        """Ack a delivery. Return "start", "wait", "unconfirmed", "revoked", or another refusal.

        Args:
            wish: what to do unless the ack is confirmed within ``wait_s`` of the first call.
                "wait": keep trying.
                "late": the same, but publish the task again, since its time limit is partly used.
                "leave": leave the task to a later delivery.
                "stop": like "wait", but send no ack if none has been sent.
                "run": like "stop", but let the task start without the confirmation.
        """
        if wish in {"stop", "run"}:
            self.settle(number, "release", "its worker is stopping")
        self.settle(number, "ack")
        held = self._held.get(number)
        if held and held.settling and wait_s and not self.refusal(number):
            await asyncio.wait([held.settling], timeout=wait_s)
        if not (held and held.settling) or held.settling.done() or self.refusal(number):
            return self.refusal(number) or "start"
        if held.has_begun or wish == "run" or (held.is_acked and wish in {"wait", "stop"}):
            held.has_begun = True
            self._context.owed.pop(held.settling, None)
            return "start" if held.is_acked else "unconfirmed"
        if held.asked_s is None:
            self._context.owe(held.settling, f"the task {held.lease.task.key}")
        held.asked_s = time.monotonic()
        if held.is_acked or wish == "leave":
            self._refuse(held, UNCONFIRMED)
        return self.refusal(number) or "wait"

    def _is_awaited(self, held: Held) -> bool:
        """Return whether a task polls for its ack. Refuse a task that has ceased to poll."""
        if held.asked_s is None or held.has_begun:
            return False
        if time.monotonic() - held.asked_s > ABSENT_S:
            self._refuse(held, "it was not ready to start when its ack was due")
        return not self.refusal(held.number)

    async def _settle(self, held: Held, how: str) -> None:
        lease = held.lease
        try:
            await (self._ack(held) if how == "ack" else self._give_back(lease, how))
        finally:
            del self._held[held.number]
            if self._by_task.get((lease.topic, lease.id)) is held:
                del self._by_task[lease.topic, lease.id]

    async def _give_back(self, lease: Lease, how: str) -> bool:
        """Release or nack a lease, and return whether it was still valid."""
        # Unlike a release, a nack counts an attempt, which becomes Celery's `redelivered`.
        options: dict[str, Any] = {"error": "requeued"}
        if how == "requeue":
            options["delay"] = timedelta(0)
        elif how == "bury":
            options = {"dead_letter": True, "error": "this is no message of Celery"}

        async def send() -> int:
            if how == "release":
                return (await self._client.release(lease)).revision
            return (await self._client.nack(lease, **options)).revision

        revision = None
        with contextlib.suppress(*_GONE):
            revision = await self._context.persist("requeue a task", send)
        # Also if the lease was valid: a revoke first cancels the task, and then ends its lease.
        if how != "bury":
            await self._report_if_revoked(lease, revision)
        return revision is not None

    async def _ack(self, held: Held) -> None:
        """Retry an ack until its outcome is known, and take it back if its task is refused."""
        lease, settings, unknown_count = held.lease, self._context.settings, 0
        if held.has_begun:
            await asyncio.sleep(-time.monotonic() % LATE_ACKS_S)
        while not (held.is_acked or self.refusal(held.number)):
            timeout_s = ACK_TIMEOUTS_S[min(unknown_count, len(ACK_TIMEOUTS_S) - 1)]
            try:
                await self._client.ack(lease, timeout_s=min(timeout_s, settings.timeout_s))
                held.is_acked = True
            except _GONE:
                why = await self._why_lost(lease)
                if self.refusal(held.number):  # The task has left the gate, and reports nothing.
                    await self._report_if_revoked(lease)
                self._refuse(held, why)
                return
            except errors.DdqError as error:
                self._context.warn("cannot ack a task, retrying", error)
                unknown_count += isinstance(error, errors.OutcomeUnknown)
                end_s = max(held.leased_s, self._renewed_s) + settings.lease_s
                # If the ack may have been applied, only this worker is sure to have the task.
                if self._is_awaited(held) and not unknown_count and time.monotonic() > end_s:
                    self._refuse(held, UNCONFIRMED)
                await asyncio.sleep(RETRY_PAUSE_S)
        while self._is_awaited(held):  # noqa: ASYNC110 - the task's absence is no event
            await asyncio.sleep(RETRY_PAUSE_S / 10)
        if self.refusal(held.number):
            await self._take_back(held, is_in_doubt=unknown_count > 0)

    async def _take_back(self, held: Held, *, is_in_doubt: bool) -> None:
        """Make sure that a task which has not run is delivered again."""
        lease, persist = held.lease, self._context.persist
        again = lease.topic, f"again-{digest(lease.id)}", lease.task.key, lease.payload
        with contextlib.suppress(*_GONE):
            if not held.is_acked:
                if await self._give_back(lease, "release") or not is_in_doubt:
                    return
                # Only another ack tells whether an earlier one was applied.
                await persist("ack a task", lambda: self._client.ack(lease))
            await persist("publish a task again", lambda: self._queues.enqueue(*again))

    async def _revoke_verdict(self, lease: Lease, revision: int | None = None) -> str | None:
        """Return None unless the task was revoked, and "revoked" if its holder must report that.

        Args:
            revision: with which the holder has returned the task. A later cancel is not its matter.
        """
        task = await self._client.get_task(lease.topic, lease.id, with_payload=False)
        if task.state is not TaskState.CANCELLED or revision not in {None, task.revision}:
            return None
        # After this lease's expiry, a revoke has left a copy for another worker to report.
        try:
            await self._client.get_task(lease.topic, f"revoked-{digest(lease.id)}")
        except errors.TaskNotFound:
            return "revoked"
        return "it was revoked"

    async def _report_if_revoked(self, lease: Lease, revision: int | None = None) -> None:
        with contextlib.suppress(errors.DdqError, KeyError, TypeError, ValueError):
            is_task = not lease.topic.startswith(self._context.topic(""))
            if is_task and await self._revoke_verdict(lease, revision) == "revoked":
                await self._queues.report_revoked(lease.task, lease.payload)

    async def _why_lost(self, lease: Lease) -> str:
        with contextlib.suppress(errors.DdqError):
            if verdict := await self._revoke_verdict(lease):
                return verdict
        self._context.warn("an ack came too late, so a task with acks_late may run again", lease.id)
        return "its lease has expired"

    async def renew(self) -> None:
        """Extend all leases, until cancelled."""
        interval_s = self._context.settings.lease_s / 4
        while True:
            await asyncio.sleep(interval_s)
            while leases := [each.lease for each in self._held.values()]:
                try:
                    await self._client.extend_batch(
                        leases, self._context.lease, timeout_s=interval_s
                    )
                except _GONE:
                    pass
                except errors.DdqError as error:
                    self._context.warn("cannot renew leases, retrying", error)
                    await asyncio.sleep(min(interval_s, 1))
                    continue
                self._renewed_s = time.monotonic()
                break
