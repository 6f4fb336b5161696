"""Sends the unary calls of a busy client as messages on one StreamCalls stream.

A message costs less than half as much as a unary call. The stream opens when two calls come close
together, and closes when idle. Calls stay unary until the server accepts it. Deadlines, errors and
outcomes are the same either way.

An old stream stays in use until its replacement is accepted: an overloaded server is slow to accept
new calls, but serves open streams first.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any

import grpc
import grpc.aio
from grpc.aio import EOF

from ddq import tracing
from ddq.client.access import Metadata
from ddq.client.rpc.batch import BODY_MAX_BYTES
from ddq.client.rpc.methods import ENQUEUE, Rpc
from ddq.client.rpc.status import (
    AttemptFailedError,
    Failure,
    failure_of_status,
    transport_failure,
    unreadable_reply,
)
from ddq.config import MIB
from ddq.spawning import start_soon
from ddq.v1 import delay_queue_service_pb2 as pb

BUSY_S = 0.1
"""A stream is opened for a call that begins this soon after the previous call."""
REFUSED_S = 1.0
"""After a server has rejected a stream, none is opened for this long."""
RESET_S = 30.0
"""The same after a proxy cut one: it would cut the retries too, and only unary calls learn why."""
IDLE_S = 10.0
"""A stream is closed after one to two times this long without a call."""
RENEW_S = 60.0
"""A stream is replaced after this long, so that a load balancer can choose again."""
CARRIED_MAX_BYTES = MIB // 4
"""Larger requests get their own RPC, so that they do not delay others on the shared stream."""
ENVELOPE_MAX_BYTES = 64
"""The bytes that the stream adds to a request."""

QUEUE_SERVICE = ENQUEUE.service
# A server of 0.10 must reject BatchGetTask as UNIMPLEMENTED, which it does only in a unary call.
_NEVER_CARRIED = frozenset({"Retrieve", "ReportWorker", "BatchGetTask"})
_NO_RESPONSE = transport_failure(
    grpc.StatusCode.DEADLINE_EXCEEDED, "the server did not respond before the deadline"
)


class Multiplexer:
    """Chooses the stream or a unary call for each request of one channel.

    Args:
        open_stream: starts a StreamCalls call, given its metadata.
    """

    def __init__(
        self, channel: grpc.aio.Channel, open_stream: Callable[[Metadata | None], StreamHandle]
    ) -> None:
        self._channel = channel
        self._open = open_stream
        self._stream: CallStream | None = None
        self._next: CallStream | None = None
        self._metadata: Metadata | None = None
        self._streams: set[CallStream] = set()
        self._last_s = self._refused_until_s = -math.inf

    def call(
        self, rpc: Rpc[Any], request: bytes, timeout_s: float, metadata: Metadata | None
    ) -> Awaitable[bytes]:
        """Make a call and return its serialized response.

        Raises:
            AttemptFailedError, AioRpcError: the call failed.
        """
        if rpc.service == QUEUE_SERVICE and rpc.name not in _NEVER_CARRIED:
            stream = self._stream_for(len(request), metadata)
            if stream is not None:
                return stream.call(rpc.name, request, timeout_s)
        unary: Any = self._channel.unary_unary(f"/{rpc.service}/{rpc.name}", bytes, None)
        response: Awaitable[bytes] = unary(request, timeout=timeout_s, metadata=metadata)
        return response

    def _stream_for(self, size_bytes: int, metadata: Metadata | None) -> CallStream | None:
        """Return the stream if it can carry a request, and open the next stream if that is due."""
        now_s = asyncio.get_running_loop().time()
        is_busy, self._last_s = now_s - self._last_s < BUSY_S, now_s
        # A traced call needs its own metadata for its span.
        if size_bytes > CARRIED_MAX_BYTES or tracing.current is not None:
            return None
        if metadata != self._metadata:
            self._metadata = metadata
            self.leave()
        stream = self._stream
        is_old = stream and (stream.room_bytes < BODY_MAX_BYTES // 2 or now_s >= stream.renew_s)
        is_wanted = is_busy if stream is None else is_old
        if is_wanted and self._next is None and now_s >= self._refused_until_s:
            self._next = CallStream(self._open(metadata), self._accepted, self._left, self._ended)
            self._streams.add(self._next)
        return stream if stream is not None and size_bytes <= stream.room_bytes else None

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


@dataclass(eq=False, slots=True)
class _Call:
    """A call that has no response yet.

    Attributes:
        request: None once the server may have it, or no caller waits for the response.
        response: serialized.
        timer: ends the call at its deadline.
    """

    request: pb.StreamCallsRequest | None
    response: asyncio.Future[bytes]
    timer: asyncio.TimerHandle

    def fail(self, failure: Failure) -> None:
        """Fail the call; the failure is definite only if the request was not sent."""
        self.timer.cancel()
        if not self.response.done():
            # Not left to the caller, which runs later: the request could be sent before that.
            definite, self.request = self.request is not None, None
            self.response.set_exception(
                AttemptFailedError(replace(failure, error=failure.error.copy(), definite=definite))
            )


class CallStream:
    """A stream, and the calls that it carries once the server has accepted it.

    Args:
        stream: the gRPC call.
        on_accept, on_leave, on_end: called when it begins to take calls, when it stops taking
            them, and when it has ended.

    Attributes:
        room_bytes: what it may still carry; a proxy counts the whole stream as one request body.
        renew_s: when it is due for replacement.
        was_reset: it was cut while its connection stayed open, as a proxy does at its limit.
    """

    def __init__(
        self,
        stream: Any,
        on_accept: Callable[[CallStream], None],
        on_leave: Callable[[CallStream], None],
        on_end: Callable[[CallStream], None],
    ) -> None:
        self._stream = stream
        self._on_accept = on_accept
        self._on_leave = on_leave
        self._on_end = on_end
        self._loop = loop = asyncio.get_running_loop()
        self._calls: dict[int, _Call] = {}
        self._unsent: deque[_Call] = deque()
        self._wanted = asyncio.Event()
        self._last_number = 0
        self.was_reset = False
        self.room_bytes = BODY_MAX_BYTES
        self._leaves = False
        self.renew_s = loop.time() + RENEW_S
        self._is_used = True
        self._idle_timer = loop.call_later(IDLE_S, self._check_use)
        # gRPC ends a stream if a task is cancelled while it writes or reads, so callers do neither.
        self._writing: asyncio.Task[None] | None = None
        self._reading = start_soon(self._read(), loop, name="ddq calls, responses")

    @property
    def is_accepted(self) -> bool:
        """Return whether the server has accepted the stream.

        Nothing is written before: when a write fails, gRPC forgets why the server has rejected the
        stream, and the call would have an unknown outcome.
        """
        return self._writing is not None

    async def call(self, method: str, request: bytes, timeout_s: float) -> bytes:
        """Make a call and return its serialized response.

        Raises:
            AttemptFailedError: it failed, or got no response in time.
        """
        self._is_used = True
        self.room_bytes -= len(request) + ENVELOPE_MAX_BYTES
        self._last_number = number = self._last_number + 1
        message = pb.StreamCallsRequest(number=number, method=method, request=request)
        timeout = message.timeout
        timeout.seconds, timeout.nanos = divmod(int(timeout_s * 1e9), 1_000_000_000)
        # asyncio.timeout takes four times as long.
        timer = self._loop.call_later(timeout_s, self._expire, number)
        self._calls[number] = call = _Call(message, self._loop.create_future(), timer)
        self._unsent.append(call)
        self._wanted.set()
        try:
            return await call.response
        finally:
            if call.request is not None:
                # Withdraw an unsent request. A sent one keeps its timer even without a caller,
                # which is how a stuck stream is noticed.
                call.request = None
                timer.cancel()
                self._calls.pop(number, None)

    def _expire(self, number: int) -> None:
        # The stream itself may be stuck, so the next call uses another.
        self.leave()
        self._calls.pop(number).fail(_NO_RESPONSE)

    def leave(self) -> None:
        """Accept no more calls, and close once the pending ones have finished."""
        if not self._leaves:
            self._leaves = True
            self._wanted.set()
            self._on_leave(self)

    def close(self, failure: Failure) -> None:
        """Close at once, failing the pending calls."""
        self._end(failure)
        self._reading.cancel()

    def _check_use(self) -> None:
        if not self._is_used and not self._calls:
            if self._leaves:
                # The server has stopped reading, or does not end the stream after its close.
                self.close(_NO_RESPONSE)
                return
            self.leave()
        self._is_used = False
        self._idle_timer = self._loop.call_later(IDLE_S, self._check_use)

    def _end(self, failure: Failure) -> None:
        self.leave()
        self._idle_timer.cancel()
        if self._writing is not None:
            self._writing.cancel()
        for call in self._calls.values():
            call.fail(failure)
        self._calls.clear()
        self._on_end(self)

    async def _write(self) -> None:
        # If the stream has ended, _read fails the calls.
        with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            while self._unsent or not self._leaves:
                while self._unsent:
                    call = self._unsent.popleft()
                    request, call.request = call.request, None
                    if request is not None:
                        await self._stream.write(request)
                self._wanted.clear()
                if not self._leaves:
                    await self._wanted.wait()
            await self._stream.done_writing()

    async def _read(self) -> None:
        why = "the server closed the stream before it responded"
        try:
            while (response := await self._stream.read()) is not EOF:
                if response is None:
                    # gRPC could not parse the message, so it cannot be matched to a call.
                    self._stream.cancel()
                    self._end(unreadable_reply())
                    return
                self._receive(response)
        except grpc.aio.AioRpcError as error:
            why = f"the stream to the server failed: {error.code().name}: {error.details()}"
            self.was_reset = "RST_STREAM" in why
        self._end(transport_failure(grpc.StatusCode.UNAVAILABLE, why))

    def _receive(self, response: pb.StreamCallsResponse) -> None:
        if response.accepted:
            self._writing = start_soon(self._write(), self._loop, name="ddq calls, requests")
            if not self._leaves:
                self._on_accept(self)
            return
        if response.draining:
            self.leave()
            return
        if (call := self._calls.pop(response.number, None)) is None:
            return  # The call has expired.
        call.timer.cancel()
        if call.response.done():
            return  # Its caller was cancelled.
        if response.HasField("status"):
            call.response.set_exception(AttemptFailedError(failure_of_status(response.status)))
        else:
            call.response.set_result(response.response)


class StreamHandle:
    """Holds the only reference to a streaming gRPC call, so that a closing channel can free it.

    gRPC keeps a closed channel alive while any of its call objects exists, even a finished one.
    Such a channel continues to reconnect, and its connectivity watch stays pending. When the call
    is finally freed, gRPC logs "Event loop is closed" if the watch's event loop is gone.
    """

    def __init__(self, call: Any) -> None:
        self._call = call
        self._error: BaseException | None = None

    async def release(self) -> None:
        """End the call and free it. The handle then acts as the finished call."""
        self.cancel()
        try:
            # A finished call responds without waiting, so a cancellation here is the call's own.
            await self.read()
        except (grpc.aio.AioRpcError, asyncio.CancelledError) as error:
            self._error = error
        self._call = None

    def done(self) -> bool:
        """Return whether the call has ended."""
        return self._call is None or bool(self._call.done())

    def cancel(self) -> None:
        """End the call at once."""
        if self._call is not None:
            self._call.cancel()

    async def initial_metadata(self) -> None:
        """Wait until the server accepts or ends the call."""
        if self._call is not None:
            await _without_frames(self._call.initial_metadata())

    async def read(self) -> Any:
        """Return the next response or EOF, or raise the error that ended the call."""
        if self._call is not None:
            return await _without_frames(self._call.read())
        if self._error is not None:
            raise self._error
        return grpc.aio.EOF

    async def write(self, request: object) -> None:
        """Send a request. Raises InvalidStateError if the call has ended."""
        if self._call is None:
            raise asyncio.InvalidStateError("the call has ended")
        await _without_frames(self._call.write(request))

    async def done_writing(self) -> None:
        """Tell the server that no more requests follow."""
        if self._call is not None:
            await _without_frames(self._call.done_writing())


async def _without_frames(operation: Awaitable[Any]) -> Any:
    try:
        return await operation
    except (grpc.aio.AioRpcError, asyncio.CancelledError, asyncio.InvalidStateError) as error:
        drop_frames(error)
        raise


def drop_frames(error: BaseException) -> None:
    """Remove the frames from an exception that a gRPC call raised; they refer to the call."""
    error.__traceback__ = error.__context__ = None
