"""Situations in which a connection breaks, ends or moves."""

from __future__ import annotations

import asyncio

import grpc

from chaos.history.application import End, Result, Start
from ddq.client import OnConflict, TaskState
from ddq.v1.delay_queue_service_pb2 import RetrieveRequest
from tests.conformance.names import name_server
from tests.conformance.trial import (
    LATER_MS,
    Trial,
    require,
)

OUTAGE_S = 12.0
DNS_LIMIT_S = 20.0
"""A client needs a second or two. gRPC's default is to wait 30 s between look-ups."""


async def silent_connection(t: Trial) -> None:
    """A producer and a worker replace a connection that stays open but carries nothing."""
    await t.set_up()
    producer, _ = await asyncio.gather(t.start("producer"), t.start("worker"))
    producer.send(t.enqueue("before"))
    await t.outcome(Result, "before", "ok")
    await t.succeeds("before")
    t.proxy.go_silent()
    t.patience_s = t.recovery_limit_s
    producer.send(t.enqueue("after"))
    await t.outcome(Result, "after", "ok")
    await t.reaches("after", TaskState.SUCCEEDED)


async def server_restart(t: Trial) -> None:
    """An enqueue and an ack wait for a killed server to return."""
    await t.use_own_server()
    await t.set_up()
    producer, _ = await asyncio.gather(t.start("producer"), t.start("worker"))
    await t.add("running", sleep_s=3)
    await t.line(Start, "running")
    await t.server.kill()
    producer.send(t.enqueue("during"))
    await t.outcome(End, "running", "ok")
    await t.server.start()
    await t.outcome(Result, "during", "ok")
    await t.succeeds("running")
    await t.succeeds("during")


async def long_outage(t: Trial) -> None:
    """A worker takes tasks again after an outage that outlasts any not_after."""
    await t.set_up()
    relay = await t.use_relay()
    await t.start("worker")
    await t.add("before")
    await t.succeeds("before")
    outlasted: set[int] = set()

    def age(request: RetrieveRequest) -> None:
        """Make each not_after that was sent during the outage an hour older."""
        if relay.rejected and request.HasField("not_after"):
            outlasted.add(request.not_after.ToNanoseconds())
        if request.not_after.ToNanoseconds() in outlasted:
            request.not_after.seconds -= 3_600

    relay.on_request = age
    relay.rejected = dict.fromkeys(("Retrieve", "StreamRetrieve"), grpc.StatusCode.UNAVAILABLE)
    relay.calls.clear()
    t.proxy.reset()
    await asyncio.sleep(OUTAGE_S)
    await t.until(lambda: relay.calls.keys() & relay.rejected, "the worker did not reconnect")
    relay.rejected = {}
    t.patience_s = t.recovery_limit_s
    await t.add("after")
    await t.succeeds("after")


async def lost_enqueue_reply(t: Trial) -> None:
    """A retried enqueue adds one task. A rejection after a lost reply is an unknown outcome."""
    await t.set_up()
    producer = await t.start("producer")
    producer.send(t.enqueue("first"))
    await t.outcome(Result, "first", "ok")

    async def count() -> int:
        return (await t.admin.stats(t.topic)).counts.enqueued

    async def is_stored() -> bool:
        return await count() > 1

    t.proxy.lose_reply("without an id")
    producer.send(t.enqueue("generated", '"without an id"', options={"generate_id": True}))
    await t.until(is_stored, "the enqueue did not arrive")
    t.proxy.reset()
    await t.outcome(Result, "generated", "ok")
    require(await count() == 2, "the retry of an enqueue added another task")

    t.proxy.lose_reply("replaced-task")
    producer.send(t.enqueue("replaced-task", delay_ms=LATER_MS))
    await t.reaches("replaced-task", TaskState.SCHEDULED)
    replace = OnConflict.REPLACE_IF_SCHEDULED
    await t.admin.enqueue(t.topic, b"other", task_id="replaced-task", on_conflict=replace)
    t.proxy.reset()
    await t.outcome(Result, "replaced-task", "unknown")


async def lost_lease_reply(t: Trial) -> None:
    """A worker recovers the leases of a lost reply by its request id."""
    await t.set_up()
    await t.start("worker")
    await t.add("first")
    await t.succeeds("first")
    t.proxy.lose_reply("undelivered")
    await t.add("undelivered")
    await t.until(lambda: t.proxy.is_losing, "the worker did not ask for the task")
    t.proxy.reset()
    await t.succeeds("undelivered")


async def lost_reports(t: Trial) -> None:
    """A worker retries an ack and a nack that did not reach the server."""
    await t.set_up()
    await t.start("worker")
    await t.add("good", sleep_s=3)
    await t.add("flaky", sleep_s=3, failures=1)
    await t.line(Start, "good")
    await t.line(Start, "flaky")
    t.proxy.lose_requests()
    await t.outcome(End, "good", "ok")
    await t.outcome(End, "flaky", "failed")
    await asyncio.sleep(1)
    t.proxy.reset()
    await t.succeeds("good")
    await t.succeeds("flaky", attempt=2)


async def goaway(t: Trial) -> None:
    """A producer and a worker lose no call and no task when a proxy sends GOAWAY."""
    await t.set_up()
    producer, _ = await asyncio.gather(t.start("producer"), t.start("worker"))
    await t.add("running", sleep_s=5)
    await t.line(Start, "running")
    for turn in range(4):
        task_ids = [f"task-{turn}-{number}" for number in range(5)]
        for task_id in task_ids:
            producer.send(t.enqueue(task_id))
        t.proxy.send_goaway()
        for task_id in task_ids:
            await t.outcome(Result, task_id, "ok")
        for task_id in task_ids:
            await t.succeeds(task_id)
    await t.succeeds("running")


async def changed_address(t: Trial) -> None:
    """A worker follows a new DNS address of its server within seconds."""
    t.needs("name-server")
    await t.set_up()
    old = await t.add_proxy("127.0.0.2")
    async with name_server("127.0.0.2") as names:
        t.env |= {"DDQ_ADDRESS": f"ddq.test:{old.port}", "NAME_SERVER": names.address}
        t.env |= {"DDQ_PLAIN_TOKEN": "1", "no_proxy": "ddq.test", "NO_PROXY": "ddq.test"}
        await t.start("worker")
        await t.add("before")
        await t.succeeds("before")
        new = await t.add_proxy("127.0.0.3", old.port)
        old.close()
        # DNS lags, so the worker's first look-up still returns the old address.
        await asyncio.sleep(2)
        names.answer = "127.0.0.3"
        await t.until(lambda: new.accepted, "the worker did not use the new address", DNS_LIMIT_S)
        await t.add("after")
        await t.succeeds("after")
