"""Situations in which a task is cancelled while it runs, or its id is used again."""

from __future__ import annotations

import asyncio
import socket
from functools import partial

from chaos.application.driver_process import DriverProcess
from chaos.history.application import Cancel, End, Enqueue, Result, Start
from ddq.client import TaskState
from tests.conformance.trial import FOREVER_S, LATER_MS, ONCE, Trial, payload, require

CALLS = ("single", "batch")


async def finished_id(t: Trial) -> None:
    """An enqueue of a cancelled, purged or dead id fails. A waiting or succeeded id is no error."""
    t.needs("conflicts")
    await t.set_up(default_retry_policy=ONCE)
    producer, _ = await asyncio.gather(t.start("producer"), t.start("worker"))
    for call in CALLS:
        for state, orders, delay_ms in (
            (TaskState.SCHEDULED, payload(), LATER_MS),
            (TaskState.SUCCEEDED, payload(), 0),
            (TaskState.CANCELLED, payload(), LATER_MS),
            (TaskState.DEAD, payload(failures=1), 0),
            (TaskState.PURGED, payload(), LATER_MS),
        ):
            task_id = f"{state.name.lower()}-{call}"
            request = t.enqueue(task_id, orders, delay_ms=delay_ms, options={"call": call})
            _require_ok(await _answer(t, producer, request), created=True)
            if state is TaskState.CANCELLED:
                await t.admin.cancel(t.topic, task_id)
            elif state is TaskState.PURGED:
                await t.admin.purge_topic(t.topic)
            await t.reaches(task_id, state)
            again = await _answer(t, producer, request)
            if state in {TaskState.SCHEDULED, TaskState.SUCCEEDED}:
                _require_ok(again, created=False)
            else:
                _require_error(again, "failed", "TASK_ID_CONFLICT")


async def cancel_before_retry(t: Trial) -> None:
    """An enqueue succeeds if its reply was lost, and its task is cancelled before the retry."""
    t.needs("conflicts")
    await t.set_up()
    producer = await t.start("producer")
    for call in CALLS:
        producer.send(t.enqueue(call, delay_ms=LATER_MS))  # Connects before replies are lost.
        await t.outcome(Result, call, "ok")
        t.proxy.lose_reply(task_id := f"unanswered-{call}")
        producer.send(t.enqueue(task_id, delay_ms=LATER_MS, key="k", options={"call": call}))
        await t.reaches(task_id, TaskState.SCHEDULED)
        await t.admin.cancel(t.topic, task_id)
        t.proxy.reset()
        _require_ok(await t.line(Result, task_id), created=False)
        await t.reaches(task_id, TaskState.CANCELLED)


async def cancelled_id_after_outage(t: Trial) -> None:
    """An enqueue of a cancelled id still fails if its earlier tries could not connect."""
    t.needs("conflicts")
    await t.set_up()
    first = await t.start("producer")
    requests = [t.enqueue(call, delay_ms=LATER_MS, options={"call": call}) for call in CALLS]
    for request in requests:
        _require_ok(await _answer(t, first, request), created=True)
        await t.admin.cancel(t.topic, request.id)
    with socket.socket() as refusing:  # It keeps its port, but does not listen.
        refusing.bind(("127.0.0.1", 0))
        port = refusing.getsockname()[1]
        t.env["DDQ_ADDRESS"] = f"127.0.0.1:{port}"
        second = await t.start("producer")
        for request in requests:
            second.send(request)
        await asyncio.sleep(2)
    await t.add_proxy(port=port)
    for request in requests:
        _require_error(await t.line(Result, request.id, 2), "failed", "TASK_ID_CONFLICT")


async def timer_set_again(t: Trial) -> None:
    """With DEBOUNCE_OR_FOLLOW, a timer that is set, cancelled and set again fires."""
    t.needs("conflicts")
    await t.set_up()
    producer, _ = await asyncio.gather(t.start("producer"), t.start("worker"))
    timer = partial(
        t.enqueue, "timer", on_conflict="DEBOUNCE_OR_FOLLOW", options={"call": "single"}
    )
    _require_ok(await _answer(t, producer, timer(delay_ms=LATER_MS)), created=True)
    producer.send(Cancel("timer"))
    await t.outcome(Result, "timer", "ok", 2)
    _require_ok(await _answer(t, producer, timer()), created=True)
    await t.succeeds("timer")


async def cancel_during_run(t: Trial) -> None:
    """A cancelled attempt goes on and may succeed. Any other end cancels the task."""
    t.needs("errors")
    await t.set_up()
    await t.start("worker")
    workers_proxy, t.proxy = t.proxy, await t.add_proxy()
    producer = await t.start("producer")
    ids = ["good", "failing", "retry", "snooze", "dead"]
    await t.add("good", sleep_s=3)
    await t.add("failing", sleep_s=3, failures=1)
    for error in ids[2:]:
        await t.add(error, sleep_s=3, error=error)
    await t.until(lambda: len(t.lines(Start)) >= len(ids), "the handlers did not start")
    workers_proxy.lose_requests()  # No attempt may end before its cancel.
    for task_id in ids:
        _require_error(await _answer(t, producer, Cancel(task_id)), "unknown", "TASK_LEASED")
    workers_proxy.reset()
    await t.succeeds("good")
    for task_id in ids[1:]:
        await t.reaches(task_id, TaskState.CANCELLED)
        await t.outcome(End, task_id, "failed")
    await t.add("next")
    await t.succeeds("next")
    require(len(t.lines(Start)) == len(ids) + 1, "a cancelled task has started again")


async def cancel_before_release(t: Trial) -> None:
    """The cancel of a running task holds if its reply is lost, and if the worker then stops."""
    await t.set_up()
    worker = await t.start("worker")
    t.proxy = await t.add_proxy()
    producer = await t.start("producer")
    producer.send(endless := t.enqueue("endless", payload(FOREVER_S)))
    await t.outcome(Result, "endless", "ok")
    await t.line(Start, "endless")

    async def is_marked() -> bool:
        return (await t.admin.get_task(t.topic, "endless")).cancel_requested

    t.proxy.lose_reply("endless")
    producer.send(Cancel("endless"))
    await t.until(is_marked, "the cancel did not arrive")
    t.proxy.reset()
    _require_error(await t.line(Result, "endless", 2), "unknown", "TASK_LEASED")
    _require_error(await _answer(t, producer, endless), "failed", "TASK_ID_CONFLICT")
    t.expect_exit(worker)
    worker.terminate()
    require(await t.exit_status(worker) == 0, worker.problem)
    await t.reaches("endless", TaskState.CANCELLED)


async def _answer(t: Trial, producer: DriverProcess, request: Enqueue | Cancel) -> Result:
    number = len(t.lines(Result, request.id)) + 1
    producer.send(request)
    return await t.line(Result, request.id, number)


def _require_ok(result: Result, *, created: bool) -> None:
    is_right = result.outcome == "ok" and result.created == created
    require(is_right, f"the outcome for {result.id} must be ok with {created=}: {result}")


def _require_error(result: Result, outcome: str, reason: str) -> None:
    is_right = result.outcome == outcome and reason in result.error
    require(is_right, f"the outcome for {result.id} must be {outcome} with {reason}: {result}")
