"""The traffic of a storm: the other workloads together, aimed requests, and steady enqueues."""

from __future__ import annotations

from chaos.workloads import (
    bursts,
    few_ids,
    lease_race,
    libraries,
    mixed,
    operators,
    reminders,
    retries,
    tenants,
)
from chaos.workloads.actor import Actor, Workload, refused
from chaos.workloads.aiming import AIMING
from chaos.workloads.batches import BATCHES
from chaos.workloads.inspection import INSPECTORS
from chaos.workloads.revivals import REVIVALS
from chaos.workloads.steady import STEADY
from chaos.workloads.ticks import TICKS
from chaos.workloads.working import stream

PRODUCERS = (*[mixed.produce, reminders.produce] * 3, few_ids.produce, bursts.produce)
WORKERS = (
    stream,
    *[reminders.work] * 3,
    bursts.work,
    retries.work,
    lease_race.work,
    libraries.work,
)
TURNS = (reminders.TURNS, tuple(dict.fromkeys(operators.TURNS)))
"""What the operator of each topic does, in turn. Only the second topic is purged."""
OPERATOR_REST_S = (3.0, 5.0)
"""Long enough that pauses and large keys leave most of the time between faults to other tasks."""


async def produce(actor: Actor) -> None:
    """Play a round of the producer that the actor's number selects."""
    await PRODUCERS[actor.number](actor)


async def work(actor: Actor) -> None:
    """Play a round of the worker that the actor's number selects."""
    await WORKERS[actor.number](actor)


async def operate(actor: Actor) -> None:
    """Play the next turn on the actor's topic, unless the drain has begun."""
    await actor.rest(actor.rng.uniform(*OPERATOR_REST_S))
    if actor.load.producing:
        with refused():
            await actor.next_of(TURNS[actor.number])(actor, actor.load.topics[actor.number])


STORM = Workload(
    "storm",
    "the other workloads together, and requests aimed at each change of a task's state",
    produce,
    work,
    producers=len(PRODUCERS),
    workers=len(WORKERS),
    topics=len(TURNS),
    operate=operate,
    dead_retention_ms=reminders.REMINDERS.dead_retention_ms,
    calm_rate_min=20.0,  # Many tasks are cancelled or expire before a worker gets them.
    crews=(AIMING, BATCHES, REVIVALS, STEADY, TICKS, INSPECTORS, *tenants.CREWS),
)
