"""A client's streams: StreamCalls, which carries unary calls, and StreamRetrieve.

A message on StreamCalls costs less than half as much as a unary call. The stream opens when two
calls come close together, and closes when idle. Calls stay unary until the server accepts it.
Deadlines, errors and outcomes are the same either way.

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
from ddq.base.spawning import start_soon
from ddq.client.access import Metadata
from ddq.client.rpc.batch import BODY_MAX_BYTES
from ddq.client.rpc.methods import ENQUEUE, Rpc
from ddq.client.rpc.status import (
    AttemptFailedError,
    Failure,
    Route,
    failure_of_rpc_error,
    failure_of_status,
    transport_failure,
    unreadable_reply,
)
from ddq.config import MIB
from ddq.errors import DdqError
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


def start_stream(channel: grpc.aio.Channel, name: str, metadata: Metadata | None) -> Any:
    """Start a call of StreamCalls or StreamRetrieve."""
    serialize = getattr(pb, f"{name}Request").SerializeToString
    parse = getattr(pb, f"{name}Response").FromString
    method: Any = channel.stream_stream(f"/{QUEUE_SERVICE}/{name}", serialize, parse)
    return method(metadata=metadata)


class Multiplexer:
    """Chooses the StreamCalls stream or a unary call for each request of one channel.

    Attributes:
        streams: those that have not ended.
    """

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel
        self._stream: CallStream | None = None
        self._next: CallStream | None = None
        self._metadata: Metadata | None = None
        self.streams: set[CallStream] = set()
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
            call = start_stream(self._channel, "StreamCalls", metadata)
            self._next = CallStream(call, self._accepted, self._left, self._ended)
            self.streams.add(self._next)
        return stream if stream is not None and size_bytes <= stream.room_bytes else None

    def leave(self) -> None:
        """Let the open streams finish their calls and close."""
        for stream in (self._stream, self._next):
            if stream is not None:
                stream.leave()

    def close(self, failure: Failure) -> None:
        """Close all streams, failing their calls."""
        for stream in tuple(self.streams):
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
        self.streams.discard(stream)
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
        is_accepted: whether the server has accepted it. Nothing is written before that: after a
            failed write, gRPC forgets why the stream was rejected, and the outcome is unknown.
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
        self._tasks = [start_soon(self._read(stream), loop, name="ddq calls, responses")]
        self.is_accepted = False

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
        if self._stream is None:
            return
        self.leave()
        self._idle_timer.cancel()
        # Nothing may keep the gRPC call, not even the frames of these tasks; see drop_frames.
        self._stream.cancel()
        while self._tasks:
            self._tasks.pop().cancel()
        self._stream = None
        for call in self._calls.values():
            call.fail(failure)
        self._calls.clear()
        self._on_end(self)

    def _check_use(self) -> None:
        if not self._is_used and not self._calls:
            if self._leaves:
                # The server has stopped reading, or does not end the stream after its close.
                self.close(_NO_RESPONSE)
                return
            self.leave()
        self._is_used = False
        self._idle_timer = self._loop.call_later(IDLE_S, self._check_use)

    async def _write(self, stream: Any) -> None:
        # If the stream has ended, _read fails the calls.
        with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            while self._unsent or not self._leaves:
                while self._unsent:
                    call = self._unsent.popleft()
                    request, call.request = call.request, None
                    if request is not None:
                        await stream.write(request)
                self._wanted.clear()
                if not self._leaves:
                    await self._wanted.wait()
            await stream.done_writing()

    async def _read(self, stream: Any) -> None:
        why = "the server closed the stream before it responded"
        try:
            while (response := await stream.read()) is not EOF:
                if response is None:
                    # gRPC could not parse the message, so it cannot be matched to a call.
                    self.close(unreadable_reply())
                    return
                self._receive(response)
        except grpc.aio.AioRpcError as error:
            why = f"the stream to the server failed: {error.code().name}: {error.details()}"
            self.was_reset = "RST_STREAM" in why
        self.close(transport_failure(grpc.StatusCode.UNAVAILABLE, why))

    def _receive(self, response: pb.StreamCallsResponse) -> None:
        if response.accepted:
            self.is_accepted = True
            writing = self._write(self._stream)
            self._tasks.append(start_soon(writing, self._loop, name="ddq calls, requests"))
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


class RetrieveStream:
    """One StreamRetrieve call; see StreamCall. Its channel frees the gRPC call when it closes.

    Args:
        explain: returns the error to raise for the failure that has ended the call.
    """

    def __init__(self, call: Any, route: Route, explain: Callable[[Failure], DdqError]) -> None:
        self._call = call
        self._route = route
        self._explain = explain
        self._last: Any = EOF

    def done(self) -> bool:
        """Return whether the call has ended."""
        return self._call is None or bool(self._call.done())

    def cancel(self) -> None:
        """End the call at once."""
        if self._call is not None:
            self._call.cancel()

    async def release(self) -> None:
        """End the call and free it; see drop_frames. A later read() tells how it has ended."""
        self.cancel()
        try:
            last = await self._run("read")
        except asyncio.CancelledError as error:
            # A finished call responds without waiting, so this cancellation is the call's own.
            last = error
        self._last = last if isinstance(last, BaseException) else EOF
        self._call = None

    async def has_begun(self) -> bool:
        """Wait until the server accepts or ends the call; return whether it accepted."""
        await self._run("initial_metadata")
        return not self.done()

    async def write(self, message: pb.StreamRetrieveRequest) -> None:
        """Send a message. If the call has ended, read() reports why."""
        await self._run("write", message)

    async def close_requests(self) -> None:
        """Close the call gracefully."""
        await self._run("done_writing")

    async def read(self) -> pb.StreamRetrieveResponse | None:
        """Return the next reply, or None at the end."""
        reply = await self._run("read")
        if isinstance(reply, grpc.aio.AioRpcError):
            raise self._explain(failure_of_rpc_error(reply)) from reply
        if isinstance(reply, asyncio.CancelledError):
            raise transport_failure(grpc.StatusCode.CANCELLED, "the call was cancelled").error
        if reply is None:
            # gRPC could not parse it. As a normal end, this would leave its leases unrecovered.
            raise unreadable_reply().error
        self._route.has_worked = True
        return reply if isinstance(reply, pb.StreamRetrieveResponse) else None

    async def _run(self, method: str, *arguments: object) -> Any:
        """Call a method of the gRPC call, and return its result or the error that ended it."""
        if self._call is None:
            return self._last
        try:
            return await getattr(self._call, method)(*arguments)
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError, asyncio.CancelledError) as error:
            drop_frames(error)
            if isinstance(error, asyncio.CancelledError) and is_task_cancelled():
                raise
            return error


def is_task_cancelled() -> bool:
    """Tell a cancellation of this task from that of a gRPC call, which raises the same error."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


def drop_frames(error: BaseException) -> None:
    """Remove the frames from an exception that a gRPC call raised, so that the call can be freed.

    gRPC keeps a closed channel alive while any of its call objects exists, even a finished one.
    Such a channel continues to reconnect, and its connectivity watch stays pending. When the call
    is finally freed, gRPC logs "Event loop is closed" if the watch's event loop is gone.
    """
    error.__traceback__ = error.__context__ = None
