"""The writes that a stranded leader gets: an enqueue, a cancel and an ack through each server."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from chaos.workloads.actor import Actor, ms, refused
from chaos.workloads.ticks import TIMEOUT_S
from ddq.client import NewTask

LEASE_MS = DELAY_MS = 8_000
"""Longer than the writes can wait."""
TIMEOUTS_S = (2.5, 3.5)
"""A write outlasts one WAIT of its server. Some writes are still retried when the term changes."""

Write = Callable[[], Awaitable[object]]


def _new_task(actor: Actor, delay_ms: int) -> NewTask:
    task_id = actor.new_id()
    return NewTask(task_id.encode(), task_id, delay=ms(delay_ms))


async def _enqueue(actor: Actor, topic: str, timeout_s: float) -> Write | None:
    task = _new_task(actor, DELAY_MS)
    return lambda: actor.recorder.enqueue_task(topic, task, timeout_s=timeout_s)


async def _cancel(actor: Actor, topic: str, timeout_s: float) -> Write | None:
    task = await actor.recorder.enqueue_task(topic, _new_task(actor, DELAY_MS), timeout_s=TIMEOUT_S)
    return lambda: actor.recorder.cancel(topic, task.id, timeout_s=timeout_s)


async def _ack(actor: Actor, topic: str, timeout_s: float) -> Write | None:
    recorder = actor.recorder
    await recorder.enqueue_task(topic, _new_task(actor, 0), timeout_s=TIMEOUT_S)
    leases = await recorder.retrieve(
        topic, max_tasks=1, lease=ms(LEASE_MS), wait=ms(500), timeout_s=TIMEOUT_S
    )
    return (lambda: recorder.ack(leases[0], timeout_s=timeout_s)) if leases else None


KINDS = (_enqueue, _cancel, _ack)


class StakeHolders:
    """Implements ``Stakes`` of chaos/faults/model.py.

    Args:
        actors: for each of ``KINDS`` in turn, an actor for each server.
    """

    def __init__(self, topic: str, actors: Sequence[Actor]) -> None:
        self.topic = topic
        self._actors = actors

    async def prepare(self) -> list[Write]:
        """Enqueue the tasks to cancel, lease the tasks to ack, and return the writes."""
        return [each for each in await asyncio.gather(*map(self._prepare, self._actors)) if each]

    async def _prepare(self, actor: Actor) -> Write | None:
        kind, write = KINDS[actor.number // len(actor.server_recorders)], None
        with refused():
            write = await kind(actor, self.topic, actor.rng.choice(TIMEOUTS_S))

        async def send() -> None:
            assert write is not None
            with refused():
                await write()

        return send if write else None
