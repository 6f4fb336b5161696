"""The path from gRPC to a handler: admit, authenticate, read, parse, authorize, handle.

A call arrives in one of two ways: as a gRPC call (``Method.serve``), or as a message of a
StreamCalls stream (``Multiplexer``), which costs less than half as much. Both lead to
``Method.dispatch``, so they have the same access rules, limits, metrics and errors.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any

import grpc
import grpc.aio
from google.protobuf.descriptor_pool import Default
from google.protobuf.message import DecodeError
from grpc.aio import EOF

from ddq.access import AccessControl, Caller, Waiting, rule_of
from ddq.base.spawning import start_soon
from ddq.config import Settings
from ddq.errors import DdqError, InvalidArgument, Overloaded
from ddq.server.overload.admission import PUBLIC, Admission, Transfers, this_task
from ddq.server.overload.connections import Connections
from ddq.server.overload.shedding import SERVICE, AdmissionHandler, enable_shedding
from ddq.server.status import HandlerFailedError, abort, abort_with, leave_if_late, to_status
from ddq.server.throttled_log import ThrottledLog
from ddq.server.transport.auth import MethodAccess
from ddq.server.transport.handler import STREAM_CALLS, RpcHandler, RunningCalls
from ddq.server.transport.map_limits import LARGE_BYTES, MapSizes
from ddq.server.workers.tracker import current_peer
from ddq.telemetry.metrics import Metrics, null_metrics
from ddq.v1 import delay_queue_service_pb2 as pb

log = logging.getLogger(__name__)

PUBLIC_REQUEST_MAX_S = 5.0
"""Timeout for reading a request that needs no token. It limits how long an anonymous client can
hold memory with incomplete requests."""
BORROWED = {
    "grpc.health.v1.Health": {"Check", "Watch"},
    "grpc.reflection.v1alpha.ServerReflection": {"ServerReflectionInfo"},
}
"""The served methods of gRPC's own services. Their packages also declare methods whose
handlers only raise, such as Health/List. Left unregistered, these get UNIMPLEMENTED from gRPC."""
DEADLINE_EXCEEDED = grpc.StatusCode.DEADLINE_EXCEEDED
NANOS_PER_SECOND = 1_000_000_000
UNANSWERED_MAX_COUNT = 1_000
"""A stream is not read while this many of its calls are in flight."""
_UNWATCHED = contextlib.nullcontext()

Dispatch = Callable[[Any, bytes, float | None], Awaitable[Any]]
Write = Callable[[pb.StreamCallsResponse], Awaitable[None]]


class Registrar:
    """Stands in for the server in the generated ``add_*Servicer_to_server`` functions.

    Args:
        access: None allows every client everything.
        connections: decides whether a StreamCalls stream may open.
    """

    def __init__(
        self,
        server: grpc.aio.Server,
        admission: Admission,
        metrics: Metrics | None = None,
        calls: RunningCalls | None = None,
        *,
        access: AccessControl | None = None,
        connections: Connections | None = None,
    ) -> None:
        self.server = server
        self.admission = admission
        self.metrics = metrics or null_metrics()
        self.calls = calls or RunningCalls()
        self.access = access
        self.multiplexer = Multiplexer({}, admission, connections)

    def add_generic_rpc_handlers(self, handlers: Sequence[object]) -> None:
        """Do nothing: the same handlers are passed to add_registered_method_handlers."""

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Any]) -> None:
        """Register the methods of one service."""
        by_path: dict[str, Any] = {}
        for name, handler in handlers.items():
            if name not in BORROWED.get(service, handlers):
                continue
            method = Method(self, service, name, handler)
            # Every request is declared as a stream, which is the same on the wire. Otherwise gRPC
            # would read it before the call can be rejected or timed out.
            declare: Any = grpc.stream_unary_rpc_method_handler
            if handler.response_streaming:
                declare = grpc.stream_stream_rpc_method_handler
            elif STREAM_CALLS in handlers and name != "Retrieve":
                self.multiplexer.methods[name] = method.dispatch
            by_path[f"/{service}/{name}"] = declare(method.serve)
        admitting = AdmissionHandler(by_path, self.admission)
        self.server.add_generic_rpc_handlers((admitting,))
        if service == SERVICE.full_name:
            enable_shedding(self.server, admitting, self.admission)


class Method:
    """Serves one RPC method, given its grpc.RpcMethodHandler.

    Raises:
        LookupError: the method has no access rule.
    """

    def __init__(self, registrar: Registrar, service: str, name: str, handler: Any) -> None:
        self._path = path = f"{service}/{name}"
        self._name = name
        self._form = handler
        self._handler = handler.unary_unary or handler.unary_stream or handler.stream_stream
        if name == STREAM_CALLS:
            self._handler = registrar.multiplexer.serve
        self._admission = registrar.admission
        self._transfers = registrar.admission.transfers
        self._calls = registrar.calls
        self._metrics = registrar.metrics
        access = None if rule_of(path).public else registrar.access
        self._access = MethodAccess(path, access, self._metrics) if access else None
        self._log = ThrottledLog(log)
        self._maps = MapSizes(Default().FindServiceByName(service).methods_by_name[name].input_type)

    async def serve(self, _: object, context: Any) -> bytes | None:
        """Run a call for gRPC, and turn an error or an interruption into its status."""
        if context.time_remaining() == 0:
            self._metrics.rpcs.labels(self._name, DEADLINE_EXCEEDED.name, "").inc()
            raise asyncio.CancelledError
        task = this_task()
        code, message = grpc.StatusCode.UNAVAILABLE, "the server is stopping"
        try:
            if self._calls.register(task, is_stream=self._form.response_streaming):
                try:
                    return await self.dispatch(context)
                except (DdqError, HandlerFailedError) as error:
                    await abort(context, error)
        except (asyncio.CancelledError, TimeoutError) as error:
            if isinstance(error, TimeoutError) or self._transfers.is_stalled():
                code = DEADLINE_EXCEEDED
                message = "the client did not send its request in time; the call had no effect"
                self._metrics.rpcs.labels(self._name, code.name, "").inc()
            elif task in self._calls.tasks:
                raise  # The client has gone, or its deadline has passed.
            else:
                task.uncancel()
        finally:
            self._calls.tasks.pop(task, None)
        # An error that was already being sent stays the call's status.
        with contextlib.suppress(grpc.aio.UsageError):
            await abort_with(context, code, message)
        return None

    async def dispatch(
        self, context: Any, data: bytes | None = None, remaining_s: float | None = None
    ) -> bytes | None:
        """Run one call and return its serialized reply, or None if the replies were streamed.

        Args:
            context: of the call, or of the stream that it is multiplexed on.
            data: the request of a multiplexed call; None reads the request from ``context``.
            remaining_s: the timeout of a multiplexed call.

        Raises:
            DdqError, HandlerFailedError: the status of the call.
        """
        admission, access, peer = self._admission, self._access, context.peer()
        if error := admission.enter(self._name, peer):
            raise error
        current_peer.set(peer)
        request, metadata, reserved_bytes = None, None, 0
        try:
            # Before the read, so that the request of an unknown caller costs nothing.
            caller = access.authenticate(context) if access else None
            if not self._form.request_streaming:
                if data is None:
                    reading = context.read()
                    if self._name in PUBLIC:
                        reading = asyncio.wait_for(reading, PUBLIC_REQUEST_MAX_S)
                    data = await reading
                    self._transfers.received()
                    remaining_s, metadata = context.time_remaining(), context.invocation_metadata
                request = self._accept(context, caller, data)
                if error := admission.reserve_bytes(self._name, len(data)):
                    raise error
                reserved_bytes, data = len(data), None
            with (
                access.watch(context, request) if access and access.waits else _UNWATCHED as waiting
            ):
                if self._form.response_streaming:
                    await self._stream(context, request, caller, waiting)
                    return None
                if isinstance(self._handler, RpcHandler):
                    response = await self._handler.handle(request, remaining_s, metadata)
                else:
                    response = await self._handler(request, context)
            reply: bytes = response.SerializeToString()
            self._transfers.sending(peer, len(reply))
            return reply
        finally:
            admission.leave(peer, reserved_bytes)

    def _accept(self, context: Any, caller: Caller | None, data: Any) -> Any:
        """Parse and authorize a request, given its bytes or EOF."""
        try:
            if data is EOF or (len(data) >= LARGE_BYTES and not self._maps.are_fine(data)):
                raise self._malformed(context)
            request = self._form.request_deserializer(data)
        except DecodeError:
            # gRPC would answer UNKNOWN and log a traceback for each.
            raise self._malformed(context) from None
        if self._access and caller:
            self._access.authorize(context, caller, request)
        return request

    async def _stream(
        self, context: Any, request: Any, caller: Caller | None, waiting: Waiting | None
    ) -> None:
        """Run a handler that streams its replies."""

        async def requests() -> AsyncIterator[Any]:
            message = await context.read()
            if message is not EOF:
                self._transfers.received()
            while message is not EOF:
                message = self._accept(context, caller, message)
                if waiting is not None and not waiting.topics:
                    waiting.topics = waiting.rule.named(message)
                yield message
                message = await context.read()

        if self._form.request_streaming:
            # Tells a client that is replacing its stream that the new one was accepted.
            await context.send_initial_metadata(())
            request = requests()
        timed = _TimedWrites(context, self._transfers)
        if isinstance(self._handler, RpcHandler):
            await self._handler.handle(request, context.time_remaining(), write=timed.write)
            return
        replies = self._handler(request, timed)
        if hasattr(replies, "__aiter__"):
            async for reply in replies:
                await timed.write(reply)
        else:
            await replies

    def _malformed(self, context: Any) -> InvalidArgument:
        # A call that has expired has no request either.
        leave_if_late(context)
        self._log.warning(
            self._path,
            "could not parse a request from %(peer)s to %(method)s",
            {"peer": context.peer(), "method": self._path},
        )
        error = InvalidArgument(
            f"the request is not a valid message for {self._path}; check that the client was "
            "generated from ddq's .proto files"
        )
        # An RpcHandler that reads a stream gets the error, and counts it itself.
        if not (self._form.request_streaming and isinstance(self._handler, RpcHandler)):
            self._metrics.rpcs.labels(self._name, error.code.name, error.reason).inc()
        return error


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
        """Serve one stream until its client closes it. Each call runs as a separate task.

        Raises:
            Overloaded: the stream would take a connection that the server cannot spare.
        """
        connections, write = self._connections, context.write
        calls: set[asyncio.Task[None]] = set()
        with connections.holding(context.peer()) as may_hold:
            if not may_hold:
                raise Overloaded(
                    "the server is short of connections (connections_max_count); send unary calls"
                )
            takes_connection = not connections.is_shared(context.peer())
            self._streams.add(write)
            try:
                await write(pb.StreamCallsResponse(accepted=True))
                async for request in requests:
                    while len(calls) >= UNANSWERED_MAX_COUNT:
                        await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
                    calls.add(start_soon(self._run(request, context, calls)))
                    if takes_connection and connections.is_short:
                        takes_connection = False
                        await write(pb.StreamCallsResponse(draining=True))
                if calls:
                    await asyncio.wait(calls)
            finally:
                self._streams.discard(write)
                for call in calls:
                    call.cancel()

    async def _run(
        self, request: pb.StreamCallsRequest, context: Any, calls: set[asyncio.Task[None]]
    ) -> None:
        """Run one multiplexed call, write its response, and remove it from ``calls``."""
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
            # Free the request: admission has released its bytes, and a slow client may block the
            # write for long.
            del request
            await context.write(response)
        except grpc.aio.InternalError:
            pass  # The client has gone, and the stream closes too.
        finally:
            # A done callback would cost another turn of the event loop.
            calls.discard(task := this_task())
            admission.ended(task, multiplexed=True)


class _TimedWrites:
    """A stream's context whose writes take turns, and time out if the client does not read."""

    def __init__(self, context: Any, transfers: Transfers) -> None:
        self._context = context
        self._transfers = transfers
        # gRPC allows one write at a time.
        self._writing = asyncio.Lock()
        self.peer = functools.cache(context.peer)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    async def write(self, message: Any) -> None:
        async with self._writing:
            data = message.SerializeToString()
            self._transfers.sending(self.peer(), len(data))
            await self._context.write(data)
            self._transfers.end(this_task())
