"""The driver of Celery, with its default pool of processes and an ack after the handler.

A Celery worker fetches delayed tasks at once and holds them until they are due. The worker here is
ready when it holds them all, as a long-running worker would, so a drain does not time that fetch.
On ddq the tasks wait in the store, so a drain includes their fetch, as does that of a ``backlog``.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, cast

import redis
from celery import Celery
from celery.signals import worker_ready

from tests.bench.peers.driver import DUPLICATES_S, Job, Task, current, fetch_results, produce, say

FUNCTION = "bench"
CALLERS_MAX = 50
"""Calls block: each concurrent caller is a thread."""
QUEUE_KEY = "celery"
NAMESPACE = "bench"
POLL_S = 0.05


def application(job: Job) -> Any:
    url = f"redis://{job.address}/0"
    app = Celery("bench", broker=url, backend=url if job.results else None)
    app.conf.update(
        task_acks_late=True,
        task_ignore_result=not job.results,
        broker_pool_limit=CALLERS_MAX,
        broker_connection_retry_on_startup=True,
        worker_enable_remote_control=False,
        worker_redirect_stdouts=False,
    )
    if job.on_ddq:
        url = f"ddq://{job.address}/{NAMESPACE}"
        app.conf.update(broker_url=url, broker_transport="ddq.celery:Transport")
    return app


async def enqueue(job: Job) -> None:
    app = application(job)
    # Celery imports and connects at its first call, which would dominate a short measurement.
    app.send_task(FUNCTION, queue="warm-up")
    threads = ThreadPoolExecutor(CALLERS_MAX)
    loop = asyncio.get_running_loop()

    def call(task: Task) -> None:
        due = datetime.fromtimestamp(task.due_ms / 1_000, UTC)
        options = {"headers": {"due_ms": task.due_ms}} if job.backlog else {"eta": due}
        app.send_task(FUNCTION, (task.payload.decode(),), **options)

    async def one(task: Task) -> None:
        if job.callers == 1:
            call(task)
        else:
            await loop.run_in_executor(threads, call, task)

    async def result(text: str) -> str:
        return app.send_task(FUNCTION, (text,)).get(timeout=job.timeout_s)

    await (fetch_results(job, result) if job.results else produce(job, one))
    threads.shutdown()


def work(job: Job) -> None:
    app, out = application(job), Path(job.out)
    # The pool's processes inherit the file, and each appends a line per delivery.
    file = os.open(out, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND, 0o644)
    started_cpu_s = 0.0

    def handle(payload: str) -> str | None:
        line = f"{int(payload[:10])} {int(payload[10:23])} {time.time_ns() / 1e6:.3f}\n"
        os.write(file, line.encode())
        if job.handler_ms:
            time.sleep(job.handler_ms / 1_000)
        return payload if job.results else None

    def ready(**_: Any) -> None:
        nonlocal started_cpu_s
        started_cpu_s = time.process_time()
        threading.Thread(target=_watch, args=(job,), daemon=True).start()

    if job.backlog:
        _wait_until_due(job)
    app.task(handle, name=FUNCTION)
    worker_ready.connect(ready, weak=False)
    flags = ["--concurrency", str(job.concurrency), "--loglevel", "ERROR"]
    with contextlib.suppress(SystemExit):
        app.worker_main(
            ["worker", *flags, "--without-gossip", "--without-mingle", "--without-heartbeat"]
        )
    times = os.times()
    say(cpu_s=time.process_time() - started_cpu_s + times.children_user + times.children_system)


def _wait_until_due(job: Job) -> None:
    with redis.Redis(job.host, job.port) as store:
        due_ms = json.loads(cast("bytes", store.lindex(QUEUE_KEY, 0)))["headers"]["due_ms"]
    say(ready=True)
    time.sleep(max(0.0, due_ms / 1_000 - time.time()))


def _watch(job: Job) -> None:
    """Report when the worker holds all tasks, and stop the worker after the expected deliveries."""
    if not (job.on_ddq or job.backlog):
        with redis.Redis(job.host, job.port) as store:
            while store.llen(QUEUE_KEY):
                time.sleep(POLL_S)
    if not job.backlog:
        say(ready=True)
    end_s, delivered = time.monotonic() + job.limit_s, 0
    with Path(job.out).open("rb") as lines:
        while delivered < job.count and time.monotonic() < end_s:
            if job.stop and Path(job.stop).exists():
                break
            time.sleep(POLL_S)
            delivered += lines.read().count(b"\n")
    time.sleep(DUPLICATES_S)
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    if current().do == "work":
        work(current())
    else:
        asyncio.run(enqueue(current()))
