"""Extends the leases that the worker holds, and notices those that are lost."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime

from ddq.client import AccessError, Client, Extended, Lease
from ddq.errors import DdqError, LeaseLost, NotFound, TransportError
from ddq.worker.execution import Execution
from ddq.worker.options import WorkerOptions
from ddq.worker.primitives import BackgroundTasks, Timer

log = logging.getLogger("ddq.worker")

REQUEST_MAX_S = 60.0
"""The longest timeout of a request; a server rejects timeouts beyond its max_request_age."""
WINDOW_S = 120.0
"""StoreClock forgets older samples, because clocks drift."""
DOUBT_S = 0.05
"""StoreClock ignores a smaller disagreement between its samples and the wall clock."""


class Heartbeater:
    """Extends each lease after a third of its duration, with one timer and one request per topic.

    Args:
        held: returns the executions that run or wait for a slot.
        on_lost: called for an execution whose lease is lost.
        on_overdue: called for an execution that was withdrawn because it did not begin in time.
        on_failure: called with an unexpected exception.

    Attributes:
        timer: must fire by the ``beat_s`` and the ``start_by_s`` of each new execution.
    """

    def __init__(
        self,
        client: Client,
        options: WorkerOptions,
        held: Callable[[], Iterable[Execution]],
        on_lost: Callable[[Execution], None],
        on_overdue: Callable[[Execution], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._client = client
        self._spare: Client | None = None
        self._options = options
        self._held = held
        self._on_lost = on_lost
        self._on_overdue = on_overdue
        self._tasks = BackgroundTasks(on_failure)
        self._loop = asyncio.get_running_loop()
        self.timer = Timer(self._tick)

    async def close(self) -> None:
        """Stop the heartbeats, and close the spare connection."""
        self.timer.cancel()
        for task in self._tasks.running:
            task.cancel()
        spare, self._spare = self._spare, None
        if spare is not None:
            await spare.close()

    def _tick(self) -> None:
        now_s = self._loop.time()
        held = [each for each in self._held() if each.keeps_lease]
        is_due = any(each.beat_s <= now_s for each in held)
        due: list[Execution] = []
        for each in held:
            if each.begun_s is None and each.start_by_s <= now_s and each.withdraw():
                self._on_overdue(each)
            # Heartbeats that are due soon go along, or staggered handlers would need one each.
            elif each.beat_s <= now_s + (each.lease_s / 30 if is_due and each.begun_s else 0):
                due.append(each)
        self._send(due, now_s)
        times_s = [
            each.beat_s if each.begun_s else min(each.beat_s, each.start_by_s)
            for each in held
            if each.keeps_lease
        ]
        self.timer.fire_by(min(times_s, default=math.inf))

    def _send(self, executions: Iterable[Execution], now_s: float) -> None:
        groups: dict[tuple[str, float], list[Execution]] = {}
        for execution in executions:
            job = execution.job
            left_s = job.deadline_s - now_s
            if left_s <= 0:
                log.warning(
                    "the lease on %(topic)s/%(task)s expired before it could be extended; the "
                    "task may run again",
                    {"topic": job.topic, "task": job.id},
                )
                self._on_lost(execution)
                continue
            execution.beat_s = math.inf
            # A lease that is about to expire must not shorten the timeout of the others.
            timeout_s = min(left_s, execution.lease_s / 3, REQUEST_MAX_S)
            groups.setdefault((job.topic, timeout_s), []).append(execution)
        for (_, timeout_s), group in groups.items():
            self._tasks.spawn(self._extend(group, timeout_s), "ddq heartbeats")

    async def _extend(self, executions: list[Execution], timeout_s: float) -> None:
        sent_s, client = self._loop.time(), self._spare or self._client
        leases = [execution.job.lease for execution in executions]
        try:
            results = await client.extend_batch(leases, self._options.lease, timeout_s=timeout_s)
        except DdqError as error:
            # Any other error came from a server, so the connection works.
            if error.metadata.get("last_reason", error.reason) == TransportError.reason:
                await self._replace_connection(client)
            for execution in executions:
                self._apply(execution, None, error, sent_s)
        else:
            for execution, result in zip(executions, results, strict=True):
                self._apply(execution, result.value, result.error, sent_s)
        self.timer.fire()

    async def _replace_connection(self, failed: Client) -> None:
        """Use a new connection from now on; gRPC takes 30 s to notice that a server hangs."""
        previous = self._spare
        if failed is not (previous or self._client):
            return
        # If the TLS or token files cannot be read, the heartbeats keep their connection.
        with contextlib.suppress(AccessError):
            self._spare = self._client.duplicate()
            if previous is not None:
                await previous.close()

    def _apply(
        self, execution: Execution, extended: Extended | None, error: DdqError | None, sent_s: float
    ) -> None:
        """Process the result of one heartbeat, and schedule the next."""
        if not execution.keeps_lease:
            return
        job, now_s = execution.job, self._loop.time()
        if extended is None:
            fields = {"topic": job.topic, "task": job.id, "error": error}
            if isinstance(error, LeaseLost | NotFound):
                log.warning("the lease on %(topic)s/%(task)s is lost: %(error)s", fields)
                self._on_lost(execution)
                return
            log.warning(
                "could not extend the lease on %(topic)s/%(task)s, retrying: %(error)s", fields
            )
            next_s = now_s + execution.lease_s / 20
        else:
            # Counted from the send, the earliest moment at which the store can have extended it.
            granted = extended.remaining
            job.prolong(sent_s + granted.total_seconds() - self._options.margin_s(granted))
            execution.lease_s = self._options.lease_s(granted)
            next_s = sent_s + execution.lease_s / 3
        execution.beat_s = max(now_s, min(next_s, job.deadline_s))


class StoreClock:
    """Converts lease expiries to local time, allowing for replies that are read late.

    A process that was paused for 30 s may find a reply that says "30 s left" when nothing is. The
    offset between the local time of reading and the store's time in a reply is the true offset
    plus the delay. So the smallest recent offset is the best estimate, and any excess is delay.

    The first reply after a quiet time has no sample to be compared with. The wall clock can tell
    that it looks late, but may be wrong itself, so a round trip decides.
    """

    def __init__(self) -> None:
        self._seen: deque[tuple[float, float]] = deque()
        self._wall_ahead_s = 0.0

    def doubts(self, leases: Sequence[Lease], now_s: float) -> bool:
        """Return whether leases may be older than the samples say, by enough to matter."""
        first = leases[0]
        if (store_time := first.receipt.store_time) is None:
            return False
        age_s = time.time() - self._wall_ahead_s - store_time.timestamp()
        if age_s <= DOUBT_S:
            return False
        remaining_s = first.remaining.total_seconds()
        excess_s = age_s - (now_s + remaining_s - self.local_expiry_s(first, now_s))
        return excess_s > DOUBT_S and (
            excess_s > remaining_s / 3 or any(lease.deadline for lease in leases)
        )

    def correct_wall_clock(self, asked_s: float, store_time: datetime, now_s: float) -> None:
        """Learn the wall clock's error from the reply to a request sent at ``asked_s``."""
        most_s = time.time() - store_time.timestamp()
        self._wall_ahead_s = min(max(0.0, most_s - (now_s - asked_s)), most_s)

    def trust_wall_clock(self, now_s: float) -> None:
        """Take the corrected wall clock as a sample."""
        self._sample(now_s, now_s - time.time() + self._wall_ahead_s)

    def answered(self, asked_s: float, store_time: datetime | None) -> None:
        """Correct the estimate from the reply to a request that was sent at ``asked_s``.

        After the store's clock was set back, all replies look late. But none precedes its request.
        """
        if store_time is None:
            return
        least_s = asked_s - store_time.timestamp()
        if self._seen and self._seen[0][1] < least_s:
            self._seen = deque([(asked_s, least_s)])

    def local_expiry_s(self, lease: Lease, now_s: float) -> float:
        """Return the expiry in monotonic time, for a lease whose reply was read at ``now_s``."""
        remaining_s = lease.remaining.total_seconds()
        store_time = lease.receipt.store_time
        if store_time is None:
            return now_s + remaining_s
        offset_s = now_s - store_time.timestamp()
        self._sample(now_s, offset_s)
        delay_s = offset_s - self._seen[0][1]
        return now_s - delay_s + remaining_s

    def _sample(self, now_s: float, offset_s: float) -> None:
        while self._seen and self._seen[0][0] < now_s - WINDOW_S:
            self._seen.popleft()
        # Sorted by offset, so the first is the smallest.
        while self._seen and self._seen[-1][1] >= offset_s:
            self._seen.pop()
        self._seen.append((now_s, offset_s))
