"""Keep ddq on the real clock while a test freezes or moves its own.

freezegun and time-machine change the time for every thread of the process, but not for the queue.
"""

import asyncio
import contextlib
import dataclasses
import functools
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from typing import Any

import grpc
import grpc.aio

from ddq.client import Client, Enqueued, SyncClient, Task, TaskState
from ddq.errors import RevisionMismatch, TaskFinished, TaskLeased, TopicNotFound
from ddq.testing.patches import Patcher

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_TOLERANCE = timedelta(seconds=1)

enqueue_time: ContextVar[datetime | None] = ContextVar("ddq enqueue time", default=None)
"""When the outbox row that is being enqueued was written, by the test's clock."""


class RealTime:
    """Stands in for the ``time`` module. freezegun does not replace the attributes of a class."""

    monotonic = staticmethod(time.monotonic)
    _monotonic_ns = staticmethod(time.monotonic_ns)
    # time-machine changes the wall clock's functions themselves, but not the monotonic clock's.
    _offset_ns = time.time_ns() - time.monotonic_ns()

    def time_ns(self) -> int:
        """Return the nanoseconds since 1970."""
        return self._monotonic_ns() + self._offset_ns

    def time(self) -> float:
        """Return the seconds since 1970."""
        return self.time_ns() / 1e9

    def __getattr__(self, name: str) -> Any:
        return getattr(time, name)


_REAL = RealTime()


def use_real_time(monkeypatch: Patcher, address: str) -> None:
    """Put clients, workers, asyncio's timers and calls to ``address`` on the real clock."""
    for name, module in list(sys.modules.items()):
        if name.startswith(("ddq.client.", "ddq.worker.")) and vars(module).get("time") is time:
            monkeypatch.setattr(module, "time", _REAL)
    monkeypatch.setattr(asyncio.BaseEventLoop, "time", lambda _: _REAL.monotonic())
    open_channel = grpc.aio.insecure_channel

    def insecure_channel(target: str, *args: Any, **kwargs: Any) -> grpc.aio.Channel:
        if target == address and not args:
            kwargs["interceptors"] = [*(kwargs.get("interceptors") or ()), _LoopTimeout()]
        return open_channel(target, *args, **kwargs)

    monkeypatch.setattr(grpc.aio, "insecure_channel", insecure_channel)


class _LoopTimeout(grpc.aio.UnaryUnaryClientInterceptor):
    """Times a call in the event loop: gRPC would add the timeout to the frozen ``time.time()``."""

    async def intercept_unary_unary(
        self, continuation: Any, client_call_details: Any, request: Any
    ) -> Any:
        details = client_call_details
        untimed = grpc.aio.ClientCallDetails(
            details.method, None, details.metadata, details.credentials, details.wait_for_ready
        )
        try:
            async with asyncio.timeout(details.timeout):
                return await (await continuation(untimed, request))
        except TimeoutError:
            empty = grpc.aio.Metadata()
            raise grpc.aio.AioRpcError(
                grpc.StatusCode.DEADLINE_EXCEEDED, empty, empty, "Deadline Exceeded", None
            ) from None


