"""A simulation without faults in which workers wait for tasks: what is ready is delivered (G14)."""

from __future__ import annotations

import asyncio
from random import Random

from chaos.checker.bounds import Bounds
from chaos.checker.promises import g14_prompt_delivery
from chaos.checker.rules.limits import beyond_limits
from chaos.checker.view import MS, RunView
from chaos.history.journal import Journal
from chaos.history.notes import RunNote, TopicSettings
from tests.stateful.clients import TOPIC, Client
from tests.stateful.quiet import QuietSimulation, quiet
from tests.stateful.simulation import START_MS

LATE_MAX_MS = 3
"""Commands take no time; the rest is rounding."""
WORKERS_COUNT = 3
LEASE_MS = 100
HOLD_S = (0.0, 0.03, 0.06, 0.12)
"""How long a worker has a task of a limited topic; the last one is longer than its lease."""
WAIT_MS = 400
END_S = 2.0
BOUNDS = Bounds(clock_error_ms=1, lateness_ms=LATE_MAX_MS, recovery_ms=0, takeover_ms=0)


def late_deliveries(
    socket: str, seed: int, limits: tuple[int, int] = (0, 0), key_limit: int = 0
) -> tuple[list[str], int]:
    """Producers, and workers that wait most of the time, in an order that the seed draws.

    Args:
        limits: max_leased and max_leases_per_second of the topic.
        key_limit: if not 0, all tasks share a key with this limit.

    Returns:
        What G14 finds, and what the limits did not allow (G5); and how many Retrieves waited and
        were given a task then.
    """
    random = Random(seed)
    with quiet(socket, seed, limits=limits) as it:
        it.simulation.key_limit = key_limit
        it.simulation.start_schedulers()
        for number in range(WORKERS_COUNT):
            it.simulation.spawn(
                _work(
                    it, f"worker{number}", random, HOLD_S if any(limits) or key_limit else (0.0,)
                ),
                f"worker{number}",
            )
        it.simulation.spawn(_produce(it, random), "producer")
        it.run_until(END_S)
        topic = TopicSettings(lease_ms=LEASE_MS, durability="QUORUM", journal=True)
        topic.max_leased, topic.max_leases_per_second = limits
        history = it.exchanges.history(RunNote(START_MS, {TOPIC: topic}, "simulation"))
        view = RunView(history, Journal(it.journal(), []), None, BOUNDS)
        anomalies = [*g14_prompt_delivery.check(view).anomalies, *beyond_limits(view)]
        waited = [
            op
            for op in history.ops
            if op.op == "retrieve" and op.ok and op.reply.leases and op.end_ns - op.begin_ns > MS
        ]
        return [anomaly.summary for anomaly in anomalies], len(waited)


async def _produce(it: QuietSimulation, random: Random) -> None:
    client = Client(it.simulation, it.exchanges, "producer")
    for number in range(8):
        await asyncio.sleep(random.choice((0.0, 0.0, 0.02, 0.15)))
        await client.enqueue(f"x{number}", random.choice((0, 0, 10, 150)))


async def _work(it: QuietSimulation, name: str, random: Random, hold_s: tuple[float, ...]) -> None:
    """What is handed back or has failed becomes ready again."""
    client = Client(it.simulation, it.exchanges, name)
    while True:
        for lease in await client.retrieve(LEASE_MS, WAIT_MS):
            await asyncio.sleep(random.choice(hold_s))
            await client.settle(lease, random.choice(("ack", "ack", "nack", "release", "snooze")))
