"""Slow links, silent connections and proxies that limit request bodies."""

import asyncio
import contextlib
import importlib.util
import math
from pathlib import Path

import grpc
import pytest
from google.rpc import code_pb2, status_pb2

from chaos.eventually import eventually
from ddq import errors
from ddq.client import Client, NewTask
from ddq.client.rpc.channel import CHANNEL_OPTIONS
from ddq.config import MIB, Settings
from ddq.server.transport.listener import grpc_options
from ddq.store.topology import Node
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.client.fake import FakeServer, serving
from tests.client.test_order import ENQUEUED, READY
from tests.support.forwarder import Forwarder

SERVER_OPTIONS = grpc_options(Settings(connection_idle_ms=1), shares_port=False)


class Link(Forwarder):
    """Delays new connections, and can go silent on the open ones."""

    def __init__(self, target, delay_s):
        super().__init__(target)
        self.delay_s = delay_s
        self.transports = []

    async def _serve(self, reader, writer):
        self.transports.append(writer.transport)
        # stop() waits for every connection, so it must also cancel those that are still delayed.
        self._served.add(asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(self.delay_s)
            await super()._serve(reader, writer)

    def forget(self):
        for transport in self.transports:
            transport.pause_reading()


@contextlib.asynccontextmanager
async def linked(server, delay_s=0.0):
    link = Link(Node("127.0.0.1", int(server.address.rpartition(":")[2])), delay_s)
    await link.start()
    try:
        async with Client(f"127.0.0.1:{link.node.port}") as client:
            await client.connect()
            yield client, link
    finally:
        await link.stop()


def test_grpc_knows_every_option():
    """gRPC ignores a name that it does not know."""
    library = Path(importlib.util.find_spec("grpc._cython.cygrpc").origin).read_bytes()
    names = [name for name, _ in (*CHANNEL_OPTIONS, *SERVER_OPTIONS)]
    assert [name for name in names if name.encode() not in library] == []


def test_the_server_drops_a_dead_stream_before_its_client_subscribes_again():
    server, client = (
        options["grpc.keepalive_time_ms"] + options["grpc.http2.ping_timeout_ms"]
        for options in (dict(SERVER_OPTIONS), dict(CHANNEL_OPTIONS))
    )
    assert server < client


async def test_a_slow_handshake_completes(server):
    async with linked(server, delay_s=1.5) as (_, link):
        assert link.connections_count == 1


async def test_a_link_stops_while_it_delays_a_connection(server):
    async with linked(server) as (_, link):
        link.delay_s = math.inf
        reader, writer = await asyncio.open_connection(link.node.host, link.node.port)
        with contextlib.closing(writer):
            await eventually(lambda: len(link.transports) == 2, None)
            await link.stop()
            assert await reader.read() == b""


@pytest.mark.slow
@pytest.mark.parametrize("earlier_calls", [0, 20], ids=["unary", "on a stream"])
async def test_a_call_without_a_response_moves_to_a_new_connection(server, earlier_calls):
    server.script["Enqueue"] = [ENQUEUED]
    async with linked(server) as (client, link):
        for _ in range(earlier_calls):
            await client.enqueue("mail")
        link.forget()
        await client.enqueue("mail", task_id="moved", timeout_s=9)
        assert server.requests["Enqueue"][-1].task.id == "moved"
        assert link.connections_count == 2


async def test_a_slow_call_stays_on_a_connection_that_responds(server):
    async with linked(server) as (client, link):
        channel = client._connection._channel

        async def after_the_probe(_):
            await eventually(lambda: channel._probe and not client._connection._tasks, None)
            return ENQUEUED

        server.script["Enqueue"] = [after_the_probe]
        await client.enqueue("mail", timeout_s=9)
        assert (link.connections_count, len(server.requests["Enqueue"])) == (1, 1)


async def test_no_request_body_exceeds_the_default_limit_of_nginx():
    bodies = []

    class Counting(FakeServer):
        async def StreamCalls(self, requests, context):  # noqa: N802
            async def counted():
                size = 0
                async for request in requests:
                    bodies.append(size := size + request.ByteSize() + 5)
                    yield request

            await super().StreamCalls(counted(), context)

    async def accept(request):
        bodies.append(request.ByteSize() + 5)
        return pb.BatchEnqueueResponse(results=[READY] * len(request.items))

    async with serving(Counting()) as server, Client(server.address) as client:
        server.script.update(Enqueue=[ENQUEUED], BatchEnqueue=[accept])
        for _ in range(40):
            await client.enqueue("mail", bytes(100_000))
        await asyncio.gather(*(client.enqueue("mail", bytes(100_000)) for _ in range(40)))
        await client.enqueue_batch("mail", [NewTask(bytes(2_000))] * 1_000)
    assert max(bodies) <= MIB


async def test_no_stream_is_opened_after_a_proxy_cut_one(monkeypatch):
    monkeypatch.setattr("ddq.client.rpc.stream.BUSY_S", 1_000.0)
    cut = []

    class Cutting(FakeServer):
        async def StreamCalls(self, requests, context):  # noqa: N802
            await context.write(pb.StreamCallsResponse(accepted=True))
            cut.append(await anext(requests))
            await context.abort(grpc.StatusCode.INTERNAL, "Received RST_STREAM")

    async with serving(Cutting()) as server, Client(server.address) as client:
        server.script["Enqueue"] = [ENQUEUED]
        for _ in range(30):
            await client.enqueue("mail")
    assert len(cut) == 1


@pytest.mark.parametrize(
    ("before", "error"),
    [([], errors.PayloadTooLarge), ([grpc.StatusCode.UNAVAILABLE], errors.OutcomeUnknown)],
)
async def test_http_413_is_not_retried_and_names_the_setting(client, server, before, error):
    said = "Received http2 header with status: 413"
    server.script["Enqueue"] = [*before, status_pb2.Status(code=code_pb2.UNKNOWN, message=said)]
    with pytest.raises(error, match="client_max_body_size"):
        await client.enqueue("mail")
    assert len(server.requests["Enqueue"]) == len(before) + 1
