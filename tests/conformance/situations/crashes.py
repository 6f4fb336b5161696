"""Situations in which a task crashes its worker; see ADR 022."""

from __future__ import annotations

import asyncio
from datetime import timedelta

from chaos.history.application import End, Start
from ddq.client import NewTask, RetryPolicy, TaskState
from tests.conformance.trial import (
    FOREVER_S,
    SHORT_LEASE,
    Trial,
    payload,
    require,
)

BLOCKED_NOTE = "the event loop was blocked, by this task or another"
ALONE_MAX_S = 10.0
"""How long a suspect has the worker to itself, and how long other suspects are snoozed."""


async def crashing_task(t: Trial) -> None:
    """From its third attempt, a task that crashes the worker runs apart from its neighbours."""
    await _crash_beside_neighbours(t, max_attempts=4, isolated_attempt=3)


async def crash_before_last_attempt(t: Trial) -> None:
    """After a crash, a task's last attempt runs apart from its neighbours."""
    await _crash_beside_neighbours(t, max_attempts=2, isolated_attempt=2)


async def _crash_beside_neighbours(t: Trial, max_attempts: int, isolated_attempt: int) -> None:
    t.needs("crash")
    backoff = timedelta(milliseconds=100)
    policy = RetryPolicy(max_attempts=max_attempts, initial_backoff=backoff, jitter=0)
    await t.set_up(SHORT_LEASE, default_retry_policy=policy)
    healthy = [f"healthy-{number}" for number in range(4)]
    await t.add("faulty", sleep_s=0.3, mode="crash")
    for task_id in healthy:
        await t.add(task_id, sleep_s=2)
    worker = await t.start("worker", may_exit=True)

    async def has_crashed_or_finished() -> bool:
        return bool(worker.problem) or await is_finished()

    async def is_finished() -> bool:
        counts = (await t.admin.stats(t.topic)).counts
        return not (counts.scheduled or counts.ready or counts.leased)

    for _ in range(max_attempts):
        await t.until(has_crashed_or_finished, "the tasks did not finish")
        if worker.problem:
            worker = await t.start("worker", may_exit=True)
    await t.until(is_finished, "the tasks did not finish")
    await t.reaches("faulty", TaskState.DEAD)
    for task_id in healthy:
        task = await t.admin.get_task(t.topic, task_id)
        is_spared = task.state is TaskState.SUCCEEDED and task.attempt <= isolated_attempt
        require(is_spared, f"{task_id} is {task.state.name} after {task.attempt} attempts")


async def slow_suspect(t: Trial) -> None:
    """A slow task whose last attempt follows a crash holds up only other such tasks."""
    await t.set_up(default_retry_policy=RetryPolicy(max_attempts=2))
    suspects = ("suspect-1", "suspect-2")
    for task_id in suspects:
        await t.add(task_id, sleep_s=FOREVER_S)
        await t.reaches(task_id, TaskState.READY)  # Or the Retrieve may lease only one of them.
    await t.admin.retrieve(t.topic, max_tasks=2, lease=timedelta(seconds=1))
    for task_id in suspects:
        await t.reaches(task_id, TaskState.READY)
    await t.start("worker")
    await t.until(lambda: t.lines(Start), "no suspect started")
    await t.add("healthy")
    await t.succeeds("healthy")
    await asyncio.sleep(ALONE_MAX_S + 2)
    waiting = [task_id for task_id in suspects if not t.lines(Start, task_id)]
    require(waiting, "two suspects ran at the same time")
    task = await t.reaches(waiting[0], TaskState.SCHEDULED, TaskState.READY)
    require(task.attempt == 1, f"{task.id} lost an attempt while it waited")


async def harmless_suspects(t: Trial) -> None:
    """After ten suspects have done no harm, those with attempts left run in groups."""
    await _add_suspects(t, 16, sleep_s=0.5, crashes=2, max_attempts=5)
    await t.start("worker")
    await t.until(lambda: len(t.lines(End)) >= 10, "the suspects did not run")
    await t.until(lambda: len(t.lines(End)) >= 16, "the last suspects did not run")
    require(_have_overlapped(t), "all suspects ran one at a time")


async def task_behind_suspects(t: Trial) -> None:
    """Suspects on their last attempt run one at a time, and let the tasks behind them pass."""
    await _add_suspects(t, 20, sleep_s=3, crashes=1, max_attempts=2)
    await t.add("healthy")
    await t.start("worker")
    await t.succeeds("healthy")
    require(len(t.lines(Start)) <= 20, "a healthy task waited for all suspects")
    require(not _have_overlapped(t), "two suspects ran at the same time")


async def frozen_suspects(t: Trial) -> None:
    """Tasks whose previous attempt failed in a blocked event loop are suspects too."""
    await t.set_up(default_retry_policy=RetryPolicy(max_attempts=2))
    suspects = ("suspect-1", "suspect-2")
    for task_id in suspects:
        await t.add(task_id, sleep_s=1)
        await t.reaches(task_id, TaskState.READY)
    for lease in await t.admin.retrieve(t.topic, max_tasks=2):
        await t.admin.nack(lease, error=f"too slow\n{BLOCKED_NOTE}")
    for task_id in suspects:
        await t.reaches(task_id, TaskState.READY)
    await t.start("worker")
    for task_id in suspects:
        await t.outcome(End, task_id, "ok")
    require(not _have_overlapped(t), "two suspects ran at the same time")


async def _add_suspects(
    t: Trial, count: int, *, sleep_s: float, crashes: int, max_attempts: int
) -> None:
    policy = RetryPolicy(max_attempts=max_attempts, initial_backoff=timedelta(milliseconds=1))
    await t.set_up(default_retry_policy=policy)
    text = payload(sleep_s).encode()
    await t.admin.enqueue_batch(t.topic, [NewTask(text, f"suspect-{n}") for n in range(count)])

    async def are_ready() -> bool:
        return (await t.admin.stats(t.topic)).counts.ready == count

    for _ in range(crashes):
        await t.until(are_ready, "the tasks did not become ready")
        await t.admin.retrieve(t.topic, max_tasks=count, lease=timedelta(seconds=2))
    await t.until(are_ready, "the leases did not expire")


def _have_overlapped(t: Trial) -> bool:
    starts = [line for line in t.lines(Start) if line.id.startswith("suspect")]
    ends = [line for line in t.lines(End) if line.id.startswith("suspect")]
    return any(start.at_ms < end.at_ms for start, end in zip(starts[1:], ends, strict=False))
