"""Sends each kind of call through each server in the calm seconds of a storm's round.

Other clients retry, and move to another server, which hides a server that fails only some calls. An
inspector does neither. chaos/checker/rules/partial_outages.py judges its calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

from chaos.history.callers import INSPECTOR
from chaos.workloads.actor import Actor, Crew, ms, refused
from chaos.workloads.ticks import LONG_TIMEOUT_S
from ddq.client import NewTask, TaskState

PAUSE_S = 0.04
IDLE_S = 0.1
TIMEOUT_S = 2.0
"""A call that gets no reply for this long is a stall; see chaos/checker/rules/recoveries.py."""
LEASE_MS = DELAY_MS = 4_000
WAIT_MS = 200
LEFTOVERS_MAX_COUNT = 20
_T = TypeVar("_T")


async def inspect(actor: Actor) -> None:
    """Make each call once if a round is calm. In the drain, finish the remaining tasks."""
    load = actor.load
    if load.is_calm():
        # A call is judged only if it begins early enough, so no kind may always come last.
        for part in actor.rng.sample((_produce, _work), 2):
            await part(actor)
        return
    await asyncio.sleep(IDLE_S)
    if load.draining:
        # Unlike the inspector's own client, this one gets past a server that stays down.
        recorder = actor.server_recorders[actor.number]
        with refused():
            if leases := await recorder.retrieve(
                load.inspected_topic,
                max_tasks=LEFTOVERS_MAX_COUNT,
                lease=ms(LEASE_MS),
                wait=ms(WAIT_MS),
                timeout_s=LONG_TIMEOUT_S,
            ):
                await recorder.ack_batch(leases, timeout_s=LONG_TIMEOUT_S)


async def _call(actor: Actor, call: Callable[..., Awaitable[_T]], *arguments: object) -> _T | None:
    """Return the reply to a call; None if the call failed, or the calm seconds are over."""
    if actor.load.is_calm():
        await asyncio.sleep(PAUSE_S)
        with refused():
            return await call(*arguments, timeout_s=TIMEOUT_S)
    return None


async def _enqueue(actor: Actor, delay_ms: int) -> str:
    task_id = actor.new_id()
    task = NewTask(task_id.encode(), task_id, delay=ms(delay_ms), key=task_id)
    reply = await _call(actor, actor.recorder.enqueue_task, actor.load.inspected_topic, task)
    return task_id if reply else ""


async def _produce(actor: Actor) -> None:
    recorder, topic = actor.recorder, actor.load.inspected_topic
    if task_id := await _enqueue(actor, DELAY_MS):
        moved = partial(recorder.reschedule, delay=ms(DELAY_MS))
        for call in (recorder.get_task, moved, recorder.cancel, recorder.cancel_by_key):
            await _call(actor, call, topic, task_id)
    await _call(actor, recorder.list_tasks, topic, TaskState.LEASED)
    await _call(actor, recorder.stats, topic)


async def _work(actor: Actor) -> None:
    """Lease a task for each way to end a lease. All but the ack make the task ready again."""
    recorder = actor.recorder
    retrieve = partial(recorder.retrieve, max_tasks=1, lease=ms(LEASE_MS), wait=ms(WAIT_MS))
    endings: tuple[list[Callable[..., Awaitable[object]]], ...] = (
        [recorder.release],
        [partial(recorder.snooze, delay=ms(1))],
        [partial(recorder.nack, delay=ms(0))],
        [partial(recorder.extend, duration=ms(LEASE_MS)), recorder.ack],
    )
    await _enqueue(actor, 0)
    for calls in endings:
        for lease in await _call(actor, retrieve, actor.load.inspected_topic) or ():
            for call in calls:
                await _call(actor, call, lease)


INSPECTORS = Crew(INSPECTOR, inspect, count=1, drains=True, inspects=True)
