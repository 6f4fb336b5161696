"""A simulation without faults in which workers wait for tasks: what is ready is delivered (G14)."""

from __future__ import annotations

import asyncio
from random import Random

from chaos.checker.bounds import Bounds
from chaos.checker.promises import g14_prompt_delivery
from chaos.checker.rules.limits import beyond_limits
from chaos.checker.view import MS, RunView
from tests.stateful.quiet import LATE_MAX_MS, quiet

WORKERS_COUNT = 3
HOLD_S = (0.0, 0.03, 0.06, 0.12)
"""How long a worker has a task of a limited topic; the last one is longer than its lease."""
WAIT_MS = 400
END_S = 2.0
BOUNDS = Bounds(clock_error_ms=1, lateness_ms=LATE_MAX_MS, recovery_ms=0, takeover_ms=0)


def late_deliveries(engine, seed, limits=(0, 0), key_limit=0, scripts=None):
    """Run a producer, and workers that wait most of the time, in an order that the seed draws.

    Args:
        limits: max_leased and max_leases_per_second of the topic.
        key_limit: if not 0, all tasks share a key with this limit.

    Returns:
        What G14 finds, and what the limits did not allow (G5); and how many Retrieves waited and
        were given a task then.
    """
    random = Random(seed)
    with quiet(engine, seed, limits=limits, scripts=scripts) as it:
        it.key_limit = key_limit
        it.start_scheduler()
        hold_s = HOLD_S if any(limits) or key_limit else (0.0,)
        for name in (f"worker{number}" for number in range(WORKERS_COUNT)):
            it.spawn(name, _work(it.client(name), random, hold_s))
        it.spawn("producer", _produce(it.client("producer"), random))
        it.loop.run(END_S)
        history = it.history()
        view = RunView(history, it.journal(), None, BOUNDS)
    anomalies = [*g14_prompt_delivery.check(view).anomalies, *beyond_limits(view)]
    granted = [op for op in history.ops if op.op == "retrieve" and op.ok and op.reply.leases]
    waited_count = sum(op.end_ns - op.begin_ns > MS for op in granted)
    return [anomaly.summary for anomaly in anomalies], waited_count


async def _produce(client, random):
    for number in range(8):
        await asyncio.sleep(random.choice((0.0, 0.0, 0.02, 0.15)))
        await client.add(f"x{number}", random.choice((0, 0, 10, 150)))


async def _work(client, random, hold_s):
    """What is handed back or has failed becomes ready again."""
    while True:
        for lease in await client.lease(wait_ms=WAIT_MS):
            await asyncio.sleep(random.choice(hold_s))
            await client.settle(lease, random.choice(("ack", "ack", "nack", "release", "snooze")))
