"""Situations in which a handler fails or runs for too long."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

from chaos.history.application import Cancel, End, Result, Start
from ddq.client import NewTask, RetryPolicy, TaskState
from ddq.config import LIMITS
from tests.conformance.trial import (
    FOREVER_S,
    LATER_MS,
    ONCE,
    SHORT_LEASE,
    SLOTS,
    Trial,
    payload,
    require,
)

ABANDONED_MAX_COUNT = 100
ABANDON_S = 15.0
"""A hung handler has lost its slot this long after its start."""


async def basics(t: Trial) -> None:
    """Payloads arrive intact, failures are retried, cancels work, and a rejection is `failed`."""
    await t.set_up()
    producer, _ = await asyncio.gather(t.start("producer"), t.start("worker"))
    producer.send(flaky := t.enqueue("flaky", payload(failures=1)))
    require((await t.line(Start, "flaky")).crc == flaky.crc, "the payload has changed")
    await t.succeeds("flaky", attempt=2)
    producer.send(t.enqueue("later", delay_ms=LATER_MS))
    await t.outcome(Result, "later", "ok")
    await t.reaches("later", TaskState.SCHEDULED)
    producer.send(Cancel("later"))
    await t.outcome(Result, "later", "ok", 2)
    await t.reaches("later", TaskState.CANCELLED)
    await t.add("taken")
    producer.send(t.enqueue("taken", payload(failures=1)))
    await t.outcome(Result, "taken", "failed")
    error = t.lines(Result, "taken")[0].error
    require("TASK_ID_CONFLICT" in error, f"the error does not name its reason: {error}")


async def max_run(t: Trial) -> None:
    """A handler is stopped after the topic's max_run, and its task is not acked."""
    await t.set_up(max_run=timedelta(seconds=2), default_retry_policy=ONCE)
    await t.start("worker")
    await t.add("endless", sleep_s=FOREVER_S)
    await t.outcome(End, "endless", "stopped")
    task = await t.reaches("endless", TaskState.DEAD)
    require("max_run" in task.last_error, f"the error does not name max_run: {task.last_error}")


async def overdue_handler(t: Trial) -> None:
    """A handler that ignores max_run keeps its lease, so no retry starts beside it."""
    t.needs("hang")
    await t.set_up(SHORT_LEASE, max_run=timedelta(seconds=1))
    await t.start("worker")
    await t.add("overdue", sleep_s=ABANDON_S + SHORT_LEASE.seconds, mode="hang")
    ended_ms = (await t.line(End, "overdue")).at_ms
    count = sum(start.at_ms < ended_ms for start in t.lines(Start))
    require(count == 1, f"{count} attempts of overdue ran at once")

    async def is_settled() -> bool:
        task = await t.admin.get_task(t.topic, "overdue")
        require("expired" not in task.last_error, "the lease of overdue expired")
        return task.state is TaskState.SUCCEEDED or "max_run" in task.last_error

    await t.until(is_settled, "overdue was not settled after its handler had ended")


async def hung_handlers(t: Trial) -> None:
    """A handler that ignores max_run loses its slot, but not its lease."""
    t.needs("hang")
    await t.set_up(max_run=timedelta(seconds=2))
    for number in range(SLOTS):
        await t.add(f"hung-{number}", sleep_s=FOREVER_S, mode="hang", retry_policy=ONCE)
    await t.start("worker")
    await t.until(lambda: len(t.lines(Start)) >= SLOTS, f"{SLOTS} handlers did not start")
    await t.add("healthy")
    await t.reaches("healthy", TaskState.SUCCEEDED)
    dead = (await t.admin.stats(t.topic)).counts.dead
    require(not dead, f"{dead} attempts were ended while their handlers ran")


async def hung_handlers_limit(t: Trial) -> None:
    """At most 100 hung handlers lose their slots, since each of them leaks memory."""
    t.needs("hang")
    await t.set_up(max_run=timedelta(seconds=2), default_retry_policy=ONCE)
    slots = ABANDONED_MAX_COUNT + 5
    allowed = slots + ABANDONED_MAX_COUNT
    hung = NewTask(payload=payload(FOREVER_S, mode="hang").encode())
    await t.admin.enqueue_batch(t.topic, [hung] * (allowed + 5))
    t.env["SLOTS"] = str(slots)
    await t.start("worker")
    missing = f"{allowed} handlers did not start"
    await t.until(lambda: len(t.lines(Start)) >= allowed, missing, 2 * t.patience_s)
    await asyncio.sleep(ABANDON_S)
    started = len(t.lines(Start))
    require(started == allowed, f"{started} handlers run in a worker with {slots} slots")


