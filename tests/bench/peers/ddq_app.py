"""The driver of ddq through a decorated function."""

import asyncio
import threading
import time
from datetime import UTC, datetime, timedelta

from ddq.app import App
from ddq.client import Client, RetryPolicy
from tests.bench.peers.ddq import TOPIC, drain
from tests.bench.peers.driver import Deliveries, Job, Task, current, fetch_results, produce

OPTIONS = {"expire_after": timedelta(hours=1), "retry_policy": RetryPolicy(max_attempts=7)}


async def main(job: Job) -> None:
    app, deliveries, lock = App(TOPIC, address=job.address), Deliveries(job), threading.Lock()

    # An app with both kinds of function costs most to dispatch.
    @app.task
    async def record(text: str) -> None:
        await deliveries.handle(text)

    @app.task
    def blocking(text: str) -> None:
        with lock:
            deliveries.record(text)
        if job.handler_ms:
            time.sleep(job.handler_ms / 1_000)

    if job.results:  # The App of a baseline may not have this argument.

        @app.task(keep_result=True)
        def echo(text: str) -> str:
            blocking(text)
            return text

    async def call(text: str) -> str:
        return echo.result(echo.enqueue(text).id, timeout_s=job.timeout_s)

    function = blocking if job.plain_def else record

    def with_options(task: Task):
        due = datetime.fromtimestamp(task.due_ms / 1_000, UTC)
        keyed = {"key": f"order-{task.number}", **OPTIONS} if job.keyed else {}
        return function.options(due=due, timeout_s=job.timeout_s, **keyed)

    async def one(task: Task) -> None:
        if job.callers == 1:  # A lone caller blocks, as a web request does.
            with_options(task).enqueue(task.payload.decode())
        else:
            await with_options(task).enqueue_async(task.payload.decode())

    async def many(tasks: list[Task]) -> None:
        await app.enqueue_many_async(
            with_options(task).prepare(task.payload.decode()) for task in tasks
        )

    if job.do == "work":
        async with Client(job.address) as client:
            await drain(app.worker(client, concurrency=job.concurrency), deliveries)
    elif job.do == "result":
        await fetch_results(job, call)
    else:
        await produce(job, one, many)
    app.close()


if __name__ == "__main__":
    asyncio.run(main(current()))
