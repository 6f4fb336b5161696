"""A handler that has seen a stop request is not acked, and failures are reported."""

import asyncio
import contextlib
import contextvars
import threading
import time
from datetime import timedelta

import pytest

from chaos.eventually import eventually
from ddq.cli.work.exec_handler import run_command
from ddq.config import LIMITS
from tests.client.queue import FakeQueue, lease
from tests.worker.test_worker import forever, run, worker

LONG = timedelta(seconds=60)


def polling(look):
    def handler(job, made):
        while not look(job, made):
            time.sleep(0.005)

    return handler


async def swallows(job, _):
    with contextlib.suppress(asyncio.CancelledError):
        await forever(job)
    asyncio.current_task().uncancel()


async def awaits_event(job, _):
    with contextlib.suppress(asyncio.CancelledError):
        await job.lost.wait()


WAYS = {
    "is_lost": polling(lambda job, _: job.is_lost),
    "lost.is_set": polling(lambda job, _: job.lost.is_set()),
    "wait_until_lost": polling(lambda job, _: job.wait_until_lost(20)),
    "stopping": polling(lambda _, made: made.stopping),
    "cancellation": swallows,
    "lost.wait": awaits_event,
    "unseen": polling(lambda job, _: job._is_lost),
}


@pytest.mark.parametrize("way", WAYS)
async def test_a_return_is_acked_only_if_the_request_was_not_seen(way):
    queue, started = FakeQueue(lease("a", span=LONG)), threading.Event()

    def plain(job):
        started.set()
        return WAYS[way](job, made)

    async def in_loop(job):
        await plain(job)

    made = worker(queue, in_loop if WAYS[way] in {swallows, awaits_event} else plain, lease=LONG)
    running = asyncio.create_task(made.run())
    await eventually(started.is_set, 20)
    made.stop(now=way != "stopping")
    await running
    assert queue.said == [("ack" if way == "unseen" else "release", "a")]


def test_a_handler_that_swallows_the_exit_of_its_program_is_not_acked():
    async def main():
        queue, started = FakeQueue(lease("a", span=LONG)), asyncio.Event()

        async def handler(job):
            started.set()
            with contextlib.suppress(asyncio.CancelledError):
                await forever(job)

        running = asyncio.create_task(worker(queue, handler, lease=LONG).run())
        await started.wait()
        assert not running.done()
        return queue.said

    assert asyncio.run(main()) == [("release", "a")]


async def test_a_command_that_exits_with_0_on_sigterm_is_not_acked(tmp_path):
    queue, started = FakeQueue(lease("a", span=LONG)), tmp_path / "started"
    command = ["sh", "-c", 'trap "exit 0" TERM; sleep 60 & touch "$0"; wait', str(started)]
    made = worker(queue, lambda job: run_command(command, job, stdout=None), lease=LONG)
    running = asyncio.create_task(made.run())
    await eventually(started.exists, 20)
    made.stop(now=True)
    await running
    assert queue.said == [("release", "a")]


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_max_jobs_lets_the_last_task_finish_unless_it_is_stopped(is_stopped):
    queue, finish = FakeQueue(lease("a", span=LONG)), asyncio.Event()

    async def handler(_):
        await finish.wait()
        assert not made.stopping

    made = worker(queue, handler, lease=LONG, max_jobs=1, grace=timedelta(0))
    running = asyncio.create_task(made.run())
    await eventually(lambda: made.stopping, 20)
    await asyncio.sleep(0.1)
    (made.stop if is_stopped else finish.set)()
    await running
    assert made.stopping
    assert queue.said == [("release" if is_stopped else "ack", "a")]


@pytest.mark.parametrize("is_async", [False, True])
async def test_on_error_gets_each_failure_and_cannot_stop_the_worker(is_async, caplog):
    queue, seen = FakeQueue(lease("a", span=LONG), lease("b", span=LONG)), []

    def hook(job, error):
        seen.append((job.id, type(error)))
        raise OSError("the hook is broken")

    async def slow_hook(job, error):
        await asyncio.sleep(0.1)
        hook(job, error)

    on_error = slow_hook if is_async else hook
    await run(queue, lambda _: 1 / 0, lease=LONG, max_jobs=2, on_error=on_error)
    assert sorted(seen) == [("a", ZeroDivisionError), ("b", ZeroDivisionError)]
    assert "the hook is broken" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("is_stopped", [False, True])
async def test_error_hooks_get_the_grace_period_and_unfinished_ones_are_named(
    is_stopped, monkeypatch, caplog
):
    monkeypatch.setattr("ddq.worker.worker.JOIN_S", 0.01)
    queue, hooks = FakeQueue(lease("slow", span=LONG), lease("hung", span=LONG)), {}

    async def hook(job, _):
        hooks[job.id] = asyncio.current_task()
        if is_stopped and len(hooks) == 2:
            made.stop()
        await asyncio.sleep(0.5 if job.id == "slow" else 600)
        made.stop(now=True)

    jobs = None if is_stopped else 2
    made = worker(queue, lambda _: 1 / 0, lease=LONG, max_jobs=jobs, grace=LONG, on_error=hook)
    await made.run()
    assert [hooks[name].cancel() for name in ("slow", "hung")] == [False, True]
    (warning,) = [each for each in caplog.messages if "on_error" in each]
    assert "/hung" in warning
    assert "/slow" not in warning


async def test_a_long_traceback_keeps_the_message_and_the_innermost_frame():
    def descend(depth):
        if not depth:
            raise ValueError("ü" * 600)
        return (lambda: descend(depth - 1))()  # noqa: PLC3002 - equal frames would be folded

    queue = FakeQueue(lease("a", span=LONG))
    await run(queue, lambda _: descend(50), lease=LONG, max_jobs=1)
    text = queue.nacks[0]["error"]
    assert text.startswith(f"ValueError: {'ü' * 600}\n...\n")
    assert "raise ValueError" in text
    assert len(text.encode()) <= LIMITS.error_max_bytes


async def test_sync_error_hooks_run_in_threads_beside_each_other_with_their_context():
    variable, both, seen = contextvars.ContextVar("request"), threading.Barrier(2), []
    variable.set("set")

    def hook(job, _):
        both.wait(20)
        seen.append((job.id, variable.get(), threading.current_thread() is threading.main_thread()))

    queue = FakeQueue(lease("a", span=LONG), lease("b", span=LONG))
    await run(queue, lambda _: 1 / 0, concurrency=1, max_jobs=2, on_error=hook)
    assert sorted(seen) == [("a", "set", False), ("b", "set", False)]
