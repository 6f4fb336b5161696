"""Decorated functions and the test fixture, on a real queue."""

import asyncio
import threading
from datetime import timedelta

import pytest

from ddq.app import App, CancelResult, current_job
from ddq.client import OnConflict, RetryPolicy, TaskState
from ddq.worker import Verdict

HOUR = timedelta(hours=1)


async def test_sync_functions_run_in_threads_and_async_ones_in_the_loop(app, ddq_queue):
    seen = []

    @app.task
    def blocking(n: int):
        seen.append((n, current_job().id, threading.current_thread() is threading.main_thread()))

    @app.task
    async def waiting(n: int):
        blocking(n)

    await blocking.options(task_id="a", delay=2 * HOUR).enqueue_async(1)
    await waiting.options(task_id="b", delay=HOUR).enqueue_async(2)
    await waiting.options(task_id="c", delay=3 * HOUR).enqueue_async(3)
    assert await ddq_queue.run_async(app, within=2 * HOUR) == dict.fromkeys("ab", Verdict.ACKED)
    assert seen == [(2, "b", True), (1, "a", False)]
    (left,) = ddq_queue.enqueued(waiting)
    assert (left.id, left.arguments, left.delay) == ("c", {"n": 3}, 3 * HOUR)
    assert ddq_queue.enqueued(blocking) == []


def test_another_producer_may_lay_out_the_json_differently(app, ddq_queue):
    seen = []

    @app.task
    async def ship(n: int):
        seen.append(n)

    ddq_queue.client.enqueue("shop", b'{"arguments": {"n": 1}, "function": "ship"}')
    ddq_queue.run(app)
    assert seen == [1]


def test_cancel_returns_a_result_in_every_state(app, ddq_queue):
    task = app.task(lambda: None)
    assert task.cancel("a") is CancelResult.NOT_FOUND
    task.options(task_id="a", delay=HOUR).enqueue()
    assert task.cancel("a") is asyncio.run(task.cancel_async("a")) is CancelResult.CANCELLED
    assert task.cancel("b") is CancelResult.NOT_FOUND
    task.options(task_id="b").enqueue()
    (lease,) = ddq_queue.client.retrieve("shop", wait=timedelta(seconds=60))
    assert task.cancel("b") is CancelResult.RUNNING
    ddq_queue.client.ack(lease)
    assert task.cancel("b") is CancelResult.FINISHED
    assert list(filter(None, CancelResult)) == [CancelResult.CANCELLED]


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b"\x80\x04", "Invalid JSON"),
        (b"[]", "should be an object"),
        (b'{"function": "ship"}', "arguments: Field required"),
    ],
)
def test_an_undecodable_payload_is_dead_with_the_reason(app, ddq_queue, payload, reason):
    @app.task
    async def ship(n: int): ...

    ddq_queue.client.enqueue("shop", payload)
    ddq_queue.run(app, raise_errors=False)
    (dead,) = ddq_queue.tasks("shop", TaskState.DEAD)
    assert reason in dead.last_error
    assert dead.payload == payload


def test_an_unknown_function_waits_for_a_newer_worker_without_using_attempts(app, ddq_queue):
    task = app.task(lambda: None, retry_policy=RetryPolicy(max_attempts=1)).enqueue()
    assert ddq_queue.run(App("shop"), raise_errors=False) == {task.id: Verdict.SNOOZED}
    assert ddq_queue.run(app) == {task.id: Verdict.ACKED}


def test_a_failure_reaches_the_hook_the_task_and_the_test(app, ddq_queue):
    seen = []

    @app.on_error
    async def report(job, error):
        seen.append((job.id, type(error)))

    @app.task(retry_policy=RetryPolicy(max_attempts=1))
    def divide(n: int):
        return 1 / n

    divide.options(task_id="a").enqueue(0)
    with pytest.raises(ZeroDivisionError):
        ddq_queue.run(app)
    assert seen == [("a", ZeroDivisionError)]
    assert "return 1 / n" in ddq_queue.tasks("shop", TaskState.DEAD)[0].last_error


def test_the_fixture_overrides_a_fixed_address_and_runs_plain_handlers(ddq_queue, tmp_path):
    task = App("shop", address=f"unix:{tmp_path}/none").task(lambda: None)
    task.options(delay=HOUR).enqueue()
    jobs = []
    ddq_queue.run("shop", jobs.append)
    assert [job.payload for job in jobs] == [task.payload()]


def test_a_producer_outlives_event_loops_and_close(ddq_address):
    app = App("loops", address=ddq_address)
    task = app.task(lambda: None).options(task_id="a", delay=HOUR)
    assert [asyncio.run(task.enqueue_async()).created for _ in range(2)] == [True, False]
    app.close()
    assert task.cancel("a")
    app.close()


def test_repeating_a_call_that_has_succeeded_adds_nothing(app, ddq_queue):
    timer = app.task(lambda: None).options(task_id="a", delay=HOUR)
    assert [timer.enqueue().created for _ in range(2)] == [True, False]
    ddq_queue.run(app)
    assert not timer.enqueue().created
    assert timer.options(on_conflict=OnConflict.REPLACE_IF_FINISHED).enqueue().created
