"""Sends batches whose tasks are in different states, in random order.

One script handles a shard's items in a loop. A value that leaks from one item to the next does no
harm while all items are alike, as they are in a worker's usual batch. The history keeps each item
as an operation of its own, so the checkers need no rule for batches.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from chaos.workloads.actor import Actor, Crew, ms, refused
from chaos.workloads.ticks import LEASED_WITHIN_S, LONG_TIMEOUT_S
from ddq.client import LeaseRef, NewTask, OnConflict, RetryPolicy

HOLD = ms(3_000)
"""Keeps a task in its state until the batches are sent."""
REST_S, HEALED_REST_S = (1.0, 5.0), (10.0, 20.0)
OMITTED_COUNT = 3
"""A batch omits this many items, so that the next batch can still meet a valid lease."""
TOKEN_BYTES = 16

_EXPIRING = {
    "dead": RetryPolicy(1),
    "expired": RetryPolicy(3, HOLD, HOLD),
    "leased-again": RetryPolicy(3, ms(10), ms(10)),
}
_EXTENDED = ("held", "held-too", "followed", "acked", "cancelled", "nacked", "released")
"""With ``_EXPIRING``, the roles of the tasks that are leased. A task's id ends with its role."""

Batch = Callable[[Actor, Sequence[LeaseRef]], Awaitable[object]]


async def _ack(actor: Actor, items: Sequence[LeaseRef]) -> object:
    return await actor.recorder.ack_batch(items, timeout_s=LONG_TIMEOUT_S)


async def _nack(actor: Actor, items: Sequence[LeaseRef]) -> object:
    delay, dead = actor.rng.choice(((None, False), (HOLD, False), (None, True)))
    if delay != HOLD:
        # A second nack with one token is a retry, so the checkers expect the same arguments.
        items = [item for item in items if not item.id.endswith("-nacked")]
    return await actor.recorder.nack_batch(
        items, delay=delay, dead_letter=dead, timeout_s=LONG_TIMEOUT_S
    )


async def _release(actor: Actor, items: Sequence[LeaseRef]) -> object:
    return await actor.recorder.release_batch(items, timeout_s=LONG_TIMEOUT_S)


async def _snooze(actor: Actor, items: Sequence[LeaseRef]) -> object:
    return await actor.recorder.snooze_batch(items, ms(300), timeout_s=LONG_TIMEOUT_S)


async def _extend(actor: Actor, items: Sequence[LeaseRef]) -> object:
    return await actor.recorder.extend_batch(items, HOLD, timeout_s=LONG_TIMEOUT_S)


async def _cancel(actor: Actor, items: Sequence[LeaseRef]) -> object:
    revoke = actor.rng.random() < 0.5
    return await actor.recorder.cancel_batch(
        actor.load.crew_topic, _ids(items), revoke_lease=revoke, timeout_s=LONG_TIMEOUT_S
    )


async def _enqueue(actor: Actor, items: Sequence[LeaseRef]) -> object:
    modes = actor.rng.choices([*OnConflict, OnConflict.FAIL], k=len(items))
    tasks = [_task(actor, *each) for each in zip(_ids(items), modes, strict=False)]
    return await actor.recorder.enqueue_batch(
        actor.load.crew_topic, tasks, timeout_s=LONG_TIMEOUT_S
    )


async def _redrive(actor: Actor, items: Sequence[LeaseRef]) -> object:
    return await actor.recorder.redrive(
        actor.load.crew_topic, _ids(items), timeout_s=LONG_TIMEOUT_S
    )


async def _delete_dead(actor: Actor, items: Sequence[LeaseRef]) -> object:
    return await actor.recorder.delete_dead_tasks(
        actor.load.crew_topic, _ids(items), timeout_s=LONG_TIMEOUT_S
    )


def _ids(items: Sequence[LeaseRef]) -> list[str]:
    """Return each id once, since a server rejects a batch that names a task twice."""
    return list(dict.fromkeys(item.id for item in items))


def _task(actor: Actor, task_id: str, mode: OnConflict) -> NewTask:
    return NewTask(
        actor.new_id().encode(),
        task_id,
        delay=ms(actor.rng.randrange(1_000)),
        on_conflict=mode,
        debounce_limit=HOLD if mode is OnConflict.DEBOUNCE else None,
    )


