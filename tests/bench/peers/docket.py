"""The driver of Docket. Like the other queues here, it keeps results only on request."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any

from docket import Docket, Worker

from tests.bench.peers.driver import Deliveries, Job, Task, current, fetch_results, produce


def connected(job: Job) -> Any:
    kept = timedelta(hours=1 if job.results else 0)
    return Docket(name="bench", url=f"redis://{job.address}/0", execution_ttl=kept)


def due(task: Task) -> datetime:
    return datetime.fromtimestamp(task.due_ms / 1_000, UTC)


async def enqueue(job: Job) -> None:
    async def bench(payload: str) -> None:
        """Names the task; only a worker runs it."""

    async with connected(job) as docket:

        async def one(task: Task) -> None:
            await docket.add(bench, when=due(task))(task.payload.decode())

        async def many(tasks: list[Task]) -> None:
            await docket.add_many(
                docket.call(bench, when=due(task))(task.payload.decode()) for task in tasks
            )

        async def call(text: str) -> str:
            return await (await docket.add(bench)(text)).get_result()

        await (fetch_results(job, call) if job.results else produce(job, one, many))


async def work(job: Job) -> None:
    deliveries = Deliveries(job)

    async def bench(payload: str) -> str | None:
        await deliveries.handle(payload)
        return payload if job.results else None

    poll = timedelta(milliseconds=job.poll_ms)
    polls = {"scheduling_resolution": poll, "minimum_check_interval": poll} if poll else {}
    async with connected(job) as docket:
        docket.register(bench)
        async with Worker(docket, concurrency=job.concurrency, **polls) as worker:
            running = asyncio.create_task(worker.run_forever())
            deliveries.ready()
            await deliveries.wait()
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
    deliveries.save()


if __name__ == "__main__":
    asyncio.run(work(current()) if current().do == "work" else enqueue(current()))
