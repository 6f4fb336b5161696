"""Keep each task's times by the test's clock, and make the queue act on them.

The store runs on the real clock. So before a call, tasks are rescheduled until the store agrees
with the test's clock on which of them are due or expired. Its own scripts decide everything else.
"""

import asyncio
import contextlib
import dataclasses
from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import islice

from ddq.client import Client, Lease, Task, TaskState
from ddq.errors import NotFound, TaskFinished, TaskLeased
from ddq.testing.clocks import Now

WAITING = (TaskState.SCHEDULED, TaskState.READY)
LONG = timedelta(days=1)
"""More real time than any test takes."""
_MARGIN = timedelta(seconds=1)
_MILLISECOND = timedelta(milliseconds=1)
_NEVER = datetime.max.replace(tzinfo=UTC)
_POLL_S = 0.002
_FIRST_MOVES_COUNT = 8
_MOVES_MAX_COUNT = 50

# A test queue replaces these methods with ones that use the Timetable.
_reschedule = Client.reschedule
stored_task = Client.get_task


@dataclass(eq=False, kw_only=True, slots=True)
class Times:
    """The times of one incarnation of a task: by the test's clock, unless their name says stored.

    Attributes:
        created: None if the store's creation time is right.
        scheduled: when ``due`` was set.
        start: ``expire_after`` counts from here.
        ended: when the task was found to be finished or dead.
        turn: the stored due time when ``due`` was set, which orders tasks on a frozen clock.
        is_in_run: a run has taken over the stored due time.
    """

    topic: str
    id: str
    incarnation: int
    revision: int
    run: int = 1
    created: datetime | None
    scheduled: datetime
    first_due: datetime
    due: datetime
    start: datetime
    ended: datetime | None = None
    expire_after: timedelta | None
    turn: datetime
    stored_created: datetime | None
    stored_first_due: datetime
    stored_due: datetime
    stored_expire_after: timedelta | None
    is_in_run: bool = False

    @property
    def deadline(self) -> datetime:
        """When the task expires."""
        return self.start + self.expire_after if self.expire_after else _NEVER

    @property
    def delay(self) -> timedelta:
        """The time from the enqueue, reschedule, retry or snooze to the due time."""
        return self.due - self.scheduled

    def order(self) -> tuple[datetime, datetime, str]:
        """Return the key that sorts tasks as they would run."""
        return self.due, self.turn, self.id

    def is_late(self, now: Now) -> bool:
        """Return whether the task is due, but not in the store."""
        return self.due <= now.test and self.stored_due > now.real

    def is_early(self, now: Now) -> bool:
        """Return whether the task is not due, but the store is about to deliver it."""
        is_ahead = self.due > now.test + (timedelta(0) if now.is_frozen else 2 * _MARGIN)
        return is_ahead and bool(self.delay) and self.stored_due <= now.real + _MARGIN


@dataclass(slots=True)
class _Topic:
    """The tasks of a topic, by id.

    Attributes:
        held: the leases that a run has taken before their turn.
        unacked: the leases of the tasks that have succeeded in a run, whose acks have to be sent.
        has_call: whether a call has concerned the topic since a run has started its latest task.
        wake, stored_wake: the store agrees with the test until one of the clocks gets there.
    """

    tasks: dict[str, Times] = field(default_factory=dict)
    successors: dict[str, Times] = field(default_factory=dict)
    held: dict[str, Lease] = field(default_factory=dict)
    unacked: list[Lease] = field(default_factory=list)
    has_call: bool = False
    wake: datetime = _NEVER
    stored_wake: datetime = _NEVER


