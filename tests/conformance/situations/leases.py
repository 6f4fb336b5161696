"""Situations in which a handler may run only while its lease and its task are valid."""

from __future__ import annotations

import asyncio
import itertools
import uuid
from datetime import UTC, datetime, timedelta

from chaos.history.application import End, Start
from ddq.client import NewTask, OnConflict, TaskState
from tests.conformance.trial import (
    FOREVER_S,
    ONCE,
    SHORT_LEASE,
    SLOTS,
    Trial,
    payload,
    require,
)

LATE_S = 2.0
"""How far past a limit a reply arrives; more than the clock skew that a worker allows for."""


async def long_handler(t: Trial) -> None:
    """A worker extends the lease of a handler that outlasts it."""
    await t.set_up(SHORT_LEASE)
    await t.start("worker")
    await t.add("long", sleep_s=20)
    await t.line(Start, "long")
    await t.until(lambda: t.lines(End) or t.lines(Start)[1:], "the handler did not finish")
    require(not t.lines(Start)[1:], "the lease expired, and the task started again")
    await t.succeeds("long")


async def revoked_lease(t: Trial) -> None:
    """A worker stops the handler of a revoked lease, and continues."""
    await t.set_up(SHORT_LEASE)
    await t.start("worker")
    await t.add("revoked", sleep_s=FOREVER_S)
    await t.line(Start, "revoked")
    await t.admin.cancel(t.topic, "revoked", revoke_lease=True)
    await t.outcome(End, "revoked", "stopped")
    await t.add("next")
    await t.reaches("next", TaskState.SUCCEEDED)


async def same_id_twice(t: Trial) -> None:
    """The end of an earlier lease does not affect a new lease with the same task id."""
    await t.set_up(SHORT_LEASE)
    await t.start("worker")
    await t.add("reused", sleep_s=FOREVER_S)
    await t.line(Start, "reused")
    await t.admin.cancel(t.topic, "reused", revoke_lease=True)
    text, replace = payload(sleep_s=12).encode(), OnConflict.REPLACE_IF_FINISHED
    await t.admin.enqueue(t.topic, text, task_id="reused", on_conflict=replace)
    await t.outcome(End, "reused", "stopped")
    await t.outcome(End, "reused", "ok", 2)
    task = await t.reaches("reused", TaskState.SUCCEEDED)
    require(task.attempt == 1, f"the new task took {task.attempt} attempts")


