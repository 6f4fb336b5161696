"""A server reports its connection limit, and optional calls leave connections for the others."""

import asyncio
import contextlib
import logging
import random
import socket
import sys

import grpc.aio
import pytest

from ddq.client import Access, Client
from ddq.client.rpc.status import not_connected, transport_failure
from ddq.config import Settings
from ddq.errors import NotConnected
from ddq.server.overload.connections import Connections
from ddq.server.transport.listener import ConnectionCounter
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1.delay_queue_service_pb2_grpc import DelayQueueServiceStub
from tests.access.test_tls import server_settings
from tests.service.test_connections import OWN_CONNECTION, raw
from tests.service.test_metrics import scrape
from tests.service.test_result_waits import holding
from tests.support.certificates import authority
from tests.support.server import serving

__all__ = ["holding"]

FULL = "ddq_connection_limit_seconds_total"
SETTING = "--connections-max-count"
WAIT = pb.GetTaskRequest(topic="jobs", id="a", wait={"seconds": 3_600})
linux = pytest.mark.skipif(sys.platform != "linux", reason="connections are counted in /proc")


@pytest.fixture
async def stack():
    async with contextlib.AsyncExitStack() as stack:
        yield stack


async def start(stack, store_server, limit, **more):
    settings = Settings(drain_ms=1, connections_max_count=limit, metrics_insecure=True, **more)
    return await stack.enter_async_context(serving(store_server, settings, metrics="127.0.0.1:0"))


async def own_connection(stack, server):
    """Return a stub that stands for one call through nginx."""
    channel = grpc.aio.insecure_channel(server.address, OWN_CONNECTION)
    return DelayQueueServiceStub(await stack.enter_async_context(channel))


async def metrics_when(server, condition):
    async with asyncio.timeout(30):
        while True:
            if condition(metrics := await scrape(server.metrics)):
                return metrics
            await asyncio.sleep(0.02)


async def counted(server, count):
    """Wait until the server has counted its connections, and return its metrics."""
    return await metrics_when(server, lambda metrics: metrics["ddq_connections"] == count)


async def occupy(stack, server, count):
    """Open idle connections."""
    for _ in range(count):
        stub = await own_connection(stack, server)
        await stub.ListTasks(pb.ListTasksRequest(topic="none"), timeout=30).code()


async def is_held(call, holding):
    """Return whether the server holds a GetTask, or responds at once."""
    begun, ended = asyncio.ensure_future(holding.get()), asyncio.ensure_future(call.code())
    await asyncio.wait([begun, ended], timeout=30, return_when=asyncio.FIRST_COMPLETED)
    if begun.done():
        return True
    begun.cancel()
    assert ended.result() is grpc.StatusCode.OK
    return False


@linux
@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("remedy", ["none", "raise the limit", "share a client"])
async def test_both_sides_name_the_limit_and_their_advice_helps(
    stack, store_server, tmp_path, caplog, tls, remedy
):
    secure = server_settings(tmp_path) if tls else Settings()
    files = {"tls_server_cert": secure.tls_server_cert, "tls_server_key": secure.tls_server_key}
    access = Access(tls_ca=str(authority().write(tmp_path))) if tls else None
    server = await start(stack, store_server, 5 if remedy == "raise the limit" else 3, **files)
    clients = [
        await stack.enter_async_context(Client(server.address, access=access))
        for _ in range(1 if remedy == "share a client" else 4)
    ]
    if remedy != "none":
        for number in range(4):
            await clients[number % len(clients)].enqueue("jobs")
        assert (await counted(server, len(clients)))[FULL] == 0
        assert SETTING not in caplog.text
        return
    for client in clients[:3]:
        await client.connect()
    with pytest.raises(NotConnected, match=SETTING):
        await clients[3].connect()
    first_s = (await counted(server, 3))[FULL]
    await metrics_when(server, lambda metrics: metrics[FULL] > first_s)
    (line,) = (each for each in caplog.records if each.name == "ddq.server.overload.connections")
    assert line.levelno == logging.WARNING
    assert "limit of 3 connections" in line.getMessage()
    assert SETTING in line.getMessage()


@linux
async def test_connections_count_during_their_handshake(stack, store_server):
    server = await start(stack, store_server, 2)
    async with raw(server), raw(server):
        assert (await counted(server, 2))[FULL] > 0
    await counted(server, 0)


