"""Give a worker the tasks of one run, one at a time and in order.

A request for each lease and ack would take most of a run's time, and the store cannot lease a
chosen task. So tasks are leased in batches and held until their turn, and plain acks are collected.
Before any call of the test or of a task, the acks are sent and the tasks concerned are released.
"""

import asyncio
import contextlib
import dataclasses
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, cast

from ddq.base.spawning import start_soon
from ddq.client import Client, Lease, TaskState
from ddq.errors import NotFound
from ddq.testing.calls import shown_lease
from ddq.testing.clocks import Now
from ddq.testing.timetable import LONG, WAITING, Times, Timetable, stored_task
from ddq.worker import Job, Verdict
from ddq.worker.bridge import call_in
from ddq.worker.execution import Execution
from ddq.worker.observer import Observer

_WAIT = timedelta(milliseconds=50)
"""The wait for the scheduler before the feed asks why a task does not arrive."""
_HOLD = timedelta(hours=1)
_BATCH_MAX_COUNT = 256

# A test queue replaces these methods with ones that release the held tasks.
_retrieve = Client.retrieve
_stats = Client.stats


class Feed(Observer):
    """Leases the tasks of a run. It stops the worker that it observes after the last one."""

    allows_passing = False

    def __init__(self, timetable: Timetable, tasks: Sequence[Times]) -> None:
        self._timetable = timetable
        self._tasks = [*tasks]
        self._turns = iter(tasks)
        self._left = Counter(times.topic for times in tasks)
        self._leased: set[tuple[str, str]] = set()
        self._batch_count = _BATCH_MAX_COUNT
        self._paused: set[str] = set()
        self._has_missed = False
        self._is_idle = asyncio.Event()
        self._is_idle.set()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._retire: Callable[[], None] = lambda: None

    def client_like(self, client: Client) -> Client:
        """Return the argument for a Worker that takes its tasks from this feed."""
        return cast("Client", _Source(client.address, self))

    async def prepare(self, client: Client, *, has_key_limits: bool) -> None:
        """Make the tasks due. With a key limit, their order decides which can be leased."""
        make_due = self._timetable.line_up if has_key_limits else self._timetable.make_due
        for times in self._tasks:
            times.is_in_run = True
        for topic in self._left:
            await make_due(client, [t for t in self._tasks if t.topic == topic])

    async def finish(self, client: Client) -> None:
        """Put back the tasks that have not run."""
        now = Now.read()
        for topic in self._left:
            await self._timetable.send_acks(client, topic)
            await self._timetable.release(client, topic)
            left = [
                t for t in dict.fromkeys(self._tasks) if t.topic == topic and self._is_pending(t)
            ]
            for times in left:
                times.is_in_run = False
                self._timetable.put(times, now)
            await self._timetable.restore(client, left, now)

    def opened(self, retire: Callable[[], None]) -> None:
        """Note the worker's loop, and how to stop it."""
        self._loop, self._retire = asyncio.get_running_loop(), retire

    def starting(self, executions: Sequence[Execution]) -> None:
        """Show the handler the test's clock. The worker has read the real times by now."""
        self._is_idle.clear()
        for each in executions:
            self._timetable.topics[each.job.topic].has_call = False
            each.job.lease = shown_lease(self._timetable, each.job.lease)

    def collects(self, leases: Sequence[Lease]) -> bool:
        """Keep acks for later, unless a call of the task may have ended its lease."""
        topic = self._timetable.topics[leases[0].topic]
        if not topic.has_call:
            topic.unacked += leases
        return not topic.has_call

    def settled(self, job: Job, verdict: Verdict) -> None:
        """Let the next task start. Safe in any thread."""
        times = self._timetable.find(job.topic, job.id)
        is_same = times is not None and times.incarnation == job.lease.task.incarnation
        if times and is_same and verdict in {Verdict.ACKED, Verdict.DEAD}:
            times.ended = datetime.now(UTC)
        if self._loop is not None:
            call_in(self._loop, self._is_idle.set)

    async def next(self, client: Client) -> list[Lease]:
        """Return the next task's lease once the last has settled, or else stop the worker."""
        await self._is_idle.wait()
        for times in self._turns:
            self._left[times.topic] -= 1
            await self._timetable.catch_up(client, times.topic)
            if self._is_pending(times) and times.topic not in self._paused:
                with contextlib.suppress(NotFound):
                    if lease := await self._lease(client, times):
                        self._has_missed = False
                        return [lease]
                self._has_missed = True
        self._retire()
        return []

    def _is_pending(self, times: Times) -> bool:
        """Return False if a call has cancelled, replaced or rescheduled the task."""
        is_current = self._timetable.find(times.topic, times.id) is times
        return is_current and times.is_in_run and times.ended is None

    async def _lease(self, client: Client, times: Times) -> Lease | None:
        topic, was_ready = times.topic, False
        held = self._timetable.topics[topic].held
        if times.id not in held and (topic, times.id) in self._leased:
            self._batch_count = 1  # a call has released it, and the next task may do the same
        if times.stored_due > Now.read().real + LONG / 2:
            await self._timetable.make_due(client, [times])
        wait = None if self._has_missed else _WAIT
        while (lease := held.pop(times.id, None)) is None:
            count = min(self._batch_count, self._left[topic] + 1)
            self._batch_count = min(2 * self._batch_count, _BATCH_MAX_COUNT)
            await self._timetable.send_acks(client, topic)
            leases = await _retrieve(client, topic, max_tasks=count, lease=_HOLD, wait=wait)
            held |= {each.id: each for each in leases}
            self._leased |= {(topic, each.id) for each in leases}
            if times.id in held:
                continue
            task = await stored_task(client, topic, times.id, with_payload=False)
            self._timetable.of(task)
            if task.state not in WAITING or not self._is_pending(times):
                return None
            if not leases and not await self._clear_way(client, times, is_blocked=was_ready):
                return None
            was_ready, wait = not leases and task.state is TaskState.READY, _WAIT
        if lease.task.incarnation == times.incarnation:
            return lease
        held[times.id] = lease  # another process has replaced the task
        return None

    async def _clear_way(self, client: Client, times: Times, *, is_blocked: bool) -> bool:
        """Return whether it is worth waiting for a task while the topic delivers none."""
        if (await client.get_topic(times.topic)).paused:
            self._paused.add(times.topic)
            return False
        if not is_blocked:
            return True
        # The held tasks may use up the limit of the topic, or of the task's key.
        if held := [*self._timetable.topics[times.topic].held.values()]:
            for other in (self._timetable.of(lease.task) for lease in held):
                other.is_in_run = True
                self._tasks.append(other)
                await self._timetable.move(client, other, delay=LONG)
            return True
        # The test itself may hold a lease of the key.
        stats = await _stats(client, times.topic)
        return not (stats.waiting_for_key and stats.counts.leased)


