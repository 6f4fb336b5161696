"""A client with several addresses leaves a server that has lost its store."""

import asyncio
import socket
from contextlib import AsyncExitStack
from datetime import timedelta
from unittest.mock import AsyncMock, Mock

import grpc
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_status import rpc_status

from chaos.eventually import eventually
from ddq import errors
from ddq.base.entropy import SystemEntropy
from ddq.client import Access, Client, NewTask
from ddq.client.rpc import channel, connection
from ddq.client.rpc.channel import Server, Servers
from ddq.client.rpc.outcome import Backoff
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import delay_queue_service_pb2_grpc as queue_grpc
from tests.client.fake import FakeServer, FakeTiming, refusal
from tests.client.streams import leased
from tests.support.certificates import authority

LOST = refusal(errors.StoreUnreachable)
ENQUEUED = pb.EnqueueResponse(result={"id": "a", "created": True, "state": "TASK_STATE_READY"})


class StreamingServer(FakeServer):
    async def StreamRetrieve(self, requests, context):  # noqa: N802
        (step,) = self.script["StreamRetrieve"]
        if step is LOST:
            await context.abort_with_status(rpc_status.to_status(step))
        await context.write(step)
        async for _ in requests:
            pass


@pytest.fixture(autouse=True)
def no_pause(monkeypatch):
    monkeypatch.setattr(connection, "SEARCH_PAUSE_S", 0)
    monkeypatch.setattr(connection, "HEALTH_TIMEOUT_S", 60)
    # On a busy machine, the second server could otherwise win the first connection.
    options = dict(channel.CHANNEL_OPTIONS)
    options["grpc.happy_eyeballs_connection_attempt_delay_ms"] = 2_000
    monkeypatch.setattr(channel, "CHANNEL_OPTIONS", tuple(options.items()))


@pytest.fixture
async def start():
    """Start a server that responds to each Enqueue with a step. It may lack a health service."""

    async def start(step, status=None, credentials=None):
        fake, server = StreamingServer(), grpc.aio.server()
        fake.script["Enqueue"], fake.stop = [step], server.stop
        queue_grpc.add_DelayQueueServiceServicer_to_server(fake, server)
        if status is not None:
            servicer = health.aio.HealthServicer()
            await servicer.set("", health_pb2.HealthCheckResponse.ServingStatus.Value(status))
            health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
        if credentials is None:
            port = server.add_insecure_port("127.0.0.1:0")
        else:
            port = server.add_secure_port("127.0.0.1:0", credentials)
        fake.address, fake.port = f"127.0.0.1:{port}", port
        await server.start()
        stack.push_async_callback(server.stop, None)
        return fake

    async with AsyncExitStack() as stack:
        yield start


def client_of(*servers):
    address = f"ipv4:{','.join(each.address for each in servers)}"
    return Client(address, timeout_s=20, backoff=Backoff(0.01, 0.05))


async def enqueue(client):
    assert (await client.enqueue("mail", b"", task_id="a")).created


async def finish_search(client):
    if (search := client._connection._search) is not None:
        await search


@pytest.mark.parametrize(
    "kind", [errors.StoreUnreachable, errors.WriteOutcomeUnknown, errors.NotEnoughReplicas]
)
async def test_a_call_reaches_the_only_server_with_a_store(start, kind):
    # A server's health status can be out of date.
    bad = [await start(refusal(kind), status) for status in (None, "SERVING", "NOT_SERVING")]
    dead = await start(ENQUEUED)
    await dead.stop(None)
    async with client_of(*bad, dead, await start(ENQUEUED)) as client:
        await enqueue(client)
    assert not bad[-1].requests


async def test_the_items_of_a_batch_move_the_client(start):
    first, second = await start(LOST), await start(LOST)
    first.script["BatchEnqueue"] = [pb.BatchEnqueueResponse(results=[{"status": LOST}] * 2)]
    second.script["BatchEnqueue"] = [
        pb.BatchEnqueueResponse(results=[{"result": ENQUEUED.result}] * 2)
    ]
    async with client_of(first, second) as client:
        results = await client.enqueue_batch("mail", [NewTask(b"", id=each) for each in "ab"])
        assert [each.error for each in results] == [None, None]


async def test_a_stream_of_tasks_moves_the_client(start):
    first, second = await start(LOST), await start(LOST)
    first.script["StreamRetrieve"] = [LOST]
    second.script["StreamRetrieve"] = [pb.StreamRetrieveResponse(tasks=[leased("a")])]
    async with client_of(first, second) as client, client.stream_retrieve("mail") as tasks:
        tasks.add_credit(1)
        assert [lease.id for lease in await tasks.read(20)] == ["a"]


