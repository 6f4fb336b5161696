"""Closing a client leaves nothing behind, also while another client stays open."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import weakref
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from ddq import errors
from ddq.base.spawning import start_soon
from ddq.client import Client, SyncClient
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.client.fake import serving

ROUNDS = 50


@pytest.fixture
async def hanging():
    """A server that answers no Retrieve; it releases ``arrived`` for each."""
    async with contextlib.AsyncExitStack() as stack:
        server = await stack.enter_async_context(serving())
        server.stop = stack.aclose
        server.arrived = asyncio.Semaphore(0)

        async def hang(_):
            server.arrived.release()
            await asyncio.Event().wait()

        server.script["Retrieve"] = server.script["StreamRetrieve"] = [hang]
        yield server


# A SyncClient keeps its loop open, so it never logs. The loop of a Client is closed by its caller,
# and gRPC offers no way to wait for a cancelled call's last report. Without the wait in close(),
# about a quarter of the rounds log that report on a busy machine; with the wait, that is rare.
@pytest.mark.parametrize(("kind", "late_reports_max"), [(SyncClient, 0), (Client, 2)])
async def test_closing_with_a_call_in_flight_is_quiet(hanging, caplog, kind, late_reports_max):
    loop = asyncio.get_running_loop()

    def arrival():
        return asyncio.run_coroutine_threadsafe(hanging.arrived.acquire(), loop)

    async def use_async():
        async with Client(hanging.address) as client:
            call = asyncio.create_task(client.retrieve("mail"))
            await asyncio.wrap_future(arrival())
        return await call

    def use_sync():
        with ThreadPoolExecutor(1) as pool, SyncClient(hanging.address) as client:
            call = pool.submit(client.retrieve, "mail")
            arrival().result()
        return call.result()

    for _ in range(ROUNDS):
        with pytest.raises(errors.OutcomeUnknown):
            await asyncio.to_thread(
                use_sync if kind is SyncClient else lambda: asyncio.run(use_async())
            )
    logged = [record for record in caplog.records if record.name == "asyncio"]
    assert len(logged) <= late_reports_max, caplog.text
    assert all(str(record.exc_info[1]) == "Event loop is closed" for record in logged), caplog.text


async def unread_stream(client, server):
    stream = await client.open_stream()
    await server.arrived.acquire()
    return stream


async def failed_stream(client, server):
    stream = await unread_stream(client, server)
    await server.stop()
    with pytest.raises(errors.TransportError) as raised:
        await stream.read()
    return raised


async def multiplexed_calls(client, server):
    server.script["GetTask"] = [pb.GetTaskResponse()]
    while not server._streams:
        with contextlib.suppress(errors.DdqError):
            await client.get_task("mail", "a")


async def cancelled_call(client, server):
    call = asyncio.create_task(client.retrieve("mail"))
    await server.arrived.acquire()
    call.cancel()
    await asyncio.wait([call])
    return call


@pytest.mark.parametrize("use", [unread_stream, failed_stream, multiplexed_calls, cancelled_call])
async def test_closing_in_an_outage_ends_the_connectivity_watch(hanging, use, monkeypatch, request):
    """gRPC would report to a pending watch later, when its event loop may be closed."""
    monkeypatch.setattr("ddq.client.rpc.channel.WATCH_END_S", 10.0)
    monkeypatch.setattr("ddq.client.rpc.stream.BUSY_S", 60.0)
    gc.disable()
    request.addfinalizer(gc.enable)
    async with Client(hanging.address) as client:
        _kept_by_the_application = await use(client, hanging)
        await hanging.stop()
        channel, failing = client._connection._channel, grpc.ChannelConnectivity.TRANSIENT_FAILURE
        while (state := channel.raw.get_state(try_to_connect=True)) is not failing:
            await channel.changed(state)
        watch = channel.changed(failing)
        await asyncio.sleep(0)
    await asyncio.wait([watch])
    assert not watch.cancelled()


async def test_a_stream_keeps_its_error_after_the_close(hanging):
    hanging.script["StreamRetrieve"] = [grpc.StatusCode.UNAVAILABLE]
    async with Client(hanging.address) as client:
        stream = await client.open_stream()
        with pytest.raises(errors.TransportError, match="the transport failed"):
            await stream.read()
    assert not await stream.has_begun()
    await stream.write(pb.StreamRetrieveRequest())
    await stream.close_requests()
    stream.cancel()
    await client.close()
    with pytest.raises(errors.TransportError, match="the transport failed"):
        await stream.read()


async def test_a_cancelled_close_still_waits_for_grpc(hanging, monkeypatch):
    flushed = []

    async def flush(address):
        await asyncio.sleep(0)
        flushed.append(address)

    monkeypatch.setattr("ddq.client.rpc.channel._flush_completions", flush)
    closing = start_soon(Client(hanging.address).close())
    await asyncio.sleep(0)
    closing.cancel()
    await asyncio.wait([closing])
    assert closing.cancelled()
    assert flushed


def test_closed_clients_are_freed_and_leave_no_event_loops():
    async def running_loop():
        return asyncio.get_running_loop()

    clients, loops = weakref.WeakSet(), weakref.WeakSet()
    with SyncClient("127.0.0.1:1"):
        for _ in range(10):
            with SyncClient("127.0.0.1:1") as client:
                clients.add(client.client)
                loops.add(client.run(running_loop()))
        with pytest.raises(RuntimeError, match="closed"):
            _ = client.client
        del client
        gc.collect()
        assert (len(clients), len(loops)) == (0, 1)