@linux
def test_the_count_follows_random_connects_and_closes():
    rng, pairs = random.Random(1), {0: [], 1: []}
    with socket.create_server(("127.0.0.1", 0)) as own, socket.create_server(("127.0.0.1", 0)) as b:
        counter = ConnectionCounter(own.getsockname()[1])
        try:
            for _ in range(300):
                which = rng.randrange(2)
                listener, opened = (own, b)[which], pairs[which]
                if opened and rng.random() < 0.45:
                    for end in opened.pop(rng.randrange(len(opened))):
                        end.close()
                else:
                    client = socket.create_connection(listener.getsockname())
                    opened.append((client, listener.accept()[0]))
                if rng.random() < 0.5:
                    assert counter.count() == len(pairs[0])
        finally:
            for pair in pairs[0] + pairs[1]:
                for end in pair:
                    end.close()


@pytest.mark.parametrize(
    "message",
    [
        lambda: not_connected("a:1", "Connection refused"),
        lambda: not_connected("a:1"),
        lambda: not_connected("a:1", "WRONG_VERSION_NUMBER", encrypted=True),
        lambda: transport_failure(grpc.StatusCode.UNAVAILABLE, "Socket closed"),
        lambda: transport_failure(grpc.StatusCode.UNAVAILABLE, "http2 header with status: 504"),
    ],
)
def test_other_failures_do_not_name_the_limit(message):
    assert SETTING not in str(message().error)


def test_a_bad_gateway_names_the_limit_and_is_still_retried():
    said = "Received http2 header with status: 502"
    failure = transport_failure(grpc.StatusCode.UNAVAILABLE, said)
    assert SETTING in str(failure.error)
    assert (failure.definite, failure.repeatable) == (False, True)


@linux
@pytest.mark.parametrize(("idle_count", "held_count"), [(0, 5), (6, 2), (8, 1)])
async def test_waits_with_their_own_connections_leave_room(
    stack, store_server, holding, idle_count, held_count
):
    server = await start(stack, store_server, 12)
    await server.queue.Enqueue(pb.EnqueueRequest(topic="jobs", task={"id": "a"}))
    await occupy(stack, server, idle_count)
    await counted(server, 1 + idle_count)
    calls = []
    while True:
        calls.append((await own_connection(stack, server)).GetTask(WAIT))
        if not await is_held(calls[-1], holding):
            break
    assert len(calls) - 1 == held_count
    await (await own_connection(stack, server)).Enqueue(pb.EnqueueRequest(topic="jobs"))


@linux
async def test_a_full_server_holds_the_waits_that_share_a_connection(stack, store_server, holding):
    server = await start(stack, store_server, 2)
    await server.queue.Enqueue(pb.EnqueueRequest(topic="jobs", task={"id": "a"}))
    poll = server.queue.Retrieve(pb.RetrieveRequest(topics=["none"], wait={"seconds": 30}))
    await occupy(stack, server, 1)
    await counted(server, 2)
    calls = [server.queue.GetTask(WAIT) for _ in range(200)]
    async with asyncio.timeout(30):
        for _ in calls:
            await holding.get()
        await server.queue.Cancel(pb.CancelRequest(topic="jobs", id="a"))
        assert {await call.code() for call in calls} == {grpc.StatusCode.OK}
    poll.cancel()


@linux
async def test_a_stream_of_calls_gives_way_to_other_connections(stack, store_server):
    server = await start(stack, store_server, 6)
    streams = [(await own_connection(stack, server)).StreamCalls() for _ in range(2)]
    for stream in streams:
        assert (await stream.read()).accepted
    late = await own_connection(stack, server)
    await late.Enqueue(pb.EnqueueRequest(topic="jobs"))
    await occupy(stack, server, 3)
    await counted(server, 6)

    with pytest.raises(grpc.aio.AioRpcError, match="short of connections") as rejected:
        await late.StreamCalls().read()
    assert rejected.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    request = pb.EnqueueRequest(topic="jobs").SerializeToString()
    await streams[0].write(pb.StreamCallsRequest(number=1, method="Enqueue", request=request))
    replies = [await asyncio.wait_for(streams[0].read(), 30) for _ in range(2)]
    assert {(each.draining, bool(each.response)) for each in replies} == {
        (True, False),
        (False, True),
    }


@pytest.mark.parametrize("seed", range(20))
async def test_a_new_hold_leaves_as_many_connections_free_as_are_held(seed):
    rng = random.Random(seed)
    limit = rng.randrange(1, 60)
    connections = Connections(Settings(connections_max_count=limit))
    held, others = [], 0
    for _ in range(300):
        step = rng.random()
        if step < 0.1:
            others = rng.randrange(limit - len(held) + 1)
            connections.record(others + len(held), 1)
        elif step < 0.35 and held:
            held.pop(rng.randrange(len(held))).close()
        else:
            call = contextlib.ExitStack()
            free_after = limit - others - len(held) - 1
            is_allowed = call.enter_context(connections.holding("peer"))
            assert is_allowed == (free_after >= len(held) + 1)
            if is_allowed:
                held.append(call)
