"""Which calls travel on a stream, and that a caller does not notice it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest
from google.protobuf.message import Message

from chaos.eventually import eventually
from ddq import errors
from ddq.client import Access, Client
from ddq.client.rpc.status import AttemptFailedError, transport_failure
from ddq.client.rpc.stream import BUSY_S, IDLE_S, CallStream
from ddq.config import MIB
from ddq.processes.work.child import resident_bytes
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.client.fake import FakeServer, refusal, serving

CALLS = 20


class Server(FakeServer):
    """Also notes which calls came on a stream.

    Attributes:
        streams: their metadata.
        carried: the RPCs that came on them.
        refuses: how each stream is refused; None: it is accepted.
        is_silent: it neither accepts nor refuses them.
        breaks: how a stream ends after a request; None: it does not.
        ended: a stream was closed by its client.
    """

    def __init__(self) -> None:
        super().__init__()
        self.streams: list[dict[str, Any]] = []
        self.carried: list[str] = []
        self.refuses: grpc.StatusCode | None = None
        self.is_silent = False
        self.breaks: grpc.StatusCode | None = None
        self.ended = asyncio.Event()

    async def StreamCalls(self, requests: AsyncIterator[Any], context: Any) -> None:  # noqa: N802
        self.streams.append(dict(context.invocation_metadata()))
        if self.refuses is not None:
            await context.abort(self.refuses, "refused")
        if self.is_silent:
            await asyncio.Event().wait()

        async def noted() -> AsyncIterator[Any]:
            async for request in requests:
                self.carried.append(request.method)
                if self.breaks is not None:
                    await context.abort(self.breaks, "broken")
                yield request

        await super().StreamCalls(noted(), context)
        self.ended.set()


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with serving(Server()) as server:
        assert isinstance(server, Server)
        server.script["Cancel"] = [pb.CancelResponse()]
        yield server


@pytest.fixture
async def client(server: Server) -> AsyncIterator[Client]:
    async with Client(server.address, timeout_s=5) as client:
        yield client


async def cancel_all(client: Client, count: int = CALLS) -> None:
    """Calls one after the other, each about another topic, so that they share no request."""
    for number in range(count):
        await client.cancel(f"t{number}", "a")


async def never(_: Any) -> Message:
    """An answer that does not come."""
    await asyncio.Event().wait()
    raise AssertionError


async def be_busy(client: Client, server: Server) -> None:
    """Returns when a call was carried."""
    before = len(server.carried)
    async with asyncio.timeout(20):
        while len(server.carried) == before:
            await client.cancel("busy", "a")


async def test_a_call_that_is_alone_is_one_of_its_own(client: Client, server: Server) -> None:
    await client.cancel("mail", "a")
    await asyncio.sleep(BUSY_S * 1.5)
    await client.cancel("mail", "a")
    assert not server.streams


async def test_a_busy_client_uses_one_stream(client: Client, server: Server) -> None:
    await be_busy(client, server)
    before = len(server.carried)
    await cancel_all(client)
    assert server.carried[before:] == ["Cancel"] * CALLS
    assert len(server.streams) == 1


async def test_an_rpc_that_0_10_lacks_is_not_carried(client: Client, server: Server) -> None:
    server.script["BatchGetTask"] = [pb.BatchGetTaskResponse()]
    await be_busy(client, server)
    assert await client.get_tasks("mail", ["a"]) == {}
    assert "BatchGetTask" not in server.carried


@pytest.mark.parametrize("code", [grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.UNAUTHENTICATED])
async def test_calls_remain_calls_of_their_own_where_streams_are_refused(
    client: Client, server: Server, monkeypatch: pytest.MonkeyPatch, code: grpc.StatusCode
) -> None:
    """gRPC does not report the rejection to a client that has written something."""
    monkeypatch.setattr("ddq.client.rpc.stream.REFUSED_S", 1_000.0)
    server.refuses = code
    await asyncio.gather(*(cancel_all(client) for _ in range(5)))
    assert len(server.streams) == 1
    assert len(server.requests["Cancel"]) == 5 * CALLS, "none was sent twice"


async def test_no_call_waits_for_a_stream_that_is_not_accepted(
    client: Client, server: Server
) -> None:
    server.is_silent = True
    await cancel_all(client)
    assert len(server.streams) == 1
    assert not server.carried


async def test_an_old_stream_is_used_until_the_next_one_is_accepted(
    client: Client, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An overloaded server begins with new calls late, and with those of a stream at once."""
    monkeypatch.setattr("ddq.client.rpc.stream.RENEW_S", 0.0)
    await be_busy(client, server)
    server.is_silent = True
    before = len(server.carried)
    await cancel_all(client)
    assert len(server.streams) > 1
    assert server.carried[before:] == ["Cancel"] * CALLS


async def test_an_error_is_the_same_on_a_stream(client: Client, server: Server) -> None:
    await be_busy(client, server)
    server.script["Cancel"] = [refusal(errors.TaskLeased)]
    with pytest.raises(errors.TaskLeased, match="because TaskLeased") as caught:
        await client.cancel("mail", "a")
    assert caught.value.metadata == {"topic": "mail"}
    assert server.carried