async def verdicts(t: Trial) -> None:
    """A handler can choose a retry delay, snooze or give up. A panic fails only its own task."""
    t.needs("errors")
    await t.set_up()
    await t.start("worker")
    for error in ("retry", "snooze", "dead"):
        await t.add(error, error=error)
    await t.add("panic", error="panic", retry_policy=ONCE)
    for task_id, attempt in (("retry", 1), ("snooze", 0)):
        await t.line(Start, task_id)
        task = await t.reaches(task_id, TaskState.SCHEDULED)
        require(task.attempt == attempt, f"{task_id} has used {task.attempt} attempts")
        is_later = task.due_time > datetime.now(UTC) + timedelta(minutes=30)
        require(is_later, f"{task_id} is due at {task.due_time}, instead of in an hour")
    for task_id in ("dead", "panic"):
        task = await t.reaches(task_id, TaskState.DEAD)
        require(task.attempt == 1, f"{task_id} has used {task.attempt} attempts")
    await t.add("next")
    await t.succeeds("next")


async def error_fields(t: Trial) -> None:
    """The last error has an error's message and cause. Neither it nor the log has other fields."""
    t.needs("errors")
    await t.set_up(default_retry_policy=ONCE)
    await t.start("worker")
    secret = "made-up-credential"
    await t.add("failing", error="fields", secret=secret)
    stored = (await t.reaches("failing", TaskState.DEAD)).last_error
    for text in ("the request failed", "the peer hung up"):
        require(text in stored, f"the last error lacks {text!r}: {stored}")
    require(secret not in stored, f"the last error has a field of the error: {stored}")
    await t.add("next")
    await t.succeeds("next")
    require(secret not in (t.folder / "worker.log").read_text(), "the log has a field of the error")


async def rejected_delay(t: Trial) -> None:
    """If the server rejects a handler's delay, the attempt fails in the ordinary way."""
    t.needs("errors")
    t.needs("delay")
    await t.set_up(default_retry_policy=ONCE)
    await t.start("worker")
    for error in ("retry", "snooze"):
        await t.add(error, error=error, delay_ms=2 * LIMITS.delay_max_ms)
        await t.reaches(error, TaskState.DEAD)


async def past_delay(t: Trial) -> None:
    """A snooze of zero or less uses no attempt, and such a retry delay means at once."""
    t.needs("errors")
    t.needs("delay")
    t.needs("past-delay")
    # The handler snoozes on every run, so the rate keeps the tasks far from the snooze limit.
    await t.set_up(max_leases_per_second=10)
    await t.start("worker")
    hour = timedelta(hours=1)
    twice = RetryPolicy(max_attempts=2, initial_backoff=hour, max_backoff=hour)
    for delay_ms in (0, -50):
        await t.add(
            task_id := f"snooze{delay_ms}", error="snooze", delay_ms=delay_ms, retry_policy=ONCE
        )
        await _runs_again(t, task_id)
        await t.admin.cancel(t.topic, task_id, revoke_lease=True)
        await t.add(
            task_id := f"retry{delay_ms}", error="retry", delay_ms=delay_ms, retry_policy=twice
        )
        await t.line(Start, task_id)
        await t.reaches(task_id, TaskState.DEAD)


async def _runs_again(t: Trial, task_id: str) -> None:
    async def has_run_twice() -> bool:
        task = await t.admin.get_task(t.topic, task_id)
        require(task.state is not TaskState.DEAD, f"{task_id} lost an attempt: {task.last_error}")
        return len(t.lines(Start, task_id)) > 1

    await t.until(has_run_twice, f"{task_id} did not run again")


async def trace_context(t: Trial) -> None:
    """The producer's trace context reaches the handler in the task's headers."""
    t.needs("headers")
    await t.set_up(default_retry_policy=ONCE)
    producer, _ = await asyncio.gather(t.start("producer"), t.start("worker"))
    headers = {"traceparent": f"00-{'1a' * 16}-{'2b' * 8}-01", "tracestate": "shop=7"}
    for name, value in headers.items():
        orders = payload(error="header", header=name)
        producer.send(t.enqueue(name, orders, options={"headers": headers}))
        seen = (await t.reaches(name, TaskState.DEAD)).last_error
        require(value in seen, f"the handler did not get the header {name}: {seen}")
