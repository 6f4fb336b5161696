"""Tenants whose tasks compete for the slots of their keys (G16), and return results (G17).

An id always gets the same key and limit, so the checker knows both even if a reply is lost.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

from chaos.workloads.actor import Actor, Crew, ms, refused
from chaos.workloads.mixed import MIXED
from chaos.workloads.working import run_again
from ddq.client import Lease, NewTask, OnConflict, TaskState
from ddq.errors import DdqError

LIMITS = (1, 3, 1)
"""The key limit of each producer."""
EXCESS_COUNT = 3
"""A burst has this many more tasks than its key has slots."""
BURST_PERIOD_S = 3.0
"""The least time between a key's bursts, at any rate. A growing backlog would delay the drain."""
LEASE_MS, WAIT_MS = 1_500, 1_200
TIMEOUT_S = 4.0
REST_S = (0.3, 0.6)
"""A worker rests after it has freed a slot, so the key's next task depends on a wake-up."""
CHANGES = ("cancel", "list", "reschedule", "redrive", "cancel key", "debounce", "list", "purge")
ENDS = ("nack", "expiry", "release", "dead letter", "snooze", "follow", "revoke", "run again")
"""How a lease ends if it is not simply acked. Each worker takes these in turn."""


async def produce(actor: Actor) -> None:
    """Enqueue a burst of the actor's key, and change some of its tasks while they compete."""
    rng, limit = actor.rng, LIMITS[actor.number % len(LIMITS)]
    delay = ms(rng.randrange(300 if actor.load.healed else 3_000))
    tasks = [
        NewTask(task_id.encode(), task_id, delay=delay, key=actor.name, key_limit=limit)
        for task_id in (actor.new_id() for _ in range(limit + EXCESS_COUNT))
    ]
    expiring = rng.randrange(len(tasks))
    tasks[expiring] = replace(tasks[expiring], expire_after=ms(rng.randrange(1, 1_000)))

    async def play() -> None:
        with refused():
            await actor.recorder.enqueue_batch(actor.load.key_topic, tasks, timeout_s=TIMEOUT_S)
            await actor.rest(delay.total_seconds() + rng.uniform(0.0, 0.3))
            await _change(actor, rng.choice(tasks))

    await asyncio.gather(play(), actor.pace(len(tasks)), actor.rest(BURST_PERIOD_S))


async def _change(actor: Actor, task: NewTask) -> None:
    recorder, topic, task_id = actor.recorder, actor.load.key_topic, task.id or ""
    revoke = actor.rng.random() < 0.5
    match actor.next_of(CHANGES):
        case "cancel":
            await recorder.cancel(topic, task_id, revoke_lease=revoke, timeout_s=TIMEOUT_S)
        case "cancel key":
            await recorder.cancel_by_key(
                topic, actor.name, revoke_lease=revoke, timeout_s=TIMEOUT_S
            )
        case "reschedule":
            await recorder.reschedule(topic, task_id, delay=ms(200), timeout_s=TIMEOUT_S)
        case "debounce":
            await _follow(actor, task_id, task.key, task.key_limit)
        case "redrive":
            await recorder.redrive(topic, timeout_s=TIMEOUT_S)
        case "purge" if actor.number == 0:
            await recorder.purge_topic(topic, timeout_s=TIMEOUT_S)
        case _:
            key = actor.rng.choice((task.key, None))
            await recorder.list_tasks(
                topic, TaskState.READY, key=key, page_size=3, timeout_s=TIMEOUT_S
            )


async def _follow(actor: Actor, task_id: str, key: str | None, limit: int | None) -> None:
    mode = OnConflict.DEBOUNCE_OR_FOLLOW
    task = NewTask(actor.new_id().encode(), task_id, on_conflict=mode, key=key, key_limit=limit)
    await actor.recorder.enqueue_task(actor.load.key_topic, task, timeout_s=TIMEOUT_S)


async def work(actor: Actor) -> None:
    """Hold some leases for a moment, and end them."""
    load, rng = actor.load, actor.rng
    with refused():
        leases = await actor.recorder.retrieve(
            load.key_topic, max_tasks=2, lease=ms(LEASE_MS), wait=ms(WAIT_MS), timeout_s=TIMEOUT_S
        )
        if not leases:
            return
        load.polled.extend(lease.id for lease in leases)
        await asyncio.sleep(rng.uniform(0.02, 0.25) if load.producing else 0.0)
        for lease in leases:
            if load.producing and rng.random() < 0.35:
                await _end(actor, lease)
            else:
                await _finish(actor, lease)
    await asyncio.sleep(rng.uniform(*REST_S) if load.producing else 0.02)


async def _ack(actor: Actor, lease: Lease) -> bool:
    """Ack with bytes that no other ack has, and return whether the ack was confirmed."""
    result = f"{lease.id} {lease.task.incarnation} {actor.rng.getrandbits(48)}".encode()
    try:
        await actor.recorder.ack(lease, result=result, timeout_s=TIMEOUT_S)
    except DdqError:
        return False
    return True


async def _finish(actor: Actor, lease: Lease) -> None:
    """Ack a lease. Then retry that ack, or let the task's previous holder ack too, and read."""
    is_confirmed = await _ack(actor, lease)
    stale = actor.load.stale.pop(lease.id, None)
    if stale or not is_confirmed or actor.rng.random() < 0.4:
        await _ack(actor, stale or lease)
        with refused():
            await actor.recorder.get_task(lease.topic, lease.id, timeout_s=TIMEOUT_S)


async def _end(actor: Actor, lease: Lease) -> None:
    recorder, end = actor.recorder, actor.next_of(ENDS)
    if stale := actor.load.stale.get(lease.id):
        # This ack must not free the slot of the current lease.
        await _ack(actor, stale)
    actor.load.stale[lease.id] = lease
    match end:
        case "nack" | "dead letter":
            await recorder.nack(lease, dead_letter=end != "nack", timeout_s=TIMEOUT_S)
        case "release":
            await recorder.release(lease, timeout_s=TIMEOUT_S)
        case "snooze":
            await recorder.snooze(lease, ms(200), timeout_s=TIMEOUT_S)
        case "run again":
            await run_again(actor, lease)
        case "expiry":
            await actor.rest(LEASE_MS / 1_000 + actor.rng.uniform(-0.1, 0.3))
            await _finish(actor, lease)
        case "follow":
            await _follow(actor, lease.id, lease.task.key, lease.task.key_limit)
            await _ack(actor, lease)
        case "revoke":
            await recorder.cancel(lease.topic, lease.id, revoke_lease=True, timeout_s=TIMEOUT_S)
            await _finish(actor, lease)


async def read(actor: Actor) -> None:
    """Poll the task that was leased last, and an older one, which may have seen a failover."""
    await actor.pace(2)
    if polled := actor.load.polled:
        for task_id in (polled[-1], actor.rng.choice(polled)):
            with refused():
                await actor.recorder.get_task(actor.load.key_topic, task_id, timeout_s=TIMEOUT_S)


CREWS = (
    Crew("tenant", produce, count=1, share=0.1, has_key_limits=True),
    Crew("holder", work, count=2, drains=True, has_key_limits=True),
    Crew("reader", read, count=1, share=0.06, has_key_limits=True),
)

TENANTS = replace(
    MIXED, name="tenants", doc="as mixed, beside tasks with key limits and results", crews=CREWS
)