@pytest.mark.parametrize("code", [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNAUTHENTICATED])
async def test_a_call_is_repeated_when_its_stream_breaks(
    client: Client, server: Server, code: grpc.StatusCode
) -> None:
    """The call may have had its effect, whatever the code would mean for a call of its own."""
    await be_busy(client, server)
    server.breaks = code
    before = len(server.carried)
    await client.cancel("mail", "a")
    assert len(server.carried) == before + 1
    assert server.requests["Cancel"][-1].topic == "mail", "it was repeated"


async def test_a_stream_without_an_answer_is_left(client: Client, server: Server) -> None:
    """Each later call would wait for its deadline, too."""
    await be_busy(client, server)
    server.script["Cancel"] = [never, pb.CancelResponse()]
    with pytest.raises(errors.OutcomeUnknown):
        await client.cancel("mail", "a", timeout_s=0.2)
    await be_busy(client, server)
    assert len(server.streams) == 2


async def test_a_stream_without_an_answer_is_left_also_if_no_caller_waits(
    client: Client, server: Server
) -> None:
    await be_busy(client, server)
    server.script["Cancel"] = [never, pb.CancelResponse()]
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.05):
            await client.cancel("mail", "a", timeout_s=0.2)
    async with asyncio.timeout(20):
        while len(server.streams) == 1:
            await asyncio.sleep(0.01)
            await client.cancel("busy", "a")


async def test_requests_without_a_caller_are_not_kept() -> None:
    """A server that does not read would fill the memory of its clients."""

    class Stuck:
        """A stream of which nothing is read."""

        def __init__(self) -> None:
            self.accepted = [pb.StreamCallsResponse(accepted=True)]
            self.cancel = lambda: None

        async def read(self) -> Any:
            return self.accepted.pop() if self.accepted else await never(None)

        async def write(self, _: Any) -> None:
            await never(None)

    stream = CallStream(Stuck(), lambda _: None, lambda _: None, lambda _: None)
    await eventually(lambda: stream.is_accepted, None)
    before = resident_bytes()
    for _ in range(100):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await stream.call("Enqueue", bytes(MIB), 30)
    assert resident_bytes() < before + 30 * MIB
    stream.close(transport_failure(grpc.StatusCode.CANCELLED, "the test is over"))


@pytest.mark.parametrize("turns", range(8))
async def test_a_request_that_was_not_sent_in_time_is_not_sent_later(turns: int) -> None:
    """To its caller it had no effect, whenever the server reads on."""

    class Slow:
        """A stream whose server does not read for a while."""

        def __init__(self) -> None:
            self.accepted = [pb.StreamCallsResponse(accepted=True)]
            self.cancel = lambda: None
            self.sent: list[int] = []
            self.reads = asyncio.Event()

        async def read(self) -> Any:
            return self.accepted.pop() if self.accepted else await never(None)

        async def write(self, request: pb.StreamCallsRequest) -> None:
            self.sent.append(request.number)
            await self.reads.wait()

        async def done_writing(self) -> None:
            pass

    slow = Slow()
    stream = CallStream(slow, lambda _: None, lambda _: None, lambda _: None)
    first = asyncio.ensure_future(stream.call("Enqueue", b"", 30))
    await eventually(lambda: slow.sent == [1], None)
    second = asyncio.ensure_future(stream.call("Enqueue", b"", 0))
    for _ in range(turns):
        await asyncio.sleep(0)
    slow.reads.set()
    with pytest.raises(AttemptFailedError) as caught:
        await second
    first.cancel()
    await asyncio.wait([first])
    assert caught.value.failure.definite == (2 not in slow.sent)
    stream.close(transport_failure(grpc.StatusCode.CANCELLED, "the test is over"))


async def test_a_server_that_stops_is_left_without_a_failed_call(
    client: Client, server: Server
) -> None:
    await be_busy(client, server)
    before = len(server.requests["Cancel"])
    calls = [asyncio.ensure_future(cancel_all(client, 200)) for _ in range(3)]
    await asyncio.sleep(0)
    await server.drain()
    await asyncio.gather(*calls)
    async with asyncio.timeout(IDLE_S / 2):
        await server.ended.wait()
    assert len(server.requests["Cancel"]) == before + 600, "none was sent twice"


async def test_a_stream_is_left_for_another_token(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ddq.client.access.TOKEN_CHECK_S", 0.0)
    token = tmp_path / "token"
    token.write_text("first")
    access = Access(token_file=str(token), plain_token=True)
    async with Client(server.address, access=access) as client:
        await be_busy(client, server)
        token.write_text("second")
        await be_busy(client, server)
    tokens = [stream["authorization"] for stream in server.streams]
    assert tokens == ["Bearer first", "Bearer second"]


async def test_calls_of_a_client_that_is_closed_end(client: Client, server: Server) -> None:
    await be_busy(client, server)
    began = asyncio.Event()

    async def begin(_: Any) -> Message:
        began.set()
        return await never(_)

    server.script["Cancel"] = [begin]
    call = asyncio.ensure_future(client.cancel("mail", "a"))
    await began.wait()
    await client.close()
    with pytest.raises(errors.OutcomeUnknown, match="the client was closed"):
        await call