ROUNDS: tuple[tuple[Batch, ...], ...] = (
    (_extend, _ack, _enqueue),
    (_redrive, _nack, _ack),
    (_enqueue, _release, _ack),
    (_ack, _cancel),
    (_delete_dead, _snooze, _ack),
    (_extend, _cancel, _ack),
)
"""The batches that one set of tasks gets. Each kind comes once before the leases have ended."""


async def produce(actor: Actor) -> None:
    """Rest, and play the actor's next round."""
    await actor.rest(actor.rng.uniform(*(HEALED_REST_S if actor.load.healed else REST_S)))
    if actor.load.producing:
        with refused():
            await play_round(actor, actor.next_of(ROUNDS))


async def play_round(actor: Actor, batches: Sequence[Batch]) -> None:
    """Send the batches for a new set of tasks, unless a fault delays their leases."""
    if not (items := await _prepare(actor)):
        return
    for batch in batches:
        if actor.load.producing:
            with refused():
                await batch(actor, actor.rng.sample(items, len(items) - OMITTED_COUNT))


async def _prepare(actor: Actor) -> list[LeaseRef]:
    """Lead a new task into each role, and return the items for a batch."""
    topic, prefix, rng = actor.load.crew_topic, actor.new_id(), actor.rng
    ids = {role: f"{prefix}-{role}" for role in (*_EXTENDED, *_EXPIRING)}
    scheduled, unknown = f"{prefix}-scheduled", f"{prefix}-unknown"
    # A task without a key takes the fast path of the store's scripts.
    keys = (None, None, None, prefix)
    tasks = [
        NewTask(each.encode(), each, retry_policy=_EXPIRING.get(role), key=rng.choice(keys))
        for role, each in ids.items()
    ]
    tasks.append(NewTask(scheduled.encode(), scheduled, delay=HOLD))
    enqueuing = actor.recorder.enqueue_batch(topic, tasks, timeout_s=LONG_TIMEOUT_S)
    if not (leases := await _leases_after(enqueuing, actor, [*ids.values()])):
        return []
    by_role = dict(zip(ids, leases, strict=True))
    extending = _extend(actor, [by_role[role] for role in _EXTENDED])
    if again := await _leases_after(extending, actor, [ids["leased-again"]]):
        await _extend(actor, again)
    await _assign_roles(actor, by_role)
    never_leased = [
        LeaseRef(topic, each, rng.randbytes(TOKEN_BYTES)) for each in (scheduled, unknown)
    ]
    # The client sends a second item of one task in a request of its own.
    return [*leases, *again, *never_leased, by_role["held"]]


async def _leases_after(
    request: Awaitable[object], actor: Actor, ids: Sequence[str]
) -> list[LeaseRef]:
    """Send the request, and return the next lease of each task, or none if any lease is late."""
    awaited = actor.load.awaited
    futures = [awaited.setdefault(each, asyncio.Future()) for each in ids]
    try:
        await request
        _, late = await asyncio.wait(futures, timeout=LEASED_WITHIN_S)
    finally:
        for each in ids:
            awaited.pop(each, None)
    return [] if late else [future.result() for future in futures]


async def _assign_roles(actor: Actor, by_role: dict[str, LeaseRef]) -> None:
    recorder, topic = actor.recorder, actor.load.crew_topic
    successor = _task(actor, by_role["followed"].id, OnConflict.DEBOUNCE_OR_FOLLOW)
    requests: tuple[Callable[..., Awaitable[object]], ...] = (
        partial(recorder.enqueue_task, topic, successor),
        partial(recorder.ack, by_role["acked"]),
        partial(recorder.cancel, topic, by_role["cancelled"].id, revoke_lease=True),
        partial(recorder.nack, by_role["nacked"], delay=HOLD),
        partial(recorder.release, by_role["released"]),  # Last: ready only until the next tick.
    )
    for request in requests:
        if actor.load.producing:
            with refused():
                await request(timeout_s=LONG_TIMEOUT_S)


BATCHES = Crew("batch", produce, count=1)