class DueTimes:
    """Translates due times between the test's clock and the queue's, while the two differ."""

    def __init__(self) -> None:
        # The same call must send the same due time again, or it would be a conflict.
        self._sent: dict[tuple[str, str | None, datetime], datetime] = {}
        self._shown: dict[tuple[str, str, datetime | None], tuple[datetime, datetime]] = {}
        # By the queue's deadline, which a retry keeps and a reschedule changes.
        self._deadlines: dict[tuple[str, str, datetime | None], datetime] = {}

    def translate_for(self, client: SyncClient, monkeypatch: Patcher) -> None:
        """Put single enqueues and cancels on the test's clock, in both forms of this client."""
        enqueue = functools.partial(self._enqueue, client.client, client.client.enqueue)
        self._expire_before(client, "enqueue", enqueue, monkeypatch)
        for name in ("cancel", "cancel_by_key"):
            self._expire_before(client, name, getattr(client.client, name), monkeypatch)

    def _expire_before(
        self,
        client: SyncClient,
        name: str,
        send: Callable[..., Awaitable[Any]],
        monkeypatch: Patcher,
    ) -> None:
        async def call(topic: str, *args: Any, **options: Any) -> Any:
            now = datetime.now(UTC)
            if any(key[0] == topic and end <= now for key, end in list(self._deadlines.items())):
                with contextlib.suppress(TopicNotFound):
                    await asyncio.to_thread(self.expire, client, topic)
            return await send(topic, *args, **options)

        monkeypatch.setattr(client.client, name, call)
        monkeypatch.setattr(client, name, lambda *a, **k: client.run(call(*a, **k)))

    async def _enqueue(
        self,
        client: Client,
        send: Callable[..., Awaitable[Enqueued]],
        topic: str,
        *args: Any,
        **options: Any,
    ) -> Enqueued:
        """Call ``Client.enqueue`` with a due time that is as far ahead on the queue's clock."""
        before, now, after = _real_now(), enqueue_time.get() or datetime.now(UTC), _real_now()
        is_real, due = before - _TOLERANCE <= now <= after + _TOLERANCE, options.get("due")
        if not is_real and isinstance(due, datetime) and due.utcoffset() is not None:
            key = topic, options.get("task_id"), due
            options["due"] = self._sent.setdefault(key, after + (due - now))
        result = await send(topic, *args, **options)
        due = due or now + (options.get("delay") or timedelta(0))
        if options.get("expire_after") and result.created:
            deadline = (await client.get_task(topic, result.id)).deadline
            self._deadlines[topic, result.id, deadline] = (
                deadline if is_real and deadline else due + options["expire_after"]
            )
        if is_real:
            stored = result.receipt.store_time
            if enqueue_time.get() and result.created and stored and result.due_time:
                # A debounce inherits its creation time, but an outbox row shows its own delay.
                times = min(stored, result.due_time), result.due_time
                self._shown[topic, result.id, result.due_time] = times
            return result
        _, shown = self._shown.setdefault((topic, result.id, result.due_time), (now, due))
        return dataclasses.replace(result, due_time=shown)

    def shown(self, task: Task) -> Task:
        """Return the task with its creation time, due time and deadline by the test's clock."""
        deadline = self._deadlines.get((task.topic, task.id, task.deadline), task.deadline)
        times = task.create_time, task.due_time
        created, due = self._shown.get((task.topic, task.id, task.due_time), times)
        return dataclasses.replace(task, create_time=created, due_time=due, deadline=deadline)

    def has_expired(self, task: Task) -> bool:
        """Return whether the test's clock has passed the deadline of a task from the queue."""
        deadline = self._deadlines.get((task.topic, task.id, task.deadline))
        return deadline is not None and deadline <= datetime.now(UTC)

    def expire(self, client: SyncClient, topic: str) -> None:
        """Let the queue expire the tasks whose deadline has passed by the test's clock."""
        waiting = (TaskState.SCHEDULED, TaskState.READY)
        listed = [task for state in waiting for task in client.list_tasks(topic, state)]
        expired = [task for task in listed if self.has_expired(task)]
        for task in expired:
            with contextlib.suppress(TaskFinished):
                self.reschedule(client, task, expired=True)
        for task in expired:
            while client.get_task(topic, task.id).state in waiting:
                time.sleep(0.01)

    def reschedule(self, client: SyncClient, task: Task, *, expired: bool = False) -> None:
        """Make a task from the queue due or expired, and keep its deadline on the test's clock."""
        due = _real_now() - (task.expire_after or timedelta(0)) - _TOLERANCE if expired else None
        client.reschedule(task.topic, task.id, due=due)
        if deadline := self._deadlines.get((task.topic, task.id, task.deadline)):
            moved = client.get_task(task.topic, task.id)
            self._deadlines[task.topic, task.id, moved.deadline] = deadline

    @contextlib.contextmanager
    def set_aside(self, client: SyncClient, task: Task) -> Iterator[None]:
        """Keep a ready task from workers during a block, unless the block changes the task."""
        shown = self.shown(task)

        def move(due: datetime | None, revision: int) -> int:
            with contextlib.suppress(RevisionMismatch, TaskFinished, TaskLeased):
                client.reschedule(task.topic, task.id, due=due, expected_revision=revision)
                moved = client.get_task(task.topic, task.id)
                if shown.create_time and shown.due_time:
                    times = shown.create_time, shown.due_time
                    self._shown[task.topic, task.id, moved.due_time] = times
                if shown.deadline:
                    self._deadlines[task.topic, task.id, moved.deadline] = shown.deadline
                return moved.revision
            return revision

        revision = move(_real_now() + timedelta(days=1), task.revision)
        try:
            yield
        finally:
            move(task.due_time, revision)


def _real_now() -> datetime:
    return _EPOCH + timedelta(microseconds=_REAL.time_ns() // 1_000)
