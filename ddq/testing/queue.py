"""List pending tasks, and run them ahead of their due time."""

import asyncio
import contextlib
import functools
import json
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, cast
from unittest import mock

from pydantic import ValidationError

from ddq.app import App, AppGroup, TaskFunction, commit
from ddq.app.arguments.payload import read_envelope
from ddq.app.commit import _fail
from ddq.app.dispatch import name_in
from ddq.app.group import _by_topic
from ddq.base.spawning import start_soon
from ddq.client import Client, ResultStatus, SyncClient, Task, TaskState
from ddq.client.results import drop_text
from ddq.config import DEFAULTS, LIMITS
from ddq.deferred.requests import Request
from ddq.errors import NotFound, TopicNotFound
from ddq.outbox import OutboxRow
from ddq.testing.feed import Feed
from ddq.testing.loop import CallerThread, django_queries_in
from ddq.testing.outbox import OutboxRows
from ddq.testing.timetable import WAITING, Times, Timetable
from ddq.worker import Handler, Job, Verdict, Worker
from ddq.worker.handlers import MixedHandler
from ddq.worker.hooks import call_hook


@dataclass(frozen=True, slots=True)
class Call:
    """An enqueued call of a task function that has not run yet.

    Attributes:
        arguments: the arguments that the function will receive, by parameter name.
        delay: the time to the due time from the enqueue, or from the latest reschedule, retry or
            snooze.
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
    _timetable: Timetable = field(default_factory=Timetable, repr=False)
    _outbox_rows: OutboxRows = field(default_factory=OutboxRows, repr=False)
    _require_own: Callable[[Iterable[Task]], None] = field(default=lambda _: None, repr=False)

    def relay(self) -> None:
        """Send the outbox rows that the test has written. The other methods do this first.

        Raises:
            RuntimeError: the queue has rejected a row, and ``rejected`` has not returned it.
        """
        self._outbox_rows.relay(self.client)
        self._raise_rejections()

    def _raise_rejections(self) -> None:
        if rows := self._outbox_rows.take_unreported():
            first = rows[0]
            more = f", and {len(rows) - 1} more" if rows[1:] else ""
            raise RuntimeError(
                f"the queue rejected the outbox row to {first.kind} {first.task_id or first.key}"
                f"{more}: {first.error}. If the test expects that, call ddq_queue.rejected() "
                "first, or give raise_errors=False to the run whose task writes the row"
            )

    def rejected(self) -> list[OutboxRow]:
        """Return the test's outbox rows that the queue has rejected, such as for a taken id.

        The other methods raise RuntimeError for a rejected row that this has not returned.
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
        return [task for task, _ in self._tasks([topic], states or WAITING, key)]

    def _tasks(
        self, topics: Iterable[str], states: Sequence[TaskState] = WAITING, key: str | None = None
    ) -> list[tuple[Task, Times]]:
        async def read(client: Client) -> list[tuple[Task, Times]]:
            found = {}
            for topic in topics:
                with contextlib.suppress(TopicNotFound):
                    for state in states:
                        async for task in client.list_tasks(
                            topic,
                            state,
                            key=key,
                            with_payload=True,
                            page_size=LIMITS.batch_max_items,
                        ):
                            times = self._timetable.find(topic, task.id)
                            # A Queue that a program has constructed does not watch its calls.
                            if times is None or times.incarnation < task.incarnation:
                                times = self._timetable.of(task)
                            found[topic, task.id] = task, times
            return sorted(found.values(), key=lambda each: each[1].order())

        tasks = self.client.run(read(self.client.client))
        self._require_own(task for task, _ in tasks)
        return tasks

    def enqueued(self, function: TaskFunction[..., Any]) -> list[Call]:
        """Return the pending calls of a function, ordered by due time."""
        self.relay()
        return [
            Call(task.id, function.codec.decode(task.payload or b""), times.delay, task)
            for task, times in self._tasks([function.topic])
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
        What the tasks enqueue, including retries and next runs, waits for the next call.

        Args:
            target: an App, an AppGroup, or the name of a topic together with a ``handler``.
            within: skip tasks that are not due yet and were enqueued with a longer delay than this.
            raise_errors: after all tasks have run, raise the first failure: a task's exception, a
                rejected request of its transaction, a call that does not fit the App, or a dropped
                result.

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

        verdicts = thread.run(work())
        if raise_errors:
            self.relay()
        return verdicts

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
        self._raise_rejections()
        verdicts = await self._run(target, handler, within, raise_errors, None)
        if raise_errors:
            await self.relay_async()
            self._raise_rejections()
        return verdicts

    async def _run(
        self,
        target: App | AppGroup | str,
        handler: Handler | None,
        within: timedelta,
        raise_errors: bool,
        thread: CallerThread | None,
    ) -> dict[str, Verdict]:
        apps: dict[str, App] = {}
        if isinstance(target, App | AppGroup):
            apps = {
                app.topic: app
                for app in (target.apps if isinstance(target, AppGroup) else [target])
            }
            handlers = {name: cast("MixedHandler", app.handler) for name, app in apps.items()}
            topics, handler = [*apps], _by_topic(handlers)
        elif handler is not None:
            topics = [target]
        else:
            raise TypeError("the handler is missing; give an App, or a topic and its handler")
        now = datetime.now(UTC)
        tasks = {
            times: task
            for task, times in self._tasks(topics)
            if task.state is TaskState.READY or times.due <= now or times.delay <= within
        }
        if not tasks:
            return {}
        feed = Feed(self._timetable, [*tasks])
        attempts = _Attempts(apps, feed, self.client)
        worker = Worker(
            feed.client_like(self.client.client),
            topics,
            thread.adopt(handler) if thread else handler,
            concurrency=1,
            prefetch=0,
            lease=timedelta(milliseconds=DEFAULTS.lease_ms),  # only sets the heartbeats
            handle_signals=False,
            on_settled=attempts.settled,
            on_error=attempts.failed,
            lifespan=functools.partial(_lifespan, apps.values(), thread),
        )
        worker.observers.append(feed)
        try:
            has_key_limits = any(task.key_limit for task in tasks.values())
            self.client.run(feed.prepare(self.client.client, has_key_limits=has_key_limits))
            with mock.patch.object(commit, "_fail", attempts.failed_at_commit):
                await worker.run()
        finally:
            self.client.run(feed.finish(self.client.client))
        if attempts.errors and raise_errors:
            raise attempts.errors[0]
        return _by_id([*tasks], attempts.verdicts)


class _Attempts:
    """Collects the outcomes of a run. The next task starts after the last one's error hook."""

    def __init__(self, apps: dict[str, App], feed: Feed, client: SyncClient) -> None:
        self._apps = apps
        self._feed = feed
        self._client = client
        self._hook = asyncio.Lock()
        self._waiting: asyncio.Task[None] | None = None
        self.verdicts: dict[tuple[str, str], Verdict] = {}
        self.errors: list[BaseException] = []

    async def failed(self, job: Job, error: BaseException) -> None:
        self.errors.append(error)
        if (app := self._apps.get(job.topic)) and app.error_hook is not None:
            async with self._hook:
                await call_hook(functools.partial(app.error_hook, job, error), None)

    def failed_at_commit(self, job: Job, request: Request, error: Exception) -> None:
        """Note also the failures that a worker only logs, such as a taken id."""
        _fail(job, request, error)
        if job.failure is None:
            error.add_note(f"{job.topic}/{job.id} committed, but could not {request.action}.")
            self.errors.append(error)

    def settled(self, job: Job, verdict: Verdict) -> None:
        async def after_hook() -> None:
            async with self._hook:
                self._feed.settled(job, verdict)

        self.verdicts[job.topic, job.id] = verdict
        if verdict is Verdict.ACKED and (problem := _dropped_result(self._client, job)):
            self.errors.append(RuntimeError(problem))
        if job.misfit:
            self.errors.append(
                RuntimeError(f"no worker could run {job.topic}/{job.id}: {job.misfit}")
            )
        self._waiting = start_soon(after_hook())


@contextlib.asynccontextmanager
async def _lifespan(apps: Iterable[App], thread: CallerThread | None) -> AsyncIterator[None]:
    async with contextlib.AsyncExitStack() as stack:
        for app in apps:
            await stack.enter_async_context(app.life_hooks.lifespan(thread))
        yield


def _dropped_result(client: SyncClient, job: Job) -> str | None:
    """Say why the result of an acked job was not stored; None if it was, or if there is none.

    A worker only logs that, and a test that passes shows no log.
    """
    if job.result_to_send() is not None:
        with contextlib.suppress(NotFound):
            task = client.get_task(job.topic, job.id, with_payload=False)
            if task.result_status is ResultStatus.DROPPED:
                why = job.encoding_problem() or drop_text(task.drop_cause)
                return f"{job.topic}/{job.id} succeeded, but its result was dropped: {why}"
    return None


def _by_id(tasks: list[Times], verdicts: dict[tuple[str, str], Verdict]) -> dict[str, Verdict]:
    """Key the verdicts by id, or by "topic/id" where one would hide another."""
    order = [(task.topic, task.id) for task in tasks]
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


def _function(task: Task) -> str | None:
    """Return the name of the function that the task's next attempt calls, if any."""
    payload = task.payload or b""
    try:
        envelope = read_envelope(payload)
    except ValidationError:
        return None
    # The record of a series' failed run calls the function only after a redrive.
    is_record = "series" in envelope and task.run == 1 and "failed" in json.loads(payload)
    return None if is_record else name_in(envelope)
