"""The driver of ddq's Python client for the conformance suite."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
import time
import zlib
from datetime import timedelta
from typing import Any

from chaos.application.driver.lines import emit, requests
from ddq.client import Access, Client, Enqueued, NewTask, OnConflict
from ddq.errors import DdqError, OutcomeUnknown, TaskLeased
from ddq.worker import DeadLetter, Job, Retry, Snooze, Worker

TOPIC = os.environ.get("TOPIC", "application")
FEATURES = [
    "block", "close", "conflicts", "crash", "delay", "errors", "exit", "hang", "headers",
    "key-limit", "lease", "name-server", "past-delay", "report", "results", "second-signal", "tls",
]  # fmt: skip
HOUR_MS = 3_600_000


class RequestError(Exception):
    """Has a field with a credential, as the errors of HTTP libraries do."""

    def __init__(self, message: str, secret: str) -> None:
        super().__init__(message)
        self.headers = {"Authorization": secret}


def begin(job: Job) -> dict[str, Any]:
    emit("start", id=job.id, crc=zlib.crc32(job.payload))
    orders = json.loads(job.payload)
    if "result" in orders and job.attempt == 1:
        job.set_result(orders["result"].encode() * orders.get("repeat", 1))
    return orders


def finish(job: Job, orders: dict[str, Any]) -> None:
    if orders.get("mode") == "crash":
        os._exit(70)
    fails = job.attempt <= orders["failures"] or "error" in orders
    emit("end", id=job.id, outcome="failed" if fails else "ok")
    delay = timedelta(milliseconds=orders.get("delay_ms", HOUR_MS))
    match orders.get("error"):
        case "retry":
            raise Retry("later", delay=delay)
        case "snooze":
            raise Snooze(delay)
        case "dead":
            raise DeadLetter("hopeless")
        case "header":
            raise RuntimeError(job.headers[orders["header"]])
        case "panic":
            raise SystemExit
        case "fields":
            cause = RequestError("the peer hung up", orders["secret"])
            raise RequestError("the request failed", orders["secret"]) from cause
    if fails:
        raise RuntimeError("this attempt fails on purpose")


async def handle(job: Job) -> None:
    orders = begin(job)
    if orders.get("mode") == "block":
        time.sleep(orders["sleep_ms"] / 1_000)  # noqa: ASYNC251 - blocks on purpose
    else:
        end_s = time.monotonic() + orders["sleep_ms"] / 1_000
        while (left_s := end_s - time.monotonic()) > 0:
            try:
                await asyncio.sleep(left_s)
            except asyncio.CancelledError:
                if orders.get("mode") != "hang":
                    # The library must not take this return for a success.
                    emit("end", id=job.id, outcome="stopped")
                    return
    finish(job, orders)


def handle_sync(job: Job) -> None:
    orders = begin(job)
    time.sleep(orders["sleep_ms"] / 1_000)
    finish(job, orders)


async def work(client: Client) -> None:
    worker = Worker(
        client,
        TOPIC,
        handle_sync if os.environ.get("HANDLER") == "sync" else handle,
        concurrency=int(os.environ.get("SLOTS") or 10),
        lease=timedelta(milliseconds=int(os.environ.get("LEASE_MS") or 0)) or None,
        grace=timedelta(milliseconds=int(os.environ.get("GRACE_MS") or 5_000)),
    )
    running = asyncio.create_task(worker.run())

    async def watch_stdin() -> None:
        emit("ready")
        if await anext(requests(), None):
            # The worker has a connection of its own. Cancelling run() closes that one.
            await client.close()
            running.cancel()
        worker.stop()

    # The task starts after run() has installed its signal handlers.
    watching = asyncio.create_task(watch_stdin())
    with contextlib.suppress(asyncio.CancelledError):
        await running
    watching.cancel()


async def enqueue(client: Client, request: dict[str, Any], options: dict[str, Any]) -> Enqueued:
    task_id = None if options.get("generate_id") else request["id"]
    fields = {
        "payload": request["payload"].encode(),
        "delay": timedelta(milliseconds=request["delay_ms"]),
        "headers": options.get("headers") or {},
        "key": request.get("key"),
        "key_limit": options.get("key_limit"),
        "on_conflict": OnConflict[request.get("on_conflict") or "FAIL"],
    }
    if options.get("call") == "batch":
        (result,) = await client.enqueue_batch(TOPIC, [NewTask(id=task_id, **fields)])
        return result.unwrap()
    return await client.enqueue(TOPIC, task_id=task_id, **fields)


async def answer(client: Client, request: dict[str, Any]) -> None:
    line = {"op": request["type"], "id": request["id"]}
    options = request.get("options", {})
    try:
        if request["type"] == "cancel":
            await client.cancel(TOPIC, request["id"])
        elif request["type"] == "call":
            data = await client.wait(TOPIC, request["id"], timeout_s=options["timeout_ms"] / 1_000)
            if data != options["expected"].encode():
                emit("result", **line, outcome="failed", error=f"the result is {data!r}")
                return
        else:
            enqueued = await enqueue(client, request, options)
            if "call" in options:
                line["created"] = enqueued.created
    except DdqError as error:
        # The cancel of a running task has an effect: no further attempt starts.
        is_last_run = request["type"] == "cancel" and isinstance(error, TaskLeased)
        outcome = "unknown" if is_last_run or isinstance(error, OutcomeUnknown) else "failed"
        reason = error.metadata.get("last_reason", error.reason)
        emit("result", **line, outcome=outcome, error=f"{reason}: {error}")
    except ValueError as error:
        emit("result", **line, outcome="failed", error=str(error))
    else:
        emit("result", **line, outcome="ok")


async def main(role: str) -> None:
    address, access = os.environ["DDQ_ADDRESS"], Access.from_environment()
    if name_server := os.environ.get("NAME_SERVER"):
        address = f"dns://{name_server}/{address}"
    async with Client(address, access=access, timeout_s=120) as client:
        if role == "worker":
            await work(client)
            return
        emit("ready", features=FEATURES)
        async with asyncio.TaskGroup() as group:
            async for request in requests():
                group.create_task(answer(client, request))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[-1]))
