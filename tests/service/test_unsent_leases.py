"""However a server fails to send a lease, a task with one attempt still gets that attempt."""

from __future__ import annotations

import asyncio
import time
from datetime import timedelta

import grpc.aio
import pytest

from ddq.client import Client, RetryPolicy, TaskState
from ddq.config import Settings
from ddq.errors import StoreUnreachable, WriteOutcomeUnknown
from ddq.server.transport import dispatch
from ddq.server.transport.handler import RunningCalls
from ddq.store.pipeline.runner import ScriptRunner
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.service.test_streaming import Stream
from tests.service.test_wake_ups import A0, A1, play
from tests.support.rpc import DEADLINE_S, failure_of, seconds
from tests.support.server import serving

LEASE = seconds(0.3)


class Store:
    """Runs ``after_lease`` between the first script that leases a task and its reply."""

    def __init__(self, monkeypatch):
        self.leased = asyncio.Event()
        self.withdrawn = asyncio.Event()
        self.is_cut_off = False
        self.after_lease = asyncio.Event().wait
        run = ScriptRunner.run_checked

        async def disturbed(runner, topic, shard, name, args, call):
            if name == "withdraw" and self.is_cut_off:
                raise StoreUnreachable("cut off")
            reply = await run(runner, topic, shard, name, args, call)
            if name == "withdraw":
                self.withdrawn.set()
            if name == "retrieve" and reply.body[0][2][1:] and not self.leased.is_set():
                self.leased.set()
                await self.after_lease()
            return reply

        monkeypatch.setattr(ScriptRunner, "run_checked", disturbed)


@pytest.fixture
def store(monkeypatch):
    return Store(monkeypatch)


async def unknown_outcome():
    raise WriteOutcomeUnknown("the write was not confirmed")


async def add_task(server):
    async with Client(server.address) as client:
        await client.enqueue("jobs", task_id="a", retry_policy=RetryPolicy(max_attempts=1))


def retrieve(server, request_id="r", timeout_s=DEADLINE_S):
    request = pb.RetrieveRequest(
        topics=["jobs"], lease_duration=LEASE, wait=seconds(20), request_id=request_id
    )
    return server.queue.Retrieve(request, timeout=timeout_s)


async def assert_gets_its_attempt(server):
    async with Client(server.address) as client:
        (lease,) = await client.retrieve("jobs", wait=timedelta(seconds=20), timeout_s=30)
    assert (lease.id, lease.attempt) == ("a", 1)


async def until_dead(server):
    async with Client(server.address) as client, asyncio.timeout(DEADLINE_S):
        while (await client.get_task("jobs", "a")).state is not TaskState.DEAD:  # noqa: ASYNC110
            await asyncio.sleep(0.02)


@pytest.mark.parametrize("request_id", ["r", ""])
async def test_an_unknown_outcome(server, store, request_id):
    store.after_lease = unknown_outcome
    await add_task(server)
    assert (await failure_of(retrieve(server, request_id))).reason == "WRITE_OUTCOME_UNKNOWN"
    await assert_gets_its_attempt(server)


async def test_an_outage_that_outlasts_the_lease(server, store):
    store.after_lease, store.is_cut_off = unknown_outcome, True
    await add_task(server)
    await failure_of(retrieve(server))
    await until_dead(server)
    store.is_cut_off = False
    await assert_gets_its_attempt(server)


async def test_a_confirmation_that_comes_after_the_lease(server, store):
    store.after_lease = store.withdrawn.wait
    await add_task(server)
    stream = Stream(server)
    await stream.subscribe(tasks=1, lease_duration=LEASE)
    assert (await stream.failure()).reason == "WRITE_OUTCOME_UNKNOWN"
    await assert_gets_its_attempt(server)


async def test_a_cancelled_call(server, store, monkeypatch):
    monkeypatch.setattr("ddq.server.delivery.offers.LAPSE_MIN_S", 600)
    await add_task(server)
    call = retrieve(server)
    await store.leased.wait()
    call.cancel()
    await assert_gets_its_attempt(server)


