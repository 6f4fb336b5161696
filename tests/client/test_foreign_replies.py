"""Replies that this version's server never writes: of a later one, or damaged on their way."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any
from unittest import mock

import grpc.aio
import pytest

from ddq.client import Client, LeaseRef, NewTask
from ddq.client.rpc.status import AttemptFailedError
from ddq.client.rpc.stream import CallStream, start_stream
from ddq.errors import OutcomeUnknown, TransportError
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2
from tests.client.fake import FakeTiming

LEASES = [LeaseRef("mail", task_id, b"token") for task_id in "ab"]
EMPTY_RESULT = b"\x0a\x00"
CUT_OFF_RESULT = b"\x0a\x09\x12"
LATER_FIELDS = [b"\x78\x01", b"\x7a\x02hi", b"\x7d1234"]
"""Field 15 as a varint, as text, and as 32 bits."""


@asynccontextmanager
async def answered_with(reply: bytes, *, carries: bool = False) -> AsyncIterator[Client]:
    async def answer(_request: bytes, _context: object) -> bytes:
        return reply

    async def stream(_requests: object, context: Any) -> None:
        await context.write(reply)

    async def carry(requests: AsyncIterator[bytes], context: Any) -> None:
        await context.write(pb.StreamCallsResponse(accepted=True).SerializeToString())
        async for _ in requests:
            await context.write(reply)

    handler: Any = grpc.unary_unary_rpc_method_handler(answer)
    methods = dict.fromkeys(("BatchEnqueue", "BatchAck", "Enqueue", "Retrieve"), handler)
    methods["StreamRetrieve"] = grpc.stream_stream_rpc_method_handler(stream)
    if carries:
        methods["StreamCalls"] = grpc.stream_stream_rpc_method_handler(carry)
    service = grpc.method_handlers_generic_handler("ddq.v1.DelayQueueService", methods)
    server = grpc.aio.server(handlers=[service])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        # Without jitter, which can leave the last attempt a millisecond of real time.
        backoff = mock.Mock(delay_s=lambda *_: 30.0)
        async with Client(
            f"127.0.0.1:{port}", timeout_s=450, timing=FakeTiming(), backoff=backoff
        ) as client:
            yield client
    finally:
        await server.stop(grace=None)


async def enqueue_together(client: Client) -> list[Any]:
    return await asyncio.gather(*(client.enqueue("mail", b"", task_id=each) for each in "ab"))


async def enqueue_batch(client: Client) -> list[Any]:
    return await client.enqueue_batch("mail", [NewTask(b"", each) for each in "ab"])


async def ack_all(client: Client) -> bool:
    return await client.ack_all(LEASES, lambda *_: None)


async def ack_batch(client: Client) -> list[Any]:
    return await client.ack_batch(LEASES)


Call = Callable[[Client], Awaitable[Any]]


@pytest.mark.parametrize("call", [enqueue_together, enqueue_batch, ack_all, ack_batch])
@pytest.mark.parametrize(
    "reply",
    [b"", EMPTY_RESULT, 3 * EMPTY_RESULT, EMPTY_RESULT + CUT_OFF_RESULT],
    ids=["none", "too few", "too many", "cut off"],
)
async def test_a_reply_without_one_result_for_each_item_confirms_nothing(
    call: Call, reply: bytes
) -> None:
    async with answered_with(reply) as client:
        with pytest.raises(OutcomeUnknown, match="the server's reply"):
            await call(client)


async def test_a_single_reply_that_cannot_be_read_is_an_unknown_outcome() -> None:
    async with answered_with(CUT_OFF_RESULT) as client:
        with pytest.raises(OutcomeUnknown, match="the server's reply"):
            await client.enqueue("mail", b"")
        with pytest.raises(OutcomeUnknown, match="the server's reply"):
            await client.retrieve("mail")


@pytest.mark.parametrize("call", [enqueue_together, enqueue_batch])
@pytest.mark.parametrize("field", LATER_FIELDS)
async def test_a_field_of_a_later_version_is_ignored(call: Call, field: bytes) -> None:
    reply = pb.BatchEnqueueResponse()
    for task_id in "ab":
        reply.results.add(result=pb.EnqueueResult(id=task_id, state=task_pb2.TASK_STATE_SCHEDULED))
    async with answered_with(field + reply.SerializeToString() + field) as client:
        assert [result.id for result in await call(client)] == ["a", "b"]


async def test_an_error_is_seen_in_any_order_of_the_fields() -> None:
    # The result before the status, and in that the message before the code NOT_FOUND.
    refused = b"\x0a\x09" + b"\x12\x00" + b"\x0a\x05" + b"\x12\x01x" + b"\x08\x05"
    async with answered_with(EMPTY_RESULT + refused) as client:
        assert not await ack_all(client)


async def test_a_stream_of_tasks_fails_by_a_message_that_cannot_be_read() -> None:
    async with answered_with(CUT_OFF_RESULT) as client:
        call = await client.open_stream()
        with pytest.raises(TransportError, match="the server's reply"):
            await call.read()


async def test_carried_calls_fail_by_a_message_that_cannot_be_read() -> None:
    async with answered_with(CUT_OFF_RESULT, carries=True) as client:
        call = start_stream(client._connection._channel.raw, "StreamCalls", None)
        stream = CallStream(call, lambda _: None, lambda _: None, lambda _: None)
        with pytest.raises(AttemptFailedError) as raised:
            await stream.call("Enqueue", b"", timeout_s=10.0)
    assert "the server's reply" in raised.value.failure.error.message
    assert not raised.value.failure.definite
