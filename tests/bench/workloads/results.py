"""Results: the time from an enqueue to its result, and the cost of waiters to other tasks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict, replace
from functools import partial

from ddq.client import Client, NewTask
from tests.bench import driving
from tests.bench.peers.driver import Job
from tests.bench.systems import Running
from tests.bench.workloads import Figures, Setting, Workload, steady

CALLS_MAX = 50
WAITER_COUNT = 1_000
AWAITED_TOPIC = "awaited"


async def measure(setting: Setting) -> Figures:
    """Measure the median time from an enqueue to its result, on an idle queue."""
    count = min(setting.tasks, CALLS_MAX)
    async with setting.system.start(setting.folder) as running:
        calls = Job("result", running.address, count, concurrency=10, results=True)
        work = replace(calls, do="work", out=str(setting.folder / "deliveries"))
        async with driving.consuming(setting.driver, work, setting.folder) as consumer:
            figures = await driving.produce(setting.driver, calls, setting.folder)
            return figures | asdict(driving.exactness(await consumer.deliveries(), count))


@asynccontextmanager
async def waiting(running: Running) -> AsyncIterator[None]:
    """Wait for the results of tasks that no worker takes. The waiters share a client."""
    async with Client(running.address) as client:
        await client.create_topic(AWAITED_TOPIC)
        ids = [str(number) for number in range(WAITER_COUNT)]
        await client.enqueue_batch(AWAITED_TOPIC, [NewTask(id=each) for each in ids])
        # A waiter that ends early raises, and the group then fails the measurement.
        async with asyncio.TaskGroup() as group:
            waiters = [
                group.create_task(client.wait(AWAITED_TOPIC, each, timeout_s=3_600)) for each in ids
            ]
            yield
            for waiter in waiters:
                waiter.cancel()


RESULT = Workload(
    "result",
    "enqueue a no-op task and wait for its result, one caller",
    measure,
    "p50_ms",
    more_is_better=False,
    # No other driver fetches results.
    suits=lambda system: system.name in {"ddq-app-def", "celery", "docket", "docket-poll-10ms"},
)
WAITERS = Workload(
    "waiters",
    f"100 tasks per second beside {WAITER_COUNT:,} callers that wait for a result: lateness",
    partial(steady.measure, rate=100, handlers=10, beside=waiting),
    "p99_ms",
    more_is_better=False,
    suits=lambda system: system.name == "ddq",
    alone=True,
)