@dataclasses.dataclass(frozen=True, slots=True)
class _Source:
    """All that a Worker needs of the client that it is given."""

    address: str
    feed: Feed

    def duplicate(self) -> Client:
        client = _FedClient(self.address)
        client.feed = self.feed
        return client


class _FedClient(Client):
    feed: Feed

    def stream_retrieve(self, *_: Any, **options: Any) -> Any:
        return _Stream(self, options["on_change"])

    async def ack_all(self, leases: Any, *args: Any, **options: Any) -> bool:
        return self.feed.collects(leases) or await super().ack_all(leases, *args, **options)

    async def report_worker(self, *_: Any, **__: Any) -> Any:
        """Send nothing: the worker lasts for one run."""


class _Stream:
    """The part of LeaseStream that a worker with one slot uses."""

    failures = 0
    is_prefetch_refused = False

    def __init__(self, client: _FedClient, on_change: Callable[[], None]) -> None:
        self._client = client
        self._on_change = on_change
        self._next: asyncio.Task[list[Lease]] | None = None

    @property
    def credit(self) -> int:
        return int(self._next is not None)

    def add_credit(self, *_: Any, **__: Any) -> None:
        self._next = start_soon(self._client.feed.next(self._client), name="ddq feed")
        self._next.add_done_callback(lambda _: self._on_change())

    def withdraw_credit(self) -> None:
        """Do nothing: the feed waits for a free slot by itself."""

    def take(self) -> list[Lease]:
        if (task := self._next) is None or not task.done():
            return []
        self._next = None
        return task.result()

    async def close(self) -> list[Lease]:
        if self._next is not None and self._next.cancel():
            await asyncio.wait([self._next])
            return []
        return self.take()
