"""Situations in which a handler sets a result, or a producer waits for one."""

from __future__ import annotations

from datetime import timedelta

import grpc

from chaos.history.application import Call, Result
from ddq.client import NewTask, RetryPolicy, TaskState
from ddq.config import LIMITS
from ddq.task import ResultStatus
from tests.conformance.trial import LATER_MS, ONCE, Trial, payload, require

OVERSIZED_REQUEST_BYTES = 5 * 1024 * 1024


async def stored_results(t: Trial) -> None:
    """An ack has the result of its own attempt. An empty result differs from no result."""
    t.needs("results")
    await t.set_up(default_retry_policy=RetryPolicy(initial_backoff=timedelta(milliseconds=100)))
    await t.add("text", result="é")
    await t.add("empty", result="")
    await t.add("none")
    await t.add("retried", result="of the failed attempt", failures=1)
    await t.start("worker")
    await _has(t, "text", ResultStatus.KEPT, "é".encode())
    await _has(t, "empty", ResultStatus.KEPT, b"")
    await _has(t, "none", ResultStatus.NONE)
    await _has(t, "retried", ResultStatus.NONE)


async def large_results(t: Trial) -> None:
    """No result makes an ack too large, neither alone nor in a batch."""
    t.needs("results")
    await t.set_up()
    size = LIMITS.result_max_bytes
    ids = [f"full-{number}" for number in range(OVERSIZED_REQUEST_BYTES // size)]
    orders = payload(0.2, result="x", repeat=size).encode()
    await t.admin.enqueue_batch(t.topic, [NewTask(payload=orders, id=each) for each in ids])
    await t.add("huge", result="x", repeat=OVERSIZED_REQUEST_BYTES)
    t.env["SLOTS"] = str(len(ids))
    await t.start("worker")
    await _has(t, "huge", ResultStatus.DROPPED)
    for task_id in ids:
        await _has(t, task_id, ResultStatus.KEPT, b"x" * size)


async def awaited_results(t: Trial) -> None:
    """A wait outlasts an outage, and ends with the result or with the reason why there is none."""
    t.needs("results")
    await t.set_up()
    relay = await t.use_relay()
    await t.add("kept", result="é")
    await t.add("dead", failures=1, retry_policy=ONCE)
    await t.add("missing")
    await t.add("dropped", result="x", repeat=LIMITS.result_max_bytes + 1)
    for task_id in ("pending", "cancelled"):
        await t.admin.enqueue(t.topic, b"", task_id=task_id, delay=timedelta(hours=1))
    await t.admin.cancel(t.topic, "cancelled")
    producer = await t.start("producer")
    reasons = {
        "dead": "TASK_DEAD",
        "missing": "RESULT_MISSING",
        "dropped": "RESULT_DROPPED",
        "cancelled": "TASK_CANCELLED",
        "unknown": "TASK_NOT_FOUND",
        "pending": "TASK_PENDING",
    }

    def wait(task_id: str) -> None:
        options = {"timeout_ms": 5_000 if task_id == "pending" else LATER_MS, "expected": "é"}
        producer.send(Call(task_id, "read", t.topic, options=options))

    relay.rejected["GetTask"] = grpc.StatusCode.UNAVAILABLE
    wait("kept")
    await t.until(lambda: relay.calls["GetTask"] > 1, "the wait did not retry its GetTask")
    relay.rejected.clear()
    for task_id in reasons:
        wait(task_id)
    await t.start("worker")
    await t.outcome(Result, "kept", "ok")
    for task_id, reason in reasons.items():
        line = await t.line(Result, task_id)
        require(reason in line.error, f"the wait for {task_id} must fail with {reason}: {line}")


async def _has(t: Trial, task_id: str, status: ResultStatus, data: bytes | None = None) -> None:
    await t.reaches(task_id, TaskState.SUCCEEDED)
    task = await t.admin.get_task(t.topic, task_id, with_payload=True)
    require(
        (task.result_status, task.result) == (status, data),
        f"the result of {task_id} must be {status.name} {data!r:.40}, "
        f"and is {task.result_status.name} {task.result!r:.40}",
    )
