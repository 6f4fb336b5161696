"""List pending tasks, and run them ahead of their due time."""

import asyncio
import contextlib
import functools
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from pydantic import ValidationError

from ddq.app import App, AppGroup, TaskFunction
from ddq.app.payload import read_envelope
from ddq.client import SyncClient, Task, TaskState
from ddq.errors import TaskFinished, TopicNotFound
from ddq.outbox import OutboxRow
from ddq.testing.asgi import django_queries_in
from ddq.testing.clocks import DueTimes
from ddq.testing.loop import CallerThread
from ddq.testing.outbox import OutboxRows
from ddq.testing.results import warn_of_dropped_results
from ddq.worker import Handler, Job, Verdict, Worker
from ddq.worker.hooks import call_hook


@dataclass(frozen=True, slots=True)
class Call:
    """An enqueued call of a task function that has not run yet.

    Attributes:
        arguments: the arguments that the function will receive, by parameter name.
        delay: the time from the enqueue to the due time.
    """

    id: str
    arguments: dict[str, Any]
    delay: timedelta
    task: Task


@dataclass(frozen=True, slots=True)
class Queue:
    """The value of ``ddq_queue`` and ``temporary_queue``. Tasks run only when ``run`` is called."""

    address: str
    client: SyncClient
    _due_times: DueTimes = field(default_factory=DueTimes, repr=False)
    _outbox_rows: OutboxRows = field(default_factory=OutboxRows, repr=False)
    _require_own: Callable[[Iterable[Task]], None] = field(default=lambda _: None, repr=False)

    def relay(self) -> None:
        """Send the outbox rows that the test has written. The other methods do this first."""
        self._outbox_rows.relay(self.client)
        self._outbox_rows.warn_of_rejections()

    def rejected(self) -> list[OutboxRow]:
        """Return the test's outbox rows that the queue has rejected, such as for a taken id.

        The other methods issue a RuntimeWarning for a rejected row that this has not returned.
        """
        self._outbox_rows.relay(self.client)
        self._outbox_rows.take_unreported()
        return [*self._outbox_rows.rejected]

    async def relay_async(self) -> None:
        """Send the outbox rows from an async test that uses Django or an open AsyncConnection."""
        await self._outbox_rows.relay_async(self.client)

    def tasks(self, topic: str, *states: TaskState, key: str | None = None) -> list[Task]:
        """Return a topic's tasks in the given states, ordered by due time.

        A task whose deadline has passed by the test's clock is DEAD.

        Args:
            states: defaults to SCHEDULED and READY.
            key: return only the tasks with this key.
        """
        self.relay()
        return self._tasks([topic], *states, key=key)

    def _tasks(
        self, topics: Iterable[str], *states: TaskState, key: str | None = None
    ) -> list[Task]:
        found = {}
        for topic in topics:
            with contextlib.suppress(TopicNotFound):
                self._due_times.expire(self.client, topic)
                for state in states or (TaskState.SCHEDULED, TaskState.READY):
                    for task in self.client.list_tasks(topic, state, key=key, with_payload=True):
                        found[topic, task.id] = task
        self._require_own(found.values())
        stored = sorted(found.values(), key=lambda task: (_due_time(task), task.id))
        # The second sort is stable, so the order of enqueueing decides while the clock is frozen.
        return sorted(map(self._due_times.shown, stored), key=_due_time)

    def enqueued(self, function: TaskFunction[..., Any]) -> list[Call]:
        """Return the pending calls of a function, ordered by due time."""
        return [
            Call(task.id, function.codec.decode(task.payload or b""), _delay(task), task)
            for task in self.tasks(function.topic)
            if _function(task) == function.name
        ]

    def run(
        self,
        target: App | AppGroup | str,
        handler: Handler | None = None,
        *,
        within: timedelta = timedelta.max,
        raise_errors: bool = True,
    ) -> dict[str, Verdict]:
        """Run each pending task once, in order, without waiting for its due time.

        Tasks run in the calling thread. Async tasks share one event loop for the whole test
        session. If any task is pending, the App's start and stop hooks run before and after the
        tasks. The tasks of an AppGroup run in one order across its Apps, inside the hooks of all.
        A result that is dropped issues a RuntimeWarning.

        Args:
            target: an App, an AppGroup, or the name of a topic together with a ``handler``.
            within: skip tasks that are not due yet and were enqueued with a longer delay than this.
            raise_errors: after all tasks have run, raise the first exception that a task raised.

        Returns:
            The Verdict (outcome) of each attempt, keyed by task id. Where pending tasks of an
            AppGroup have the same id, their keys are ``"topic/id"``.
        """
        if _is_in_event_loop():
            raise RuntimeError("run() blocks; in an async test, use await ddq_queue.run_async(...)")
        self.relay()
        thread = CallerThread()

        async def work() -> dict[str, Verdict]:
            async with django_queries_in(thread):
                return await self._run(target, handler, within, raise_errors, thread)

        return thread.run(work())

    async def run_async(
        self,
        target: App | AppGroup | str,
        handler: Handler | None = None,
        *,
        within: timedelta = timedelta.max,
        raise_errors: bool = True,
    ) -> dict[str, Verdict]:
        """Run the pending tasks in the event loop of an async test; see ``run``.

        Sync tasks run in another thread, as in a worker.
        """
        await self.relay_async()
        self._outbox_rows.warn_of_rejections()
        return await self._run(target, handler, within, raise_errors, None)

    async def _run(
        self,
        target: App | AppGroup | str,
        handler: Handler | None,
        within: timedelta,
        raise_errors: bool,
        thread: CallerThread | None,
    ) -> dict[str, Verdict]:
        apps: Sequence[App] = ()
        if isinstance(target, App | AppGroup):
            apps = target.apps if isinstance(target, AppGroup) else [target]
            handlers = {app.topic: app.handler for app in apps}
        elif handler is not None:
            handlers = {target: handler}
        else:
            raise TypeError("the handler is missing; give an App, or a topic and its handler")
        hooks = {app.topic: app.error_hook for app in apps}
        lifespan = functools.partial(_lifespan, apps, thread)
        verdicts: dict[tuple[str, str], Verdict] = {}
        errors: list[BaseException] = []
        with_results: list[Job] = []

        def settled(job: Job, verdict: Verdict) -> None:
            verdicts[job.topic, job.id] = verdict
            if verdict is Verdict.ACKED and job.result_to_send() is not None:
                with_results.append(job)

        async def failed(job: Job, error: BaseException) -> None:
            errors.append(error)
            if (hook := hooks.get(job.topic)) is not None:
                await call_hook(functools.partial(hook, job, error), None)

        def worker(topic: str, **options: Any) -> Worker:
            return Worker(
                self.client.client,
                topic,
                thread.adopt(handlers[topic]) if thread else handlers[topic],
                concurrency=1,
                prefetch=0,  # a task may cancel or replace the next task
                stop_when_idle=timedelta(seconds=2),  # one task may cancel another
                handle_signals=False,
                on_settled=settled,
                on_error=failed,
                **options,
            )

        tasks = [task for task in self._tasks(handlers) if _is_due(task) or _delay(task) <= within]
        # One worker for several topics would take turns between them, whatever the due times.
        if tasks and (len(handlers) > 1 or any(task.key_limit for task in tasks)):
            async with lifespan():
                await self._run_singly(tasks, worker)
        elif tasks and await self._make_ready(tasks[0].topic, tasks):
            await worker(tasks[0].topic, max_jobs=len(tasks), lifespan=lifespan).run()
        if errors and raise_errors:
            raise errors[0]
        warn_of_dropped_results(self.client, with_results)
        return _by_id(tasks, verdicts)

    async def _run_singly(self, tasks: list[Task], worker: Callable[..., Worker]) -> None:
        """Run tasks in this order, each while no other task of its topic is ready.

        A task that has waited for its key would otherwise follow those that the run has enqueued.
        """
        with contextlib.ExitStack() as stack:
            for task in tasks:
                topic = task.topic
                found = self.client.get_task(topic, task.id)
                is_pending = found.state in (TaskState.SCHEDULED, TaskState.READY)
                if not is_pending or found.incarnation != task.incarnation:
                    continue  # an earlier task has cancelled or replaced it
                if self.client.get_topic(topic).paused or not await self._make_ready(topic, [task]):
                    continue
                for other in list(self.client.list_tasks(topic, TaskState.READY)):
                    if other.id != task.id:
                        stack.enter_context(self._due_times.set_aside(self.client, other))
                # The test itself may hold a lease of the key.
                if not self.client.stats(topic).waiting_for_key:
                    await worker(topic, max_jobs=1).run()

    async def _make_ready(self, topic: str, tasks: list[Task]) -> bool:
        """Make the tasks ready in this order; return False if the topic is paused."""
        for task in tasks:
            with contextlib.suppress(TaskFinished):  # it has expired since it was listed
                self._due_times.reschedule(self.client, self.client.get_task(topic, task.id))
            await asyncio.sleep(0.002)  # due times are whole milliseconds; keep the order
        # On a busy machine the worker could be idle and exit before the tasks are ready.
        for task in tasks:
            while self.client.get_task(topic, task.id).state is TaskState.SCHEDULED:
                if self.client.get_topic(topic).paused:
                    return False
                await asyncio.sleep(0.01)
        return True


