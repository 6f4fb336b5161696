"""A steady flow of new tasks through each server, even while every request hangs.

A master may confirm writes for only half a second before it is replaced. To hit that window, the
actors of a server take turns, and each request times out before its actor's next turn.
"""

from __future__ import annotations

import time

from chaos.workloads.actor import Actor, Crew, ms, refused
from chaos.workloads.ticks import TIMEOUT_S, next_tick_s, sleep_until
from ddq.client import NewTask

PERIOD_S = 0.3
"""The time between two enqueues through one server until the faults are over, at any rate."""
TURNS_COUNT = 4
DELAY_MAX_MS = 12_000
"""Longer than most outages, so that tasks keep becoming due while no enqueue succeeds."""
HEALED_DELAY_MAX_MS = 1_000


async def produce(actor: Actor) -> None:
    """Enqueue one task that no other request changes, so that nothing can explain its loss."""
    turn, server = divmod(actor.number, len(actor.server_recorders))
    if actor.load.healed:
        await actor.pace()
        # The calm phase may stop a server, and expects clients to switch to another server.
        recorder, timeout_s = actor.server_recorders[server], actor.timeout_s()
    else:
        offset_s = turn * PERIOD_S
        await sleep_until(next_tick_s(time.time() - offset_s, TURNS_COUNT * PERIOD_S) + offset_s)
        recorder, timeout_s = actor.recorder, TIMEOUT_S
    delay_ms = actor.rng.randrange(HEALED_DELAY_MAX_MS if actor.load.healed else DELAY_MAX_MS)
    task_id = actor.new_id()
    task = NewTask(task_id.encode(), task_id, delay=ms(delay_ms))
    with refused():
        await recorder.enqueue_task(actor.load.crew_topic, task, timeout_s=timeout_s)


STEADY = Crew("steady", produce, count=TURNS_COUNT, share=0.15, pinned=True)
