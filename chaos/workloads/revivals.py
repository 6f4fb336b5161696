"""Repeats a request after its task has come back to life.

A request can reply correctly and still leave a wrong record behind, especially if the request had
nothing to do. Such a record shows only later. So each actor brings a task into one state, sends one
request, and revives the task. The request then arrives again as a duplicate, which must have no
effect, and as a new request, which must have its usual effect.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from itertools import product

from chaos.history.recorder import Recorder
from chaos.workloads.actor import Actor, Crew, ms, refused
from chaos.workloads.aimed_actions import Target, read
from chaos.workloads.ticks import LONG_TIMEOUT_S, lease_of
from ddq.client import Client, NewTask, OnConflict, TaskState

DELAY = ms(3_000)
"""Keeps a task in its state until the actor's next request."""
RETRY_S, REST_S = 3.0, 20.0
"""The pause after a round that a fault has interrupted, and after a complete round."""
DUPLICATE_TIMEOUT_S = 1.0

Request = Callable[[Recorder | Client, Target, str, float], Awaitable[object]]
"""Sends a request with this request id and timeout, and raises DdqError unless it succeeds."""


async def _cancel(
    via: Recorder | Client, task: Target, request_id: str, timeout_s: float
) -> object:
    (result,) = await via.cancel_batch(
        task.topic, [task.id], revoke_lease=True, request_id=request_id, timeout_s=timeout_s
    )
    return result.unwrap()


async def _cancel_key(
    via: Recorder | Client, task: Target, request_id: str, timeout_s: float
) -> object:
    return await via.cancel_by_key(
        task.topic, task.key or "", request_id=request_id, timeout_s=timeout_s
    )


async def _follow(
    via: Recorder | Client, task: Target, request_id: str, timeout_s: float
) -> object:
    mode = OnConflict.DEBOUNCE_OR_FOLLOW
    new = NewTask(request_id.encode(), task.id, delay=DELAY, on_conflict=mode, key=task.key)
    (result,) = await via.enqueue_batch(
        task.topic, [new], request_id=request_id, timeout_s=timeout_s
    )
    return result.unwrap()


_REQUESTS: tuple[Request, ...] = (_cancel, _cancel_key, _follow)
_STATES = (
    TaskState.SCHEDULED,
    TaskState.LEASED,
    TaskState.SUCCEEDED,
    TaskState.CANCELLED,
    TaskState.DEAD,
)
PAIRS = tuple(product(_STATES, _REQUESTS))


async def produce(actor: Actor) -> None:
    """Play the actor's pair of a state and a request."""
    await actor.rest(actor.rng.uniform(0, 2 * RETRY_S))
    if actor.load.producing:
        with refused():
            if await play_pair(actor, *PAIRS[actor.number % len(PAIRS)]):
                await actor.rest(REST_S)


async def play_pair(actor: Actor, state: TaskState, request: Request) -> bool:
    """Play one round with a new task, and return whether the task reached the state."""
    recorder, task_id, request_id = actor.recorder, actor.new_id(), actor.new_id()
    task = Target(actor, task_id, f"key-{task_id}")
    if not await _reach(task, state):
        return False
    # The store remembers a request until its timeout, so no duplicate may outlast that time.
    latest_s, is_confirmed = time.monotonic() + LONG_TIMEOUT_S - DUPLICATE_TIMEOUT_S, False
    with refused():
        await request(recorder, task, request_id, LONG_TIMEOUT_S)
        is_confirmed = True
    if state is TaskState.DEAD and request is not _follow:
        await recorder.redrive(task.topic, [task_id], timeout_s=LONG_TIMEOUT_S)
    else:
        await _follow(recorder, task, actor.new_id(), LONG_TIMEOUT_S)
    if is_confirmed and time.monotonic() < latest_s:
        # The history lacks the duplicate, so any effect is one that no client has requested.
        await request(recorder.unrecorded, task, request_id, DUPLICATE_TIMEOUT_S)
        await read(task)
    await request(recorder, task, actor.new_id(), LONG_TIMEOUT_S)
    await read(task)
    return True


async def _reach(task: Target, state: TaskState) -> bool:
    """Enqueue the task and lead it into the state. Return False if a fault delays its lease."""
    actor, recorder = task.actor, task.actor.recorder
    if state in {TaskState.SCHEDULED, TaskState.CANCELLED}:
        await _follow(recorder, task, actor.new_id(), LONG_TIMEOUT_S)
        if state is TaskState.CANCELLED:
            await _cancel(recorder, task, actor.new_id(), LONG_TIMEOUT_S)
        return True
    actor.load.awaited[task.id] = task.leased
    try:
        new = NewTask(task.id.encode(), task.id, key=task.key)
        await recorder.enqueue_task(task.topic, new, timeout_s=LONG_TIMEOUT_S)
        lease = await lease_of(task.leased)
    finally:
        actor.load.awaited.pop(task.id, None)
    if lease is None:
        return False
    if state is TaskState.LEASED:
        await recorder.extend(lease, DELAY, timeout_s=LONG_TIMEOUT_S)
    elif state is TaskState.SUCCEEDED:
        await recorder.ack(lease, timeout_s=LONG_TIMEOUT_S)
    else:
        await recorder.nack(lease, dead_letter=True, timeout_s=LONG_TIMEOUT_S)
    return True


REVIVALS = Crew("revive", produce, count=len(_STATES))
"""With three servers, each pair has its own actor."""