@contextlib.asynccontextmanager
async def _lifespan(apps: Sequence[App], thread: CallerThread | None) -> AsyncIterator[None]:
    async with contextlib.AsyncExitStack() as stack:
        for app in apps:
            await stack.enter_async_context(app.life_hooks.lifespan(thread))
        yield


def _by_id(tasks: list[Task], verdicts: dict[tuple[str, str], Verdict]) -> dict[str, Verdict]:
    """Key the verdicts by id, or by "topic/id" where one would hide another."""
    # Acks may be confirmed in another order than that in which the tasks ran.
    order = dict.fromkeys([*((task.topic, task.id) for task in tasks), *verdicts])
    counts = Counter(task_id for _, task_id in order)
    keys = {each: "/".join(each) if counts[each[1]] > 1 else each[1] for each in order}
    if len(set(keys.values())) < len(keys):  # an id itself looks like "topic/id"
        keys = {each: "/".join(each) for each in order}
    return {key: verdicts[each] for each, key in keys.items() if each in verdicts}


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _is_due(task: Task) -> bool:
    """Return whether the task is due by the queue's clock or by the test's."""
    now = datetime.now(UTC)
    return task.state is TaskState.READY or (task.due_time is not None and task.due_time <= now)


def _due_time(task: Task) -> datetime:
    return task.due_time or task.update_time or datetime.max.replace(tzinfo=UTC)


def _delay(task: Task) -> timedelta:
    return task.due_time - task.create_time if task.due_time and task.create_time else timedelta(0)


def _function(task: Task) -> str | None:
    try:
        return read_envelope(task.payload or b"")["function"]
    except ValidationError:
        return None