class Timetable:
    """The times of a test's tasks. Each coroutine takes a client of the running event loop."""

    def __init__(self) -> None:
        self.topics: defaultdict[str, _Topic] = defaultdict(_Topic)

    def find(self, topic: str, task_id: str) -> Times | None:
        """Return the times of the latest task with this id."""
        return self.topics[topic].tasks.get(task_id)

    def put(self, times: Times, now: Now) -> None:
        """Note a task that is new, or has a new due time."""
        topic = self.topics[times.topic]
        topic.tasks[times.id] = times
        topic.wake = min(topic.wake, times.deadline)
        if times.is_in_run:
            return
        if times.due > now.test or times.is_late(now):
            topic.wake = min(topic.wake, times.due)
        if times.due > now.test and times.delay:
            topic.stored_wake = min(topic.stored_wake, times.stored_due - _MARGIN)

    def retime(
        self, times: Times, now: Now, due: datetime, stored_due: datetime, revision: int
    ) -> None:
        """Note the due time of a retry, a snooze or a reschedule."""
        times.scheduled, times.due = min(now.test, due), due
        times.stored_due = times.turn = stored_due
        times.revision, times.ended, times.is_in_run = revision, None, False
        self.put(times, now)

    def of(self, task: Task) -> Times:
        """Return the times of a task from the store, which may have changed without a call."""
        topic = self.topics[task.topic]
        times = topic.tasks.get(task.id)
        if times is None or times.incarnation != task.incarnation:
            if times is not None and task.incarnation < times.incarnation:
                return _as_stored(task)
            times = topic.successors.pop(task.id, None) or _as_stored(task)
            times.incarnation, times.revision = task.incarnation, task.revision
            times.stored_due = task.due_time or times.stored_due
            self.put(times, Now.read())
        elif task.revision > times.revision and task.state in (*WAITING, TaskState.LEASED):
            self._follow(times, task)
        if task.state not in (*WAITING, TaskState.LEASED):
            times.ended = times.ended or datetime.now(UTC)
        return times

    def _follow(self, times: Times, task: Task) -> None:
        """Note a redrive, an expired lease, or a call of another process."""
        if task.due_time is None or (task.due_time, task.run) == (times.stored_due, times.run):
            return
        now = Now.read()
        delay = max(timedelta(0), task.due_time - (task.update_time or now.real))
        due = task.due_time if now.is_real else now.test + delay
        if task.run != times.run:
            times.run, times.start = task.run, due
        elif now.is_real and times.created is None:
            times.start = _as_stored(task).start
        self.retime(times, now, due, task.due_time, task.revision)

    def shown(self, task: Task) -> Task:
        """Return a task from the store with its times by the test's clock."""
        times, updated = self.of(task), task.update_time
        if times.created is not None:
            waits = task.state is TaskState.SCHEDULED or times.is_in_run
            updated = times.ended or (times.scheduled if waits else times.due)
        has_moved = task.create_time is not None and times.first_due != times.due
        return dataclasses.replace(
            task,
            create_time=task.create_time and (times.created or task.create_time),
            update_time=updated,
            due_time=task.due_time and times.due,
            first_due_time=times.first_due if has_moved else None,
            deadline=task.deadline and times.deadline,
            expire_after=task.expire_after and times.expire_after,
        )

    async def send_acks(self, client: Client, name: str) -> None:
        """Send the acks that a run has collected."""
        topic = self.topics[name]
        leases, topic.unacked = topic.unacked, []
        if leases:
            with contextlib.suppress(NotFound):
                await client.ack_batch(leases)

    async def release(self, client: Client, topic: str, ids: Iterable[str] | None = None) -> None:
        """Release what a run holds of these tasks, or of all, so that a call finds them ready."""
        if held := self.topics[topic].held:
            names = [*held] if ids is None else ids
            if leases := [held.pop(name) for name in names if name in held]:
                await client.release_batch(leases)

    async def catch_up(self, client: Client, name: str) -> None:
        """Make the store agree with the test's clock on which tasks are due or expired."""
        topic = self.topics[name]
        for task_id in [*topic.successors]:
            with contextlib.suppress(NotFound):
                task = await stored_task(client, name, task_id, with_payload=False)
                self.of(task)
                if task.has_successor:
                    continue
            topic.successors.pop(task_id, None)
        now = Now.read()
        if now.test < topic.wake and (now.is_real or now.real < topic.stored_wake):
            return
        topic.wake = topic.stored_wake = _NEVER
        pending = [times for times in [*topic.tasks.values()] if times.ended is None]
        await self._expire(client, [times for times in pending if times.deadline <= now.test])
        await self.restore(client, [times for times in pending if not times.is_in_run], now)
        for times in pending:
            if times.ended is None and topic.tasks[times.id] is times:
                self.put(times, now)

    async def restore(self, client: Client, tasks: list[Times], now: Now) -> None:
        """Reschedule those of the tasks whose stored due time contradicts the test's clock."""
        tasks = [times for times in tasks if times.ended is None]
        late = sorted((times for times in tasks if times.is_late(now)), key=Times.order)
        await self.line_up(client, late)
        for times in tasks:
            if times.is_early(now):
                rest = times.due - now.test
                await self.move(client, times, delay=max(rest, LONG) if now.is_frozen else rest)

    async def make_due(self, client: Client, tasks: Sequence[Times]) -> None:
        """Make tasks due in the store, in about this order."""
        now = Now.read().real
        later = [times for times in tasks if times.stored_due > now]
        for at in range(0, len(later), _MOVES_MAX_COUNT):
            await asyncio.gather(*(self.move(client, t) for t in later[at : at + _MOVES_MAX_COUNT]))

    async def line_up(self, client: Client, tasks: Sequence[Times]) -> None:
        """Make tasks of one topic due in the store, in exactly this order."""
        rest, each, count = deque(tasks), timedelta(0), _FIRST_MOVES_COUNT
        last: Times | None = None
        moved: set[Times] = set()
        while rest:
            first, began = rest[0], Now.read().real
            if first.ended is not None:
                rest.popleft()
            elif (first in moved or first.stored_due <= began) and _follows(first, last):
                last = rest.popleft()
            else:
                # Concurrent calls are far cheaper, but one that arrives after its due time gets
                # the time of its arrival. That one is sent again, if it has lost its place.
                due, dues = (
                    max(began + each * min(count, len(rest)), last.stored_due if last else began),
                    {},
                )
                previous = last.id if last else ""
                for times in islice(rest, count):
                    due += _MILLISECOND * (times.id < previous)
                    dues[times], previous = due, times.id
                done = await asyncio.gather(*(self.move(client, t, due=dues[t]) for t in dues))
                for times, is_waiting in zip(dues, done, strict=True):
                    if not is_waiting:
                        rest.remove(times)
                moved.update(dues)
                each, count = 1.25 * (Now.read().real - began) / len(dues), _MOVES_MAX_COUNT
        if last is not None:
            await asyncio.sleep((last.stored_due - Now.read().real).total_seconds())

    async def move(
        self,
        client: Client,
        times: Times,
        *,
        delay: timedelta | None = None,
        due: datetime | None = None,
    ) -> bool:
        """Change only the stored due time; return False if the task is no longer waiting."""
        await self.release(client, times.topic, [times.id])
        try:
            moved = await _reschedule(client, times.topic, times.id, delay=delay, due=due)
        except TaskLeased:
            return False
        except (TaskFinished, NotFound):
            times.ended = times.ended or datetime.now(UTC)
            return False
        times.stored_due, times.revision = moved.due_time or times.stored_due, moved.revision
        return True

    async def _expire(self, client: Client, tasks: list[Times]) -> None:
        past = Now.read().real - _MARGIN
        moved = [
            times
            for times in tasks
            if await self.move(client, times, due=past - (times.stored_expire_after or _MARGIN))
        ]
        for times in moved:
            while (await stored_task(client, times.topic, times.id)).state in WAITING:  # noqa: ASYNC110 - for the scheduler
                await asyncio.sleep(_POLL_S)
            times.ended = times.deadline


def _follows(times: Times, before: Times | None) -> bool:
    """Return whether the store, which orders by milliseconds and then by id, has this order."""
    return before is None or (before.stored_due, before.id) < (times.stored_due, times.id)


def _as_stored(task: Task) -> Times:
    """Return the times of a task that another process has enqueued, by the real clock."""
    due = task.due_time or task.update_time or _NEVER
    return Times(
        topic=task.topic,
        id=task.id,
        incarnation=task.incarnation,
        revision=task.revision,
        run=task.run,
        created=None,
        scheduled=min(task.create_time or due, due),
        first_due=task.first_due_time or due,
        due=due,
        start=task.deadline - task.expire_after if task.deadline and task.expire_after else due,
        expire_after=task.expire_after,
        turn=due,
        stored_created=task.create_time,
        stored_first_due=task.first_due_time or due,
        stored_due=due,
        stored_expire_after=task.expire_after,
    )