@pytest.mark.parametrize("kind", [errors.RollbackDetected, errors.ClockUnsafe, errors.Overloaded])
async def test_another_error_keeps_the_server(start, kind):
    first = await start(ENQUEUED)
    first.script["Enqueue"].insert(0, refusal(kind))
    async with client_of(first, await start(ENQUEUED)) as client:
        await enqueue(client)
        await finish_search(client)
        assert not client._connection.moves_count


async def test_a_failover_adds_no_pause_and_keeps_the_error(start):
    async def sleeps_s(count):
        timing, servers = FakeTiming(), [await start(LOST, "SERVING") for _ in range(count)]
        address = f"ipv4:{','.join(each.address for each in servers)}"
        entropy = Mock(wraps=SystemEntropy(), random=lambda: 0.5)
        async with Client(address, timeout_s=60, timing=timing, entropy=entropy) as client:
            with pytest.raises(errors.StoreUnreachable):
                await enqueue(client)
            await finish_search(client)
            assert bool(client._connection.moves_count) == (count > 1)
        return timing.sleeps_s

    assert await sleeps_s(3) == await sleeps_s(1)


async def test_calls_in_flight_finish_on_the_old_server_and_move_nothing(start, monkeypatch):
    first, second = await start(LOST, "SERVING"), await start(ENQUEUED)
    finish = asyncio.Event()

    async def poll(_):
        await finish.wait()
        return pb.RetrieveResponse(tasks=[leased("b")])

    async def fail_late(_):
        await finish.wait()
        return LOST

    first.script["Retrieve"], first.script["Cancel"] = [poll], [fail_late]
    second.script["Cancel"] = [pb.CancelResponse()]
    monkeypatch.setattr(channel, "DRAIN_S", 0.001)
    monkeypatch.setattr(connection, "FIRST_LIMIT_S", 600)
    async with client_of(first, second) as client:
        polling = asyncio.create_task(client.retrieve("mail", wait=timedelta(seconds=30)))
        cancelling = asyncio.create_task(client.cancel("mail", "c"))
        await eventually(lambda: first.requests["Retrieve"] and first.requests["Cancel"], 60)
        link, old = client._connection, client._connection._channel
        await enqueue(client)
        # As after a third of the poll's timeout.
        watch = connection._Watch(old, pb.RetrieveRequest(), 180, lambda: None, 0.0, 0)
        monkeypatch.setattr(link, "_on_overdue", lambda _: pytest.fail("the poll is cut"))
        await link._probe(watch, 60)
        finish.set()
        assert [lease.id for lease in await polling] == ["b"]
        await cancelling
        await finish_search(client)
        assert link.moves_count == 1
        await eventually(lambda: not link._draining, 60)


@pytest.mark.parametrize("stops", [False, True], ids=["loses its store", "stops"])
async def test_the_client_returns_when_the_second_server_fails(start, stops):
    first, second = await start(LOST), await start(ENQUEUED)
    async with client_of(first, second) as client:
        await enqueue(client)
        first.script["Enqueue"], second.script["Enqueue"] = [ENQUEUED], [LOST]
        if stops:
            await second.stop(None)
        await enqueue(client)


def resolve_to(monkeypatch, *addresses):
    records = [
        (socket.AF_INET6 if ":" in host else socket.AF_INET, 0, 0, "", (host, port))
        for host, port in addresses
    ]
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", AsyncMock(return_value=records))


async def test_tls_verifies_the_name_on_its_other_addresses(start, monkeypatch, tmp_path):
    pair = authority().issue("localhost")
    credentials = grpc.ssl_server_credentials([(pair.key, pair.cert)])
    first, second = [await start(step, None, credentials) for step in (LOST, ENQUEUED)]
    resolve_to(monkeypatch, ("127.0.0.1", first.port), ("127.0.0.1", second.port))
    access = Access(tls_ca=str(authority().write(tmp_path)))
    async with Client(f"localhost:{first.port}", access=access) as client:
        await enqueue(client)


async def test_only_several_addresses_give_other_servers(monkeypatch):
    for variable in ("grpc_proxy", "https_proxy", "http_proxy"):
        monkeypatch.delenv(variable, raising=False)
    resolve_to(monkeypatch, ("127.0.0.1", 1), ("127.0.0.1", 1))
    assert not await Servers("ddq.test:1").others(None)
    resolve_to(monkeypatch, ("127.0.0.1", 1), ("::1", 1))
    for address in ("ipv4:127.0.0.1:1,127.0.0.1:1,", "unix:ddq", "dns://127.0.0.1/ddq.test:1"):
        assert not await Servers(address).others(None)
    for address in ("ddq.test:1", "dns:ddq.test:1", "dns:///ddq.test:1"):
        assert (await Servers(address).others(None))[0] == Server("ipv6:[::1]:1", "ddq.test:1")
    monkeypatch.setenv("grpc_proxy", "http://127.0.0.1:1")
    assert not await Servers("ddq.test:1").others(None)
