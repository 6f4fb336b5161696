"""A handler that returns passes its slot to a prefetched task, without the worker's loop."""

import asyncio
import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from chaos.eventually import eventually
from ddq.processes.work.task_board import TaskBoard, board_file, read_board
from ddq.worker import Handler, Job, Verdict
from ddq.worker.handlers import MixedHandler
from ddq.worker.threads import DaemonThreads
from tests.client.queue import FakeQueue
from tests.worker.test_prefetch import LONG, WAIT_S, leases
from tests.worker.test_worker import counted, run, worker

ONE_SLOT = {"lease": LONG, "concurrency": 1, "prefetch": 10}


def as_async(handler: Callable[[Job], None]) -> Handler:
    async def handle(job: Job) -> None:
        handler(job)

    return handle


@pytest.mark.parametrize("kind", [as_async, lambda handler: handler], ids=["async", "sync"])
async def test_no_prefetched_task_starts_after_a_handler_has_called_stop(kind: Any) -> None:
    def handler(_: Job) -> None:
        made.stop()

    made = worker(FakeQueue(*leases("abcd")), kind(handler), **ONE_SLOT)
    await made.run()
    assert counted(made) == {Verdict.ACKED: 1, Verdict.RELEASED: 3}


async def test_a_task_is_acked_while_a_slow_one_has_its_slot() -> None:
    queue, proceed = FakeQueue(*leases("abc")), threading.Event()
    made = worker(queue, lambda job: job.id == "a" or proceed.wait(), max_jobs=3, **ONE_SLOT)
    running = asyncio.create_task(made.run())
    try:
        await eventually(lambda: queue.said == [("ack", "a")], 4)
    finally:
        proceed.set()
        await running


async def test_max_run_applies_in_a_passed_slot() -> None:
    def handler(job: Job) -> None:
        job.wait_until_lost(WAIT_S if job.id == "b" else 0)

    queue = FakeQueue(*leases("ab"))
    await run(queue, handler, max_run=timedelta(seconds=0.5), **ONE_SLOT)
    assert [said[:2] for said in queue.said] == [("ack", "a"), ("nack", "b")]


async def test_a_slot_passes_between_sync_and_async_handlers() -> None:
    started: list[str] = []
    handler = MixedHandler(
        lambda job: started.append(f"sync {job.id}"),
        as_async(lambda job: started.append(f"async {job.id}")),
        lambda job: job.id in "bc",
        lambda _: None,
    )
    await run(FakeQueue(*leases("abcde")), handler, **ONE_SLOT)
    assert started == ["sync a", "async b", "async c", "sync d", "sync e"]


async def test_the_board_of_a_supervised_worker_lists_the_task_in_a_passed_slot() -> None:
    listed: list[list[str]] = []
    with board_file(1) as file:

        def handler(_: Job) -> None:
            listed.append([row.label for row in read_board(file.fileno(), 1)])

        made = worker(FakeQueue(*leases("abc")), handler, **ONE_SLOT)
        made.observers.append(TaskBoard(file.fileno(), 1))
        await made.run()
        assert read_board(file.fileno(), 1) == []
    assert listed == [["mail/a"], ["mail/b"], ["mail/c"]]


def test_no_function_waits_behind_a_slow_one_while_a_thread_is_idle() -> None:
    count = 5
    threads, meeting = DaemonThreads(count, "test"), threading.Barrier(count + 1, timeout=WAIT_S)

    def meet() -> None:
        meeting.wait()

    # The first round starts the threads, and the others wake them.
    for _ in range(20):
        for _ in range(count):
            threads.submit(meet)
        meeting.wait()
    threads.close()
