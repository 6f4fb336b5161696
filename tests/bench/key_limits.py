"""Key limits: the rate of one key, the cost of its backlog, and the wait of another key's task.

    python -m tests.bench.key_limits
    python -m tests.bench.key_limits --backlog 10000 --rounds 1

One worker with ten no-op handlers runs in this process. The short and the long backlog have a store
each, and are drained in turns, so that a change in the machine's speed affects both.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from statistics import median

from ddq.client import Client, NewTask
from ddq.worker import Job, Worker
from tests.bench.driving import Cpu
from tests.bench.options import fill, started
from tests.bench.peers.ddq import TOPIC
from tests.bench.systems import Running

PROBES = 50
PROBE = b"probe"


async def add_backlog(client: Client, count: int, limit: int) -> None:
    """Enqueue tasks of one key, and wait until all are due."""
    await fill(client, count, lambda _: NewTask(b"." * 256, key="busy", key_limit=limit))
    while (await client.stats(TOPIC)).counts.scheduled:  # noqa: ASYNC110 - polls a server
        await asyncio.sleep(0.05)


@asynccontextmanager
async def working(client: Client, handle: Callable[[Job], Awaitable[None]]) -> AsyncIterator[None]:
    """Run a worker."""
    worker = Worker(client, [TOPIC], handle, concurrency=10)
    running = asyncio.create_task(worker.run())
    try:
        yield
    finally:
        worker.stop()
        await running


async def drain(running: Running, client: Client, count: int, limit: int) -> tuple[float, float]:
    """Add and run so many tasks. Return the tasks per second, and the store's µs per task."""
    await add_backlog(client, count, limit)
    times_s, done, cpu = [], asyncio.Event(), Cpu(running)

    async def handle(_: Job) -> None:
        times_s.append(time.perf_counter())
        if len(times_s) == count:
            done.set()

    async with working(client, handle):
        await done.wait()
    rate = (count - 1) / (times_s[count - 1] - times_s[0])
    return rate, cpu.per_task_us(len(times_s), 0)["cpu_store_us"]


async def waits_ms(client: Client) -> list[float]:
    """Return the times from enqueue to start of another key's tasks, while the backlog drains."""
    starts_s: asyncio.Queue[float] = asyncio.Queue()

    async def handle(job: Job) -> None:
        if job.payload == PROBE:
            starts_s.put_nowait(time.perf_counter())

    waits = []
    async with working(client, handle):
        for _ in range(PROBES):
            await asyncio.sleep(0.05)
            began_s = time.perf_counter()
            await client.enqueue(TOPIC, PROBE, key="other", key_limit=2)
            waits.append((await starts_s.get() - began_s) * 1_000)
    return waits


async def bench(options: argparse.Namespace) -> None:
    """Measure and print."""
    say, count = sys.stdout.write, options.tasks
    async with started() as short, started() as long:
        rate, _ = await drain(*short, count, 1)
        say(f"one key with a limit of 1: {rate:.0f} tasks/s\n")
        await add_backlog(long[1], options.backlog, 2)
        rounds = [
            (await drain(*short, count, 2), await drain(*long, count, 2))
            for _ in range(options.rounds)
        ]
        for at, figure in enumerate(("tasks/s", "the store's CPU per task")):
            ratio = median(of_long[at] / of_short[at] for of_short, of_long in rounds)
            say(f"{figure}, a backlog of {options.backlog:,} against {count:,}: {ratio:.2f} x\n")
        waits = await waits_ms(long[1])
        say(f"another key's task starts after {median(waits):.0f} ms, at most {max(waits):.0f}\n")


def arguments(given: Sequence[str] | None = None) -> argparse.Namespace:
    """Return the options of a command line."""
    parser = argparse.ArgumentParser(prog="key_limits", description=__doc__.partition("\n")[0])
    parser.add_argument("--backlog", type=int, default=100_000, help="tasks of the long backlog")
    parser.add_argument("--tasks", type=int, default=1_000, help="tasks of each timed drain")
    parser.add_argument("--rounds", type=int, default=3)
    return parser.parse_args(given)


if __name__ == "__main__":
    asyncio.run(bench(arguments()))
