"""Multiplexes the unary calls of a busy client over one StreamCalls stream.

A stream message costs less than half as much as a unary call. The stream opens when two calls come
close together, and closes when idle. Calls stay unary until the server accepts it. Deadlines,
errors and outcomes are the same either way.

An old stream stays in use until its replacement is accepted: an overloaded server is slow to accept
new calls, but serves open streams first.
"""

from __future__ import annotations

import asyncio
from typing import Any

import grpc.aio
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from ddq import tracing
from ddq.client.access import Metadata
from ddq.client.rpc.call_stream import CallStream
from ddq.client.rpc.status import AttemptFailedError, Failure, unreadable_reply
from ddq.config import MIB
from ddq.serialized import serialize
from ddq.v1 import delay_queue_service_pb2 as pb

BUSY_S = 0.1
"""A stream is opened for a call that begins so soon after the one before it."""
REFUSED_S = 1.0
"""After a stream was rejected, none is opened for so long."""
RESET_S = 30.0
"""The same after a proxy cut one: it would cut the retries too, and only unary calls learn why."""
CARRIED_MAX_BYTES = MIB // 4
"""Larger requests get their own RPC, so that they do not delay others on the shared stream."""

_SERVICE = pb.DESCRIPTOR.services_by_name["DelayQueueService"]
# A server of 0.10 must reject BatchGetTask as UNIMPLEMENTED, which it does only in a unary call.
_NEVER_CARRIED = frozenset({"Retrieve", "ReportWorker", "BatchGetTask"})
_METHODS = [
    method
    for method in _SERVICE.methods
    if not (method.client_streaming or method.server_streaming or method.name in _NEVER_CARRIED)
]


class Multiplexer:
    """Routes unary calls over a shared stream.

    Args:
        stub: whose unary methods are replaced, but for those in _NEVER_CARRIED.
    """

    def __init__(self, channel: grpc.aio.Channel, stub: Any) -> None:
        self._open = stub.StreamCalls
        self._stream: CallStream | None = None
        self._next: CallStream | None = None
        self._metadata: Metadata | None = None
        self._streams: set[CallStream] = set()
        self._last_s = float("-inf")
        self._refused_until_s = float("-inf")
        for method in _METHODS:
            setattr(stub, method.name, MultiplexedMethod(self, channel, method))

    def stream(self, size_bytes: int, metadata: Metadata | None) -> CallStream | None:
        """Return the stream for the next call, or None for a unary call.

        Args:
            size_bytes: of the request.
            metadata: of the call, such as its token.
        """
        now_s = asyncio.get_running_loop().time()
        is_busy, self._last_s = now_s - self._last_s < BUSY_S, now_s
        # A span of its own needs metadata of its own.
        if size_bytes > CARRIED_MAX_BYTES or tracing.current is not None:
            return None
        if metadata != self._metadata:
            self._metadata = metadata
            self.leave()
        is_wanted = is_busy if self._stream is None else self._stream.is_old
        if is_wanted and self._next is None and now_s >= self._refused_until_s:
            opened = self._open(metadata=metadata)
            self._next = CallStream(opened, self._accepted, self._left, self._ended)
            self._streams.add(self._next)
        if self._stream is not None and size_bytes > self._stream.room_bytes:
            return None
        return self._stream

    def leave(self) -> None:
        """Let the open streams finish their calls and close."""
        for stream in (self._stream, self._next):
            if stream is not None:
                stream.leave()

    def close(self, failure: Failure) -> None:
        """Close all streams, failing their calls."""
        for stream in tuple(self._streams):
            stream.close(failure)

    def _accepted(self, stream: CallStream) -> None:
        before, self._stream, self._next = self._stream, stream, None
        if before is not None:
            before.leave()

    def _left(self, stream: CallStream) -> None:
        if self._stream is stream:
            self._stream = None
        if self._next is stream:
            self._next = None

    def _ended(self, stream: CallStream) -> None:
        self._streams.discard(stream)
        if stream.is_accepted and stream.was_reset:
            self._refused_until_s = asyncio.get_running_loop().time() + RESET_S
        elif not stream.is_accepted:
            self._refused_until_s = asyncio.get_running_loop().time() + REFUSED_S


class MultiplexedMethod:
    """A unary method whose calls may travel on a stream.

    Args:
        method: its descriptor.
    """

    def __init__(self, multiplexer: Multiplexer, channel: grpc.aio.Channel, method: Any) -> None:
        self._multiplexer = multiplexer
        self._name: str = method.name
        self._read = GetMessageClass(method.output_type).FromString
        self._unary: Any = channel.unary_unary(
            f"/{_SERVICE.full_name}/{method.name}",
            request_serializer=serialize,
            response_deserializer=None,
        )

    async def __call__(
        self,
        request: Message,
        *,
        timeout: float,  # noqa: ASYNC109 - as the methods of a stub
        metadata: Metadata | None = None,
    ) -> Any:
        """Make the call and return its response.

        Args:
            timeout: in seconds.

        Raises:
            AttemptFailedError, AioRpcError: the call failed.
        """
        stream = self._multiplexer.stream(request.ByteSize(), metadata)
        if stream is None:
            reply = await self._unary(request, timeout=timeout, metadata=metadata)
        else:
            reply = await stream.call(self._name, request.SerializeToString(), timeout)
        try:
            return self._read(reply)
        except DecodeError as error:
            raise AttemptFailedError(unreadable_reply()) from error
