"""Aims cancels, reschedules and successors just before, at and just after each change of state.

An actor leads a new task up to one change, sends one request, and reads the task back. The task
then takes its course, so that the checkers see a delivery that is missing, early or forbidden.
chaos/checker/race_counts.py counts the requests that hit.
"""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta

from chaos.workloads import aimed_actions as actions
from chaos.workloads.actor import Actor, Crew, ms, refused
from chaos.workloads.aimed_actions import Action, Target
from chaos.workloads.ticks import LEASE_MS, lease_of, next_tick_s, short_timeout_s, sleep_until
from ddq.client import Lease, NewTask, RetryPolicy

OFFSETS_S = ((-0.06, -0.015), (-0.01, 0.01), (0.015, 0.06))
"""When a request is to reach the store: just before, at, or just after the change."""
READY_S = 0.15
"""A task is due this long before a tick, which keeps its due time apart from its lease."""
MARGIN_S = 0.08
ROUND_TRIP_MAX_S = 0.5
"""The longest latency that actors allow for. A slower request has probably met a fault."""
BACKOFF_S = 0.2
FIXED_BACKOFF = RetryPolicy(2, ms(BACKOFF_S * 1_000), ms(BACKOFF_S * 1_000), jitter=0.0)
"""The end of the backoff is predictable, and the second attempt is the last."""
ONE_ATTEMPT = RetryPolicy(1)
AHEAD_MAX_S = 2.0
"""A change that seems further away comes from a store whose clock is wrong."""


async def produce(actor: Actor) -> None:
    """Aim one action at one change of a new task."""
    await actor.pace(3)
    rng, task_id = actor.rng, actor.new_id()
    # The two lengths have no common factor, so the turns go through all pairs.
    turn = actor.next_of(range(len(CHANGES) * len(actions.ACTIONS)))
    approach, action = CHANGES[turn % len(CHANGES)], actions.ACTIONS[turn % len(actions.ACTIONS)]
    # A task without a key or a deadline takes the fast path of the store's scripts.
    has_key = action is actions.cancel_by_key or rng.random() < 0.3
    target = Target(actor, task_id, f"key-{task_id}" if has_key else None)
    actor.load.awaited[task_id] = target.leased
    try:
        with refused():
            if (at_s := await approach(target)) is not None:
                at_s = min(at_s - target.transit_s, time.time() + AHEAD_MAX_S)
                await sleep_until(at_s + rng.uniform(*rng.choice(OFFSETS_S)))
                await _act(target, action)
    finally:
        actor.load.awaited.pop(task_id, None)


async def _act(target: Target, action: Action) -> None:
    """Send the aimed request and read the task. Leave many tasks alone after that."""
    rng = target.actor.rng
    with refused():
        await action(target)
    await actions.read(target)
    further = [rng.choice(actions.FOLLOW_UPS[action])] if rng.random() < 0.35 else []
    if target.leased.done() and rng.random() < 0.6:
        further.append(actions.use_token)
    rng.shuffle(further)
    for each in further:
        with refused():
            await each(target)
    if further:
        await actions.read(target)


async def _enqueue(
    target: Target, policy: RetryPolicy | None = None, expire_after_s: float = 0.0
) -> float:
    """Enqueue the task, and return its due time."""
    if not expire_after_s and target.actor.rng.random() < 0.15:
        # This deadline comes after the aimed request, which must move or remove the deadline.
        expire_after_s = 1.2
    load, sent_s = target.actor.load, time.time()
    # Leave time for this enqueue and for the aimed request.
    due_s = next_tick_s(sent_s + 2 * load.round_trip_s + MARGIN_S + READY_S) - READY_S
    task = NewTask(
        target.id.encode(),
        target.id,
        due=datetime.fromtimestamp(round(due_s, 3), UTC),
        retry_policy=policy,
        expire_after=timedelta(seconds=expire_after_s) or None,
        key=target.key,
    )
    done = await target.actor.recorder.enqueue_task(
        target.topic, task, timeout_s=short_timeout_s(target.actor)
    )
    load.round_trip_s = min(time.time() - sent_s, ROUND_TRIP_MAX_S)
    # Without this correction, nearly every request would come too late on a slow machine.
    transit_s = (_seconds(done.receipt.store_time) or sent_s) - sent_s
    target.transit_s = min(max(0.0, transit_s), load.round_trip_s)
    return due_s


async def _hold(
    target: Target, policy: RetryPolicy | None = None, expire_after_s: float = 0.0
) -> Lease | None:
    """Enqueue the task, and wait for its lease."""
    await _enqueue(target, policy, expire_after_s)
    return await lease_of(target.leased)


async def _due_time(target: Target) -> float | None:
    return await _enqueue(target)


async def _lease(target: Target) -> float | None:
    return await _enqueue(target, target.actor.rng.choice((None, None, ONE_ATTEMPT))) + READY_S


async def _lease_expiry(target: Target) -> float | None:
    """Let a lease expire, which may be the last attempt, and may already have a successor."""
    rng = target.actor.rng
    if (lease := await _hold(target, rng.choice((None, FIXED_BACKOFF, ONE_ATTEMPT)))) is None:
        return None
    if rng.random() < 0.3:
        await actions.follow(target)
    return _seconds(lease.expire_time)


async def _backoff(target: Target) -> float | None:
    """Fail an attempt by an expired lease or by a nack."""
    if (lease := await _hold(target, FIXED_BACKOFF)) is None:
        return None
    if lease.expire_time and target.actor.rng.random() < 0.5:
        return lease.expire_time.timestamp() + BACKOFF_S
    nacked = await target.actor.recorder.nack(
        lease, error="on purpose", timeout_s=short_timeout_s(target.actor)
    )
    return _seconds(nacked.due_time)


async def _deadline(target: Target) -> float | None:
    """Let the deadline come while the task is ready, scheduled or leased."""
    kind = target.actor.rng.random()
    if kind < 0.4:
        return await _enqueue(target, expire_after_s=READY_S / 2) + READY_S / 2
    expire_after_s = READY_S + LEASE_MS / 2_000 + 2 * target.actor.load.round_trip_s
    if (lease := await _hold(target, expire_after_s=round(expire_after_s, 3))) is None:
        return None
    if kind < 0.75:
        await target.actor.recorder.nack(
            lease, delay=ms(2_000), timeout_s=short_timeout_s(target.actor)
        )
    return _seconds(lease.deadline)


def _seconds(moment: datetime | None) -> float | None:
    return moment.timestamp() if moment else None


CHANGES = (_due_time, _lease_expiry, _lease, _backoff, _deadline, _lease_expiry)
"""Each function leads a task towards a change, and returns the time of the change, or None if the
task was not leased. The lease expiry has the most variants, so it is listed twice."""

AIMING = Crew("aim", produce, count=10, share=0.5)