async def own_lease_duration(t: Trial) -> None:
    """A worker that chooses its lease duration also extends by that duration."""
    t.needs("lease")
    await t.set_up()
    t.env["LEASE_MS"] = str(SHORT_LEASE // timedelta(milliseconds=1))
    await t.start("worker")
    await t.add("long", sleep_s=FOREVER_S)
    first = await t.reaches("long", TaskState.LEASED)

    async def new_expiry() -> datetime | None:
        task = await t.admin.get_task(t.topic, "long")
        return task.lease_expire_time if task.revision > first.revision else None

    left = await t.until(new_expiry, "the lease was not extended") - datetime.now(UTC)
    require(left < 2 * SHORT_LEASE, f"a lease of {SHORT_LEASE} was extended by {left}")


async def slots(t: Trial) -> None:
    """A worker runs its handlers concurrently, and leases no task that it cannot start."""
    await t.set_up()
    for number in range(SLOTS + 5):
        await t.add(f"task-{number}", sleep_s=FOREVER_S)
    await t.start("worker")
    await t.until(lambda: len(t.lines(Start)) >= SLOTS, f"{SLOTS} handlers did not start")
    await asyncio.sleep(1)
    leased = (await t.admin.stats(t.topic)).counts.leased
    require(leased == SLOTS, f"the worker leased {leased} tasks for {SLOTS} slots")


async def unreachable_server(t: Trial) -> None:
    """A worker that cannot extend a lease stops the handler without waiting for the server."""
    await t.set_up(SHORT_LEASE)
    await t.start("worker")
    await t.add("cut-off", sleep_s=FOREVER_S)
    await t.line(Start, "cut-off")
    t.proxy.close()
    await t.outcome(End, "cut-off", "stopped")


async def late_lease(t: Trial) -> None:
    """A task does not start if its lease has expired when the worker reads it."""
    await t.set_up(timedelta(seconds=3))
    await t.start("worker")
    # The first reply comes before the worker could compare its clock with the store's.
    for task_id in ("first-late-task", "second-late-task"):
        t.proxy.hold_reply(task_id)
        await t.add(task_id, retry_policy=ONCE)
        await t.reaches(task_id, TaskState.DEAD)
        await _deliver_late(t, task_id)


async def passed_deadline(t: Trial) -> None:
    """A task does not start if its deadline has passed when the worker reads its lease."""
    await t.set_up()
    await t.start("worker")
    await t.add("first")
    await t.succeeds("first")
    t.proxy.hold_reply("expiring")
    task_ids = (f"expiring-{number}" for number in itertools.count())

    async def leased_task() -> str | None:
        # On a busy machine a task can expire before the worker asks for it.
        await t.add(task_id := next(task_ids), expire_after=timedelta(seconds=3))
        task = await t.reaches(task_id, TaskState.LEASED, TaskState.DEAD)
        return task_id if task.state is TaskState.LEASED else None

    task_id = await t.until(leased_task, "the worker did not ask for a task")
    await asyncio.sleep(3)
    await _deliver_late(t, task_id)
    await t.reaches(task_id, TaskState.DEAD)


async def _deliver_late(t: Trial, task_id: str) -> None:
    await asyncio.sleep(LATE_S)
    t.proxy.deliver_reply()
    await t.add(following := f"next-{uuid.uuid4()}")
    await t.reaches(following, TaskState.SUCCEEDED)
    await t.line(End, following)
    require(not t.lines(Start, task_id), f"{task_id} started too late")


async def blocking_handlers(t: Trial) -> None:
    """Finished work is acked although the next handler blocks its thread."""
    t.needs("block")
    await t.set_up()
    await t.add("a-short", sleep_s=0.5, mode="block")
    await t.add("b-short", sleep_s=0.5, mode="block")
    await t.add("c-endless", sleep_s=FOREVER_S, mode="block")
    t.env["HANDLER"] = "sync"
    await t.start("worker")
    await t.line(Start, "c-endless")
    await t.succeeds("a-short")
    await t.succeeds("b-short")


async def deadline_behind_handler(t: Trial) -> None:
    """A task does not start if its deadline passed while another handler blocked the thread."""
    t.needs("block")
    await t.set_up()
    await t.start("worker")
    await t.add("first")
    await t.succeeds("first")
    # The pause puts both tasks into one reply.
    await t.admin.pause_topic(t.topic)
    await t.add("blocking", sleep_s=12, mode="block")
    expire_after = timedelta(seconds=6)
    await t.add("expiring", expire_after=expire_after)
    deadline = (await t.admin.get_task(t.topic, "expiring")).due_time + expire_after
    await t.admin.resume_topic(t.topic)
    await t.succeeds("blocking")
    await t.reaches("expiring", TaskState.SUCCEEDED, TaskState.DEAD)
    for start in t.lines(Start, "expiring"):
        late_s = start.at_ms / 1_000 - deadline.timestamp()
        require(late_s < 2 * LATE_S, f"expiring started {late_s:.0f} s after its deadline")


async def many_leases(t: Trial) -> None:
    """A worker extends the leases of its running tasks in batches."""
    t.needs("hang")
    count = 100
    t.env["SLOTS"] = str(count)
    await t.set_up(timedelta(seconds=30))
    await t.admin.enqueue_batch(t.topic, [NewTask(payload(FOREVER_S).encode())] * count)
    await t.start("worker")
    await t.until(lambda: len(t.lines(Start)) >= count, "not all tasks started")
    frames_count = t.proxy.data_frames_count
    last = await t.admin.get_task(t.topic, t.lines(Start)[-1].id)

    async def is_extended() -> bool:
        return (await t.admin.get_task(t.topic, last.id)).revision > last.revision

    await t.until(is_extended, "the lease of the last task was not extended")
    sent = t.proxy.data_frames_count - frames_count
    require(sent < count / 2, f"the worker sent {sent} messages to extend {count} leases")
    leased = (await t.admin.stats(t.topic)).counts.leased
    require(leased == len(t.lines(Start)) == count, "the worker lost leases")
