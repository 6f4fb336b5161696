"""max_run: an attempt whose handler runs for too long ends with its own text."""

from __future__ import annotations

import asyncio
import threading
from dataclasses import replace
from datetime import timedelta
from typing import cast

import pytest

from chaos.eventually import eventually
from ddq.client import Client
from ddq.worker import Job, Verdict, Worker
from ddq.worker.execution import Execution
from ddq.worker.observer import Observer
from tests.client.queue import FakeQueue, Signal, lease
from tests.worker.test_worker import counted, forever, nothing, run, worker

SHORT = timedelta(milliseconds=20)
TEXT = "the handler ran longer than max_run (20ms)"


async def test_an_async_handler_is_cancelled() -> None:
    queue = FakeQueue(lease("a", span=timedelta(seconds=60)), lease("b"))
    cancelled = []

    async def handler(job: Job) -> None:
        if job.id == "b":
            return
        try:
            await forever(job)
        finally:
            assert job.is_lost
            cancelled.append(job.id)

    made = await run(queue, handler, max_run=SHORT)
    assert cancelled == ["a"]
    (verdict,) = queue.nacks
    assert (verdict["error"], verdict["delay"], verdict["dead_letter"]) == (TEXT, None, False)
    assert counted(made) == {Verdict.NACKED: 1, Verdict.ACKED: 1}


class Hung(Observer):
    """Says when a handler counts as hung."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("ddq.worker.executor.CLEAN_UP_S", 0.0)
        monkeypatch.setattr("ddq.worker.executor.HUNG_S", 0.0)
        self.found = threading.Event()

    def hung(self, execution: Execution) -> None:
        self.found.set()


@pytest.mark.parametrize(("looks", "result"), [(False, "ack"), (True, "nack")])
async def test_a_function_that_ignores_max_run_keeps_its_lease_but_not_its_slot_until_it_ends(
    monkeypatch: pytest.MonkeyPatch, looks: bool, result: str
) -> None:
    queue, hung = FakeQueue(lease("a", span=timedelta(seconds=60)), lease("b")), Hung(monkeypatch)
    has_acked = threading.Event()

    def handler(job: Job) -> None:
        if job.id == "a":
            assert has_acked.wait(20)
            assert not looks or job.is_lost

    made = worker(
        queue, handler, max_run=SHORT, concurrency=1, on_settled=lambda *_: has_acked.set()
    )
    made.observers.append(hung)
    await made.run()
    await eventually(lambda: not made.stats.running, 20)
    assert hung.found.is_set()
    assert queue.said == [("ack", "b"), (result, "a")]


@pytest.mark.parametrize(("max_run", "result"), [(SHORT, "nack"), (None, "release")])
async def test_a_stopped_worker_keeps_the_lease_of_a_handler_that_runs_on(
    monkeypatch: pytest.MonkeyPatch, max_run: timedelta | None, result: str
) -> None:
    queue, hung = FakeQueue(lease("a", span=timedelta(seconds=60))), Hung(monkeypatch)
    free, started = threading.Event(), Signal()

    def handler(job: Job) -> None:
        started.set()
        free.wait(20)
        assert job.is_lost

    made = worker(queue, handler, max_run=max_run, concurrency=1, stop_when_idle=None)
    made.observers.append(hung)
    try:
        async with asyncio.timeout(15), asyncio.TaskGroup() as group:
            group.create_task(made.run())
            await (asyncio.to_thread(hung.found.wait) if max_run else started.wait())
            made.stop(now=True)
        assert (queue.said, made.stats.running) == ([], 1)
    finally:
        free.set()
    await eventually(lambda: not made.stats.running, 20)
    assert queue.said == [(result, "a")]


def test_nonsense_is_refused() -> None:
    with pytest.raises(ValueError, match="max_run"):
        Worker(cast(Client, None), "mail", nothing, max_run=timedelta(0))


@pytest.mark.parametrize(
    ("own", "of_topic"),
    [
        (None, SHORT),
        (SHORT, None),
        (SHORT, timedelta(hours=1)),
        (timedelta(hours=1), SHORT),
    ],
)
async def test_the_smaller_bound_of_worker_and_topic_holds(
    own: timedelta | None, of_topic: timedelta | None
) -> None:
    queue = FakeQueue(replace(lease("a", span=timedelta(seconds=60)), max_run=of_topic))
    made = await run(queue, forever, max_run=own)
    assert [verdict["error"] for verdict in queue.nacks] == [TEXT]
    assert counted(made) == {Verdict.NACKED: 1}
