"""The driver of Celery, on Redis or with the argument `ddq` on ddq.

docs/COMPARISON.md gives the sources of its settings.
"""

from __future__ import annotations

import json
import os
import select
import signal
import sys
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import celery
from celery.signals import worker_ready
from redis import RedisError, Sentinel

SENTINELS = os.environ["SENTINELS"].split(",")
MASTER_NAME = os.environ["MASTER_NAME"]
TIMEOUTS = {"socket_timeout": 5, "socket_connect_timeout": 5}
OUTPUT = os.dup(1)

ON_DDQ = sys.argv[1:2] == ["ddq"]
REVOKE_MARGIN_S = 0.005
"""The checker allows a task to start this early."""

app = celery.Celery("application", broker=";".join(f"sentinel://{each}" for each in SENTINELS))
app.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    broker_connection_max_retries=None,
    broker_transport_options={
        "master_name": MASTER_NAME,
        **TIMEOUTS,
        # With the defaults, a run would have to wait more than an hour for a redelivery.
        "visibility_timeout": 30,
        "unacked_restore_throttle": 1,
        "unacked_mutex_expire": 10,
    },
)
if ON_DDQ:
    app.conf.update(
        broker_url=f"ddq://{os.environ['DDQ_ADDRESS']}/application",
        broker_transport="ddq.celery:Transport",
        # As long as the visibility timeout on Redis.
        broker_transport_options={"lease_s": 30},
    )
due_times_s: dict[str, float] = {}
"""The earliest due time of each confirmed task."""


def emit(kind: str, **fields: object) -> None:
    """Write one line, from any thread or process."""
    line = json.dumps({"type": kind, "at_ms": time.time() * 1_000, **fields})
    os.write(OUTPUT, f"{line}\n".encode())


def ready(**_: object) -> None:
    """Declare no cancellation on Redis, where only the running workers learn of a `revoke`."""
    # Recovery: 51 s to notice a dead connection, and a sweep every 10 s.
    emit("ready", version=celery.__version__, cancel=ON_DDQ, recovery_ms=65_000)


def handle(task: Any, payload: str) -> None:
    """Run one attempt."""
    emit("start", id=task.request.id, crc=zlib.crc32(payload.encode()))
    orders = json.loads(payload)
    time.sleep(orders["sleep_ms"] / 1_000)
    fails = task.request.retries < orders["failures"]
    emit("end", id=task.request.id, outcome="failed" if fails else "ok")
    if fails:
        try:
            task.retry(countdown=1)
        except celery.exceptions.Reject as error:
            # The retry could not be published. By default Celery would discard the task.
            raise celery.exceptions.Reject(str(error), requeue=True) from error


def enqueue(request: dict[str, Any]) -> None:
    """Publish a task with an ETA."""
    task_id, delay_s = request["id"], request["delay_ms"] / 1_000
    due_s = time.time() + delay_s
    try:
        app.send_task("handle", [request["payload"]], task_id=task_id, countdown=delay_s)
    except (celery.exceptions.OperationalError, RedisError) as error:
        emit("result", op="enqueue", id=task_id, outcome="unknown", error=repr(error))
    else:
        due_times_s[task_id] = due_s
        emit("result", op="enqueue", id=task_id, outcome="ok")


def cancel(request: dict[str, Any]) -> None:
    """Revoke a task. That has no reply, so it counts as confirmed only before the due time."""
    task_id, due_s = request["id"], due_times_s.get(request["id"], 0.0)
    try:
        app.control.revoke(task_id)
    except celery.exceptions.OperationalError as error:
        emit("result", op="cancel", id=task_id, outcome="unknown", error=repr(error))
    else:
        is_in_time = time.time() < due_s - REVOKE_MARGIN_S
        emit("result", op="cancel", id=task_id, outcome="ok" if is_in_time else "unknown")


def inspect_ddq() -> None:
    """List the queue's topic. The key of a message is its task's id."""
    from ddq.client import SyncClient, TaskState  # noqa: PLC0415 - absent beside Celery on Redis
    from ddq.errors import DdqError  # noqa: PLC0415

    # A task moves on to later states, and returns to the first for a retry.
    states = (TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED, TaskState.SCHEDULED)
    try:
        with SyncClient(os.environ["DDQ_ADDRESS"]) as client:
            found = {
                t.key for state in states for t in client.list_tasks("application.celery", state)
            }
    except DdqError as error:
        emit("inventory", error=repr(error))
    else:
        emit("inventory", pending=[*filter(None, found)])


def inspect() -> None:
    """List the queue and the unacknowledged messages, by their documented keys."""
    addresses = [(host, int(port)) for host, port in (each.split(":") for each in SENTINELS)]
    sentinel: Any = Sentinel(addresses, socket_timeout=5)
    try:
        with sentinel.master_for(MASTER_NAME) as master:
            waiting, held = master.pipeline().lrange("celery", 0, -1).hvals("unacked").execute()
    except RedisError as error:
        emit("inventory", error=repr(error))
    else:
        messages = [*map(json.loads, waiting), *(json.loads(each)[0] for each in held)]
        emit("inventory", pending=[message["headers"]["id"] for message in messages])


def produce() -> None:
    """Answer requests until stdin closes."""
    with app.producer_or_acquire() as producer:
        producer.connection.ensure_connection()
    ready()
    with ThreadPoolExecutor(10) as threads:
        for request in map(json.loads, sys.stdin):
            if request["type"] == "inspect":
                (inspect_ddq if ON_DDQ else inspect)()
            else:
                send = cancel if request["type"] == "cancel" else enqueue
                threads.submit(send, request).add_done_callback(lambda done: done.result())


def work() -> None:
    """Run a worker until stdin closes. Restart it if it exits, as a service manager would."""
    app.task(handle, name="handle", bind=True)
    worker_ready.connect(ready)
    while child := os.fork():
        while not os.waitpid(child, os.WNOHANG)[0]:
            if select.select([sys.stdin], [], [], 1)[0]:
                os.kill(child, signal.SIGKILL)
                return
        emit("count", name="worker exits")
    app.worker_main(["worker", "--concurrency=4", f"--hostname={os.getpid()}@localhost"])


if __name__ == "__main__":
    os.dup2(2, 1)  # Celery prints its banner to stdout.
    {"producer": produce, "worker": work}[sys.argv[-1]]()