async def test_a_server_that_is_frozen_beyond_the_deadline(server, store, monkeypatch):
    monkeypatch.setattr("ddq.server.delivery.offers.LAPSE_MIN_S", 600)

    async def freeze():
        time.sleep(1.6)  # noqa: ASYNC251

    store.after_lease = freeze
    await add_task(server)
    while not store.leased.is_set():
        with pytest.raises(grpc.aio.AioRpcError):
            await retrieve(server, timeout_s=1.5)
    await assert_gets_its_attempt(server)


async def test_a_stream_that_is_closed_before_the_write(server, monkeypatch):
    async def closed(_, __):
        raise grpc.aio.InternalError("the call has ended")

    monkeypatch.setattr(dispatch._TimedWrites, "write", closed)
    await add_task(server)
    stream = Stream(server)
    await stream.subscribe(tasks=1, lease_duration=LEASE)
    with pytest.raises(grpc.aio.AioRpcError):
        await stream.read()
    await assert_gets_its_attempt(server)


async def test_a_reply_that_is_held_back_until_its_call_is_cancelled(server, store, monkeypatch):
    held = asyncio.Event()

    async def hold(calls, _):
        calls.are_held = False
        held.set()
        await asyncio.Event().wait()

    async def begin_to_hold():
        patch.setattr(RunningCalls, "are_held", property(lambda _: True, lambda *_: None), False)

    await add_task(server)
    with monkeypatch.context() as patch:
        patch.setattr(RunningCalls, "may_reply", hold)
        store.after_lease = begin_to_hold
        call = retrieve(server)
        await held.wait()
    call.cancel()
    await assert_gets_its_attempt(server)


async def test_a_shutdown(store_server, store, monkeypatch):
    monkeypatch.setattr("ddq.server.delivery.offers.LAPSE_MIN_S", 600)
    async with serving(store_server, Settings(drain_ms=1)) as first:
        await add_task(first)
        call = retrieve(first)
        await store.leased.wait()
        first.stop.set()
        with pytest.raises(grpc.aio.AioRpcError):
            await call
    async with serving(store_server) as second:
        await assert_gets_its_attempt(second)


async def test_a_lease_that_the_retry_delivers_counts(server, store):
    store.after_lease = unknown_outcome
    await add_task(server)
    async with Client(server.address) as client:
        (lease,) = await client.retrieve(
            "jobs", lease=timedelta(seconds=1.5), wait=timedelta(seconds=5)
        )
    await store.withdrawn.wait()
    await until_dead(server)
    assert lease.attempt == 1


def test_of_several_shards_only_the_one_whose_reply_is_missing_is_withdrawn():
    async def scenario(shards):
        shards.make_ready(A0, "sent")
        shards.make_ready(A1, "lost")
        shards.shards[A1].lost_answers_count = 1
        ids, _ = await shards.take("a", count=2)
        await asyncio.sleep(60)
        assert (ids, shards.withdrawn) == (["sent"], [A1])

    play(scenario, a=2)


def test_leases_that_lapse_while_another_shard_is_slow_are_not_sent():
    async def scenario(shards):
        shards.nodes[A1] = shards.nodes[A0]
        shards.make_ready(A0, "lapses")
        shards.shards[A1].slow_until_s = asyncio.get_running_loop().time() + 3
        with pytest.raises(WriteOutcomeUnknown):
            await shards.take("a", count=2, lease_s=2)
        assert A0 in shards.withdrawn

    play(scenario, a=2)


def test_a_slow_store_is_asked_for_no_more_shards_than_the_first_lease_outlasts():
    async def scenario(shards):
        for shard in shards.shards:
            shards.make_ready(shard, "x")
        shards.late_s = 0.4
        ids, _ = await shards.take("a", count=8, lease_s=2)
        assert (len(ids), shards.withdrawn) == (3, [])

    play(scenario, a=8)
