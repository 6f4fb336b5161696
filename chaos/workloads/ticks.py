"""Workers that retrieve the crews' topic at fixed times, called ticks.

A waiting Retrieve leases a task as soon as it is ready. With ticks, a task stays ready for a while,
and another actor knows in advance when the lease will begin.
"""

from __future__ import annotations

import asyncio
import time

from chaos.workloads.actor import Actor, Crew, ms, refused
from ddq.client import Lease

TICK_S = 0.3
LEASE_MS = 400
"""Short enough for a lease to begin and expire between two faults."""
MAX_TASKS = 50
TIMEOUT_S = 1.0
"""Short, so that a request that hangs in one fault does not outlast the next healthy second."""
LONG_TIMEOUT_S = 4.0
LEASED_WITHIN_S = 2.0


def short_timeout_s(actor: Actor) -> float:
    """Return the short timeout until the faults are over; then only CPU waits would exceed it."""
    return LONG_TIMEOUT_S if actor.load.healed else TIMEOUT_S


def next_tick_s(after_s: float, period_s: float = TICK_S) -> float:
    """Return the first multiple of the period after a time of the wall clock."""
    return (after_s // period_s + 1) * period_s


async def sleep_until(at_s: float) -> None:
    """Sleep until a time of the wall clock, which the harness shares with the store."""
    await asyncio.sleep(max(0.0, at_s - time.time()))


async def work(actor: Actor) -> None:
    """Retrieve at the next tick, pass on the leases that an actor awaits, and ack the others."""
    load = actor.load
    await sleep_until(next_tick_s(time.time()))
    with refused():
        leases = await actor.recorder.retrieve(
            load.crew_topic,
            max_tasks=MAX_TASKS,
            lease=ms(LEASE_MS),
            wait=ms(0),
            timeout_s=short_timeout_s(actor),
        )
        others = []
        for lease in leases:
            if (awaited := load.awaited.pop(lease.id, None)) is None:
                others.append(lease)
            else:
                awaited.set_result(lease)
        if others:
            await actor.recorder.ack_batch(others, timeout_s=short_timeout_s(actor))


async def lease_of(awaited: asyncio.Future[Lease]) -> Lease | None:
    """Wait for a lease that a worker passes on; return None if a fault delays it."""
    await asyncio.wait([awaited], timeout=LEASED_WITHIN_S)
    return awaited.result() if awaited.done() else None


TICKS = Crew("tick", work, count=1, drains=True)
