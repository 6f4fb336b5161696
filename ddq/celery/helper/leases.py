"""The leases of the messages that Celery has, from their delivery until they are settled."""

import asyncio
import contextlib
import itertools
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from ddq import errors
from ddq.celery.helper.context import Context
from ddq.celery.helper.queues import Queues
from ddq.celery.messages import digest
from ddq.client import Lease, TaskState

VERDICTS_MAX_COUNT = 10_000
"""Celery's own ack can be confirmed before its task asks to start, so recent verdicts are kept."""
_GONE = (errors.LeaseLost, errors.NotFound)


@dataclass(eq=False)
class Held:
    """One delivery.

    Attributes:
        on_settle: frees the delivery's share of its consumer's prefetch limit.
        settling: returns "start" if an ack was confirmed, and otherwise the reason why not.
        is_kept: an outage has failed the task's last publish, such as its retry. As on a broker
            that is down, its ack then has no effect.
    """

    number: int
    lease: Lease
    on_settle: Callable[["Held"], None]
    settling: asyncio.Task[str] | None = None
    is_skipped: bool = False
    is_kept: bool = False

    def fields(self) -> tuple[int, bool, float]:
        """Return the arguments of ``Transport.message_of``."""
        return self.number, self.lease.attempt > 1, time.monotonic()


class Leases:
    """Renews the leases of all consumers, and settles them."""

    def __init__(self, context: Context, queues: Queues) -> None:
        self._context, self._client, self._queues = context, context.client, queues
        self._numbers = itertools.count(1)
        self._held: dict[int, Held] = {}
        self._by_task: dict[tuple[str, str], Held] = {}
        self._verdicts: OrderedDict[int, str] = OrderedDict()

    def add(self, lease: Lease, on_settle: Callable[[Held], None]) -> Held | None:
        """Hold a lease. Return None if Celery still has the message from a lease that expired."""
        known = self._by_task.get((lease.topic, lease.id))
        if known is not None and known.settling is None:
            known.lease = lease
            return None
        held = Held(next(self._numbers), lease, on_settle)
        self._held[held.number] = self._by_task[lease.topic, lease.id] = held
        return held

    def settle(self, number: int, how: str) -> asyncio.Task[str] | None:
        """Start to "ack", "requeue" or "bury" a delivery, unless that has begun already."""
        if (held := self._held.get(number)) is None:
            return None
        if held.settling is None:
            how = "retry" if held.is_kept else how
            held.settling = self._context.start(self._settle(held, how))
            held.on_settle(held)
        return held.settling

    def keep(self, number: int, is_kept: bool) -> None:
        """Set whether a delivery comes again although Celery acks it."""
        if held := self._held.get(number):
            held.is_kept = is_kept

    async def check(self, number: int, wait_s: float) -> str:
        """Return "revoked" if the store says so in time, else "start". The lease stays."""
        if held := self._held.get(number):
            with contextlib.suppress(errors.DdqError, TimeoutError):
                async with asyncio.timeout(wait_s):
                    return await self._revoke_verdict(held.lease) or "start"
        return "start"

    async def start(self, number: int, wait_s: float) -> str:
        """Ack a delivery, and return "start", "revoked", or why its task must not start."""
        if (settling := self.settle(number, "ack")) is None:
            return self._verdicts.get(number, "its worker has reconnected")
        held = self._held[number]
        await asyncio.wait([settling], timeout=wait_s)
        if number in self._verdicts:
            return self._verdicts[number]
        held.is_skipped = True
        self._context.owe(settling, f"the task {held.lease.task.key}")
        return "ddq has not confirmed its ack in time"

    async def _settle(self, held: Held, how: str) -> str:
        lease, client, verdict = held.lease, self._client, "its message was requeued"
        try:
            if how == "ack":
                await self._context.persist("ack a task", lambda: client.ack(lease))
                verdict = "start"
            else:
                # Unlike a release, a nack counts an attempt, which becomes Celery's `redelivered`.
                delay = None if how == "retry" else timedelta(0)
                options: dict[str, Any] = {"delay": delay, "error": "requeued"}
                if how == "bury":
                    options = {"dead_letter": True, "error": "this is no message of Celery"}
                await self._context.persist("requeue a task", lambda: client.nack(lease, **options))
        except _GONE:
            if how == "ack":
                verdict = await self._why_lost(lease)
            elif how != "bury":
                await self._report_if_revoked(lease)
        finally:
            del self._held[held.number]
            if self._by_task.get((lease.topic, lease.id)) is held:
                del self._by_task[lease.topic, lease.id]
        self._verdicts[held.number] = verdict
        if len(self._verdicts) > VERDICTS_MAX_COUNT:
            self._verdicts.popitem(last=False)
        if held.is_skipped and verdict == "start":
            # The ack has arrived after all, and the task has not run.
            again = lease.topic, f"again-{digest(lease.id)}", lease.task.key, lease.payload
            with contextlib.suppress(errors.TopicNotFound):
                await self._context.persist(
                    "publish a task again", lambda: self._queues.enqueue(*again)
                )
        return verdict

    async def _revoke_verdict(self, lease: Lease) -> str | None:
        """Return None unless the task was revoked, and "revoked" if its holder must report that."""
        task = await self._client.get_task(lease.topic, lease.id, with_payload=False)
        if task.state is not TaskState.CANCELLED:
            return None
        # After this lease's expiry, a revoke has left a copy for another worker to report.
        try:
            await self._client.get_task(lease.topic, f"revoked-{digest(lease.id)}")
        except errors.TaskNotFound:
            return "revoked"
        return "it was revoked"

    async def _report_if_revoked(self, lease: Lease) -> None:
        with contextlib.suppress(errors.DdqError, KeyError, TypeError, ValueError):
            is_task = not lease.topic.startswith(self._context.topic(""))
            if is_task and await self._revoke_verdict(lease) == "revoked":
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
                break
