"""StreamCalls: unary calls multiplexed as messages of one stream.

A message costs less than half as much as a gRPC call. Each runs as a task of its own through
``Method.dispatch``, with the same access rules, limits, metrics and errors as a unary call.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import grpc.aio

from ddq.config import Settings
from ddq.errors import DdqError, InvalidArgument, Overloaded
from ddq.server.overload.admission import Admission
from ddq.server.overload.connections import Connections
from ddq.server.status import HandlerFailedError, to_status
from ddq.server.transport.handler import STREAM_CALLS
from ddq.v1 import delay_queue_service_pb2 as pb

NANOS_PER_SECOND = 1_000_000_000
UNANSWERED_MAX_COUNT = 1_000
"""A stream is not read while this many of its calls are in flight."""

Dispatch = Callable[[Any, bytes, float | None], Awaitable[Any]]
Write = Callable[[pb.StreamCallsResponse], Awaitable[None]]


class Multiplexer:
    """Serves the StreamCalls streams of one server.

    Attributes:
        methods: ``Method.dispatch`` of each RPC that may be multiplexed, by name.
    """

    def __init__(
        self,
        methods: dict[str, Dispatch],
        admission: Admission,
        connections: Connections | None = None,
    ) -> None:
        self._connections = connections or Connections(Settings())
        self.methods = methods
        self._admission = admission
        self._streams: set[Write] = set()

    async def end(self) -> None:
        """Ask the clients to send no more calls on their streams."""
        draining = pb.StreamCallsResponse(draining=True)
        # A stream may close meanwhile.
        await asyncio.gather(*[write(draining) for write in self._streams], return_exceptions=True)

    async def serve(self, requests: AsyncIterator[pb.StreamCallsRequest], context: Any) -> None:
        """Serve one stream until its client closes it.

        Raises:
            Overloaded: the stream would take a connection that the server cannot spare.
        """
        with self._connections.holding(context.peer()) as may_hold:
            if not may_hold:
                raise Overloaded(
                    "the server is short of connections (connections_max_count); send unary calls"
                )
            await self._serve(requests, context)

    async def _serve(self, requests: AsyncIterator[pb.StreamCallsRequest], context: Any) -> None:
        calls: set[asyncio.Task[None]] = set()
        writing = asyncio.Lock()
        takes_connection = not self._connections.is_shared(context.peer())

        async def write(response: pb.StreamCallsResponse) -> None:
            # gRPC allows one write at a time.
            async with writing:
                await context.write(response)

        self._streams.add(write)
        try:
            await write(pb.StreamCallsResponse(accepted=True))
            async for request in requests:
                while len(calls) >= UNANSWERED_MAX_COUNT:
                    await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
                call = asyncio.create_task(self._run(request, context, write))
                calls.add(call)
                call.add_done_callback(calls.discard)
                if takes_connection and self._connections.is_short:
                    takes_connection = False
                    await write(pb.StreamCallsResponse(draining=True))
            while calls:
                await asyncio.wait(calls)
        finally:
            self._streams.discard(write)
            for call in calls:
                call.cancel()

    async def _run(self, request: pb.StreamCallsRequest, context: Any, write: Write) -> None:
        admission, dispatch = self._admission, self.methods.get(request.method)
        response = pb.StreamCallsResponse(number=request.number)
        try:
            try:
                name = request.method if dispatch else STREAM_CALLS
                if overload := admission.admit(name, multiplexed=True):
                    raise overload
                if dispatch is None:
                    raise InvalidArgument(
                        f"{STREAM_CALLS} does not support the method {request.method!r}; it "
                        f"supports {', '.join(sorted(self.methods))}"
                    )
                timeout_s = None
                if request.HasField("timeout"):
                    timeout_s = request.timeout.seconds + request.timeout.nanos / NANOS_PER_SECOND
                response.response = await dispatch(context, request.request, timeout_s)
            except (DdqError, HandlerFailedError) as error:
                response.status.CopyFrom(to_status(error))
                admission.transfers.sending(context.peer(), response.ByteSize())
            # Its bytes are no longer counted, and the write may wait long for a slow client.
            del request
            await write(response)
        except grpc.aio.InternalError:
            pass  # The client has gone, and the stream closes too.
        finally:
            admission.multiplexed_ended()
