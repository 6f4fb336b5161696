"""Situations in which a worker asks for tasks beyond its free slots."""

from __future__ import annotations

import asyncio
import itertools
import zlib
from datetime import timedelta

from chaos.history.application import Start
from ddq.client import TaskState, TopicSettings
from tests.conformance.backlog import Backlog, replace_payloads, waits
from tests.conformance.relay import LoseReplyError, Poll
from tests.conformance.trial import (
    FOREVER_S,
    LONG_LEASE,
    ONCE,
    SHORT_LEASE,
    SLOTS,
    Trial,
    payload,
    require,
)

SHORTEST_LEASE = timedelta(seconds=5)
"""With a shorter lease, the server adds no extra tasks."""


async def prefetch_crash(t: Trial) -> None:
    """A crash costs a prefetched task one attempt, and the next worker runs the task."""
    t.needs("crash")
    backlog = await Backlog.set_up(t, SHORT_LEASE)
    worker = await t.start("worker", may_exit=True)

    async def crash(poll: Poll) -> None:
        replace_payloads(poll, payload(mode="crash"))

    poll = await backlog.at_prefetch(crash)
    await t.exit_status(worker)
    require(not t.lines(Start, poll.ids[-1]), f"{poll.ids[-1]} started without a slot")
    await t.start("worker")
    await backlog.drains()
    backlog.require_attempts(2)


async def prefetch_late_lease(t: Trial) -> None:
    """A prefetched task does not start if its lease has expired when the worker reads it."""
    backlog, late = await Backlog.set_up(t, SHORTEST_LEASE), payload(note="late")
    await t.start("worker")

    async def hold(poll: Poll) -> None:
        replace_payloads(poll, late)
        await t.reaches(poll.ids[-1], TaskState.SCHEDULED, TaskState.READY, TaskState.SUCCEEDED)

    await backlog.at_prefetch(hold)
    await backlog.drains()
    started = _started_with(t, late)
    require(not started, f"{len(started)} tasks started after their leases had expired")


async def prefetch_stop(t: Trial) -> None:
    """A stopping worker releases its prefetched tasks."""
    backlog = await Backlog.set_up(t)
    worker = await t.start("worker", may_exit=True)

    async def stop_soon(poll: Poll) -> None:
        replace_payloads(poll, payload(sleep_s=2))
        # Within the 100 ms for which the tasks wait.
        asyncio.get_running_loop().call_later(0.03, worker.terminate)

    poll = await backlog.at_prefetch(stop_soon)
    require(await t.exit_status(worker) == 0, worker.problem)
    leased = (await t.admin.stats(t.topic)).counts.leased
    require(not leased, f"the worker exited with {leased} leases")
    await _are_released(t, poll)


async def prefetch_slow_handler(t: Trial) -> None:
    """Prefetched tasks that wait behind slow handlers are released in a batch."""
    backlog, endless = await Backlog.set_up(t), payload(FOREVER_S)
    await t.start("worker")

    async def slow_down(poll: Poll) -> None:
        replace_payloads(poll, endless)
        backlog.relay.on_reply = slow_down

    async def holds_only_its_slots() -> bool:
        leased = (await t.admin.stats(t.topic)).counts.leased
        running = len(_started_with(t, endless))
        require(running <= SLOTS, f"{running} handlers run in a worker with {SLOTS} slots")
        return leased == running == SLOTS

    poll = await backlog.at_prefetch(slow_down)
    t.patience_s = t.recovery_limit_s
    await t.until(holds_only_its_slots, "the worker did not release the waiting tasks")
    await _are_released(t, poll)
    require(not backlog.relay.calls["Release"], "the worker released tasks one by one")


async def prefetch_deadline(t: Trial) -> None:
    """A task that is near its deadline or on its last attempt is leased only for a free slot."""
    backlog = await Backlog.set_up(t)
    kinds = {24: {"expire_after": LONG_LEASE}, 49: {"retry_policy": ONCE}}
    backlog.options = lambda number: kinds.get(number % 50, {})
    await t.start("worker")

    def has_ended_a_reply() -> bool:
        return any(
            0 < len(poll.extra_ids) < poll.request.extra_tasks
            and any(backlog.tasks[task_id].expire_after for task_id in following.ids[:1])
            for poll, following in itertools.pairwise(backlog.relay.polls)
        )

    await backlog.feed_until(has_ended_a_reply, "no prefetch ended at a task with a deadline")
    await backlog.runs_once()
    for task_id in (each for poll in backlog.relay.polls for each in poll.extra_ids):
        task = backlog.tasks[task_id]
        require(not (task.expire_after or task.retry_policy), f"{task_id} was prefetched")


async def prefetch_limit(t: Trial) -> None:
    """Once a topic has a delivery limit, no waiting task uses up that limit."""
    backlog = await Backlog.set_up(t)
    polls = backlog.relay.polls
    await t.start("worker")
    await backlog.feed_until(lambda: any(map(waits, polls)), "the worker did not prefetch")
    await t.admin.update_topic(t.topic, TopicSettings(max_leased=3 * SLOTS))
    earlier = set(backlog.tasks)

    def limited() -> list[Poll]:
        return [poll for poll in polls if poll.request.extra_tasks and set(poll.ids) - earlier]

    await backlog.feed_until(limited, "the worker no longer asked for extra tasks")
    await backlog.runs_once()
    require(not any(poll.extra_ids for poll in limited()), "tasks were prefetched under a limit")


async def prefetch_lost_reply(t: Trial) -> None:
    """A worker recovers the prefetched tasks of a lost reply too."""
    backlog = await Backlog.set_up(t)
    await t.start("worker")

    async def lose(_: Poll) -> None:
        raise LoseReplyError

    await backlog.at_prefetch(lose)
    await backlog.runs_once()


def _started_with(t: Trial, text: str) -> list[Start]:
    return [line for line in t.lines(Start) if line.crc == zlib.crc32(text.encode())]


async def _are_released(t: Trial, poll: Poll) -> None:
    waiting = [task_id for task_id in poll.ids if not t.lines(Start, task_id)]
    require(waiting, "all prefetched tasks started")
    for task_id in waiting:
        await t.is_released(task_id)
