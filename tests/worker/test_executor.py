"""What happens to attempts when several things happen to them in one turn of the event loop."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any, cast

import pytest

from chaos.eventually import eventually
from ddq.client import Client, LeaseRef
from ddq.worker import Job, Verdict
from ddq.worker.bridge import Mailbox, Outbox, Reports
from ddq.worker.execution import CANCELLED, RETURNED, Execution
from ddq.worker.executor import Executor
from ddq.worker.handlers import Ended, Handlers
from ddq.worker.options import WorkerOptions
from tests.client.queue import LEASE, FakeQueue, lease

OPTIONS = WorkerOptions(
    topics=("mail",),
    concurrency=10,
    lease=LEASE,
    max_run=None,
    grace_s=0.0,
    poll_s=1.0,
    max_jobs=None,
    idle_s=None,
    clock_skew_s=0.0,
)


class HeldHandlers:
    """Handlers that begin and end when the test says so."""

    def __init__(self) -> None:
        self.executions: list[Execution] = []
        self.end: Callable[[Sequence[Ended]], None] = lambda _: None

    def report_to(self, _: Mailbox, on_end: Callable[[Sequence[Ended]], None], *__: Any) -> None:
        self.end = on_end

    def start(self, executions: Sequence[Execution], _: Outbox) -> None:
        self.executions += executions

    def cancel(self, execution: Execution) -> None:
        self.end([(execution, CANCELLED)])


class World:
    """An executor in the event loop of the test, and the verdicts of its jobs."""

    def __init__(self) -> None:
        self.queue = FakeQueue()
        self.handlers = HeldHandlers()
        self.settled: list[tuple[str, Verdict]] = []
        self.executor = Executor(
            cast(Client, self.queue),
            cast(Handlers, self.handlers),
            OPTIONS,
            Outbox(Mailbox(asyncio.get_running_loop()), _raise),
            Reports(lambda _: None, self._settled, lambda *_: None),
            _raise,
        )

    async def finish(self) -> None:
        """Finish the executor, and wait for the report of every job."""
        await self.executor.finish()
        await eventually(lambda: len(self.settled) >= len(self.handlers.executions), 20)

    def _settled(self, jobs: Sequence[Job], verdict: Verdict) -> None:
        self.settled += [(job.id, verdict) for job in jobs]

    def start(
        self, task_id: str, *, topic: str = "mail", span: timedelta = timedelta(seconds=60)
    ) -> None:
        granted = replace(lease(task_id), topic=topic)
        self.executor.submit([Job(granted, time.monotonic() + span.total_seconds())])


def _raise(error: Any) -> None:
    raise error


async def test_acks_that_were_about_to_be_sent_do_not_keep_a_worker_from_ending(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A task that is cancelled before it has begun runs nothing of what it is to do."""
    monkeypatch.setattr("ddq.worker.executor.STOP_TIMEOUT_S", 0.0)
    monkeypatch.setattr("ddq.worker.executor.CLEAN_UP_S", 0.0)
    world = World()
    world.start("a")
    (execution,) = world.handlers.executions
    world.handlers.end([(execution, RETURNED)])
    async with asyncio.timeout(5):
        await world.finish()
    assert [task_id for task_id, _ in world.settled] == ["a"]


async def test_a_task_that_cannot_start_is_handed_back_once() -> None:
    """Also if the answers to two heartbeats arrive before the task that hands it back begins."""
    world = World()
    answered = asyncio.Event()
    asked: list[str] = []
    extend_batch = world.queue.extend_batch

    async def extend_later(refs: Sequence[LeaseRef], *arguments: Any, **options: Any) -> Any:
        asked.append(refs[0].topic)
        await answered.wait()
        return await extend_batch(refs, *arguments, **options)

    world.queue.extend_batch = extend_later  # type: ignore[method-assign]
    world.start("a", topic="mail")
    world.start("b", topic="news")
    for execution in world.handlers.executions:
        assert execution.begin()
    await eventually(lambda: len(asked) == 2, 20)
    answered.set()
    # Its reply was read when the lease was over.
    world.start("late", span=timedelta(0))
    await asyncio.wait_for(world.queue.released.wait(), 20)
    await world.finish()
    assert [each for each, _ in world.settled].count("late") == 1
    assert world.queue.said.count(("release", "late")) == 1


async def test_heartbeats_that_are_due_soon_share_a_request() -> None:
    """Handlers that began one after the other would need one for each of them, every time."""
    world = World()
    asked: asyncio.Future[list[str]] = asyncio.Future()

    async def note(refs: Sequence[LeaseRef], *_: Any, **__: Any) -> Any:
        asked.set_result([ref.id for ref in refs])
        await asyncio.Event().wait()

    world.queue.extend_batch = note  # type: ignore[method-assign]
    for task_id in ("now", "soon", "later"):
        world.start(task_id)
    now, soon, later = world.handlers.executions
    for execution in world.handlers.executions:
        assert execution.begin()
    soon.beat_s = now.beat_s + LEASE.total_seconds() / 40
    later.beat_s = now.beat_s + 60
    assert await asyncio.wait_for(asked, 20) == ["now", "soon"]
    await world.finish()
