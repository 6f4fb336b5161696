"""Situations in which a worker stops."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import cast

from chaos.application.driver_process import DriverProcess
from chaos.history.application import End, Line, Request, Start
from ddq.client import RetryPolicy, TaskState
from tests.conformance.trial import (
    FOREVER_S,
    ONCE,
    SHORT_LEASE,
    Trial,
    require,
)

HUNG_STOP_S = 25.0
"""Outlasts the grace period, the wait for a handler, and a short lease that is not extended."""


class Close(Line):
    """Asks a worker to close its client."""


async def sigterm(t: Trial) -> None:
    """A stopping worker takes no task, acks short handlers and releases the others."""
    await t.set_up()
    worker = await t.start("worker")
    await t.add("long", sleep_s=FOREVER_S)
    await t.line(Start, "long")
    await t.add("short", sleep_s=2)
    await t.line(Start, "short")
    t.expect_exit(worker)
    worker.terminate()
    await t.succeeds("short")
    await t.add("late")
    require(await t.exit_status(worker) == 0, worker.problem)
    await t.outcome(End, "long", "stopped")
    await t.is_released("long")
    await t.is_released("late")


async def second_signal(t: Trial) -> None:
    """A second signal ends the grace period: finished work is acked, and the rest is released."""
    t.needs("second-signal")
    t.env["GRACE_MS"] = str(FOREVER_S * 1_000)
    worker = await _start_two_handlers(t)
    worker.terminate()

    def signal_again() -> None:
        worker.ready = True  # Otherwise terminate() sends no further signal.
        worker.terminate()

    await _stop_with_an_ack_pending(t, worker, signal_again)


async def closed_client(t: Trial) -> None:
    """Closing the client acks finished work, and releases the other tasks."""
    t.needs("close")
    worker = await _start_two_handlers(t)
    await _stop_with_an_ack_pending(t, worker, lambda: worker.send(cast("Request", Close())))


async def stop_in_only_attempt(t: Trial) -> None:
    """A stop makes a started task with one attempt DEAD, and releases the other tasks."""
    await t.set_up()
    await t.add("once", sleep_s=FOREVER_S, retry_policy=ONCE)
    await t.add("twice", sleep_s=FOREVER_S, retry_policy=RetryPolicy(max_attempts=2))
    worker = await t.start("worker")
    await t.line(Start, "once")
    await t.line(Start, "twice")
    t.proxy.hold_reply("unstarted")
    await t.add("unstarted", retry_policy=ONCE)
    await t.reaches("unstarted", TaskState.LEASED)
    t.expect_exit(worker)
    worker.terminate()
    await asyncio.sleep(1)
    t.proxy.deliver_reply()
    await t.exit_status(worker)
    task = await t.admin.get_task(t.topic, "once")
    require(task.state is TaskState.DEAD, f"once is {task.state.name} after its only attempt")
    require("stop" in task.last_error, f"the error does not name the stop: {task.last_error}")
    await t.is_released("twice")
    await t.is_released("unstarted")


async def stop_with_hung_handler(t: Trial) -> None:
    """A handler that ignores a stop keeps its lease while the process lives; then it expires."""
    t.needs("hang")
    await t.set_up(SHORT_LEASE)
    worker = await t.start("worker")
    await t.add("hung", sleep_s=FOREVER_S, mode="hang")
    await t.line(Start, "hung")
    t.expect_exit(worker)
    worker.terminate()
    end_s = time.monotonic() + HUNG_STOP_S
    await t.until(lambda: worker.problem or time.monotonic() > end_s, "the worker did not exit")
    task = await t.admin.get_task(t.topic, "hung")
    require(task.state is TaskState.LEASED, f"hung became {task.state.name} while its handler ran")
    await worker.kill()
    task = await t.reaches("hung", TaskState.READY, TaskState.SCHEDULED)
    require("expired" in task.last_error, f"the lease of hung did not expire: {task.last_error}")


async def _start_two_handlers(t: Trial) -> DriverProcess:
    await t.set_up()
    worker = await t.start("worker")
    await t.add("long", sleep_s=FOREVER_S)
    await t.line(Start, "long")
    await t.add("short", sleep_s=2)
    await t.line(Start, "short")
    t.proxy.lose_requests()
    return worker


async def _stop_with_an_ack_pending(
    t: Trial, worker: DriverProcess, stop: Callable[[], None]
) -> None:
    await t.outcome(End, "short", "ok")
    await asyncio.sleep(1)
    t.expect_exit(worker)
    stop()
    t.proxy.reset()
    await t.exit_status(worker)
    task = await t.admin.get_task(t.topic, "long")
    require(task.state is not TaskState.LEASED, "the worker exited without releasing long")
    await t.is_released("long")
    await t.succeeds("short")
