"""One StreamCalls stream, which carries unary calls as messages."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import grpc
import grpc.aio
from google.protobuf.duration_pb2 import Duration
from grpc.aio import EOF

from ddq.client.rpc.items import BODY_MAX_BYTES
from ddq.client.rpc.status import (
    AttemptFailedError,
    Failure,
    failure_of_status,
    transport_failure,
    unreadable_reply,
)
from ddq.spawning import start_soon
from ddq.v1 import delay_queue_service_pb2 as pb

IDLE_S = 10.0
"""A stream that has carried nothing for so long is closed, up to as much later."""
RENEW_S = 60.0
"""After this long another stream takes its place, so that a load balancer can choose again."""
ENVELOPE_MAX_BYTES = 64
"""What the stream adds to a request."""
NANOS_PER_SECOND = 1_000_000_000
_NO_ANSWER = transport_failure(
    grpc.StatusCode.DEADLINE_EXCEEDED, "the server did not respond before the deadline"
)


@dataclass(eq=False, slots=True)
class _Call:
    """A call that has no answer yet.

    Attributes:
        request: None: the server may have got it, or no caller waits for the answer.
        answer: the response, serialized.
        timer: ends the call at its deadline.
    """

    request: pb.StreamCallsRequest | None
    answer: asyncio.Future[bytes]
    timer: asyncio.TimerHandle

    def fail(self, failure: Failure) -> None:
        """Fail the call; the failure is definite only if the request was not sent."""
        if not self.answer.done():
            # Not left to the caller, which runs later: the request could be sent before that.
            definite, self.request = self.request is not None, None
            self.answer.set_exception(
                AttemptFailedError(replace(failure, error=failure.error.copy(), definite=definite))
            )


class CallStream:
    """A stream, and the calls that it carries once the server has accepted it.

    Args:
        stream: the call of gRPC.
        on_accept: called when it takes calls.
        on_leave: called when it takes no more calls.
        on_end: called when it has ended.

    Attributes:
        room_bytes: what it may still carry; a proxy counts the whole stream as one request body.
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
        self._renew_s = loop.time() + RENEW_S
        self._is_used = True
        self._idle_timer = loop.call_later(IDLE_S, self._check_use)
        # gRPC ends a stream when a task that writes or reads is cancelled, so that no caller does.
        self._writing: asyncio.Task[None] | None = None
        self._reading = start_soon(self._read(), loop, name="ddq calls, responses")

    @property
    def is_accepted(self) -> bool:
        """Return whether the server has accepted the stream.

        Nothing is written before: when a write fails, gRPC forgets why the server has rejected the
        stream, and the call would have an unknown outcome.
        """
        return self._writing is not None

    @property
    def is_old(self) -> bool:
        """Return whether the stream is due for replacement."""
        return self.room_bytes < BODY_MAX_BYTES // 2 or self._loop.time() >= self._renew_s

    async def call(self, method: str, request: bytes, timeout_s: float) -> bytes:
        """Makes a call; returns its response, serialized.

        Raises:
            AttemptFailedError: it failed, or has no answer in time.
        """
        self._is_used = True
        self.room_bytes -= len(request) + ENVELOPE_MAX_BYTES
        self._last_number = number = self._last_number + 1
        seconds = int(timeout_s)
        timeout = Duration(seconds=seconds, nanos=int((timeout_s - seconds) * NANOS_PER_SECOND))
        message = pb.StreamCallsRequest(
            number=number, method=method, request=request, timeout=timeout
        )
        # asyncio.timeout takes four times as long.
        timer = self._loop.call_later(timeout_s, self._expire, number)
        self._calls[number] = call = _Call(message, self._loop.create_future(), timer)
        self._unsent.append(call)
        self._wanted.set()
        try:
            return await call.answer
        finally:
            if call.request is not None:
                # It is not sent any more. One that was sent keeps its timer, also when its caller
                # has gone: that is how a stuck stream is noticed.
                call.request = None
                self._take(number)

    def _take(self, number: int) -> _Call | None:
        """Remove and return a call, if it is still pending."""
        call = self._calls.pop(number, None)
        if call is not None:
            call.timer.cancel()
        return call

    def _expire(self, number: int) -> None:
        # Should it be the stream that is stuck, the next call takes another one.
        self.leave()
        if call := self._take(number):
            call.fail(_NO_ANSWER)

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
                # The server does not read, or does not end what its client has closed.
                self.close(_NO_ANSWER)
                return
            self.leave()
        self._is_used = False
        self._idle_timer = self._loop.call_later(IDLE_S, self._check_use)

    def _end(self, failure: Failure) -> None:
        self.leave()
        self._idle_timer.cancel()
        if self._writing is not None:
            self._writing.cancel()
        for number in tuple(self._calls):
            if call := self._take(number):
                call.fail(failure)
        self._on_end(self)

    async def _write(self) -> None:
        # Where the stream has ended, its reader notices.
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
                    # gRPC could not parse it, so that the call that it answers is not known.
                    self._stream.cancel()
                    self._end(unreadable_reply())
                    return
                self._answer(response)
        except grpc.aio.AioRpcError as error:
            why = f"the stream to the server failed: {error.code().name}: {error.details()}"
            self.was_reset = "RST_STREAM" in why
        self._end(transport_failure(grpc.StatusCode.UNAVAILABLE, why))

    def _answer(self, response: pb.StreamCallsResponse) -> None:
        if response.accepted:
            self._writing = start_soon(self._write(), self._loop, name="ddq calls, requests")
            if not self._leaves:
                self._on_accept(self)
            return
        if response.draining:
            self.leave()
            return
        call = self._take(response.number)
        if call is None or call.answer.done():
            # Its caller has gone.
            return
        if response.HasField("status"):
            call.answer.set_exception(AttemptFailedError(failure_of_status(response.status)))
        else:
            call.answer.set_result(response.response)
