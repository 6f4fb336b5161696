"""Stands in for the server of gRPC, and connects the real client to the real services."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Any
from unittest import mock

import grpc
from google.protobuf.message_factory import GetMessageClass
from grpc_health.v1.health_pb2 import HealthCheckResponse
from grpc_status import rpc_status

from chaos.simulation.machine.channel import BEGUN, PING, Status
from chaos.simulation.machine.network import End, Network
from ddq.client import Client
from ddq.errors import DdqError, Unimplemented
from ddq.server.overload.admission import Admission
from ddq.server.services.admin import AdminService
from ddq.server.services.queue import QueueService
from ddq.server.status import HandlerFailedError, to_status
from ddq.server.transport.dispatch import Multiplexer
from ddq.server.transport.handler import STREAM_CALLS, CallFactory, servicer
from ddq.store.runtime.open import Store
from ddq.telemetry.health import Health
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1.delay_queue_admin_service_pb2_grpc import DelayQueueAdminServiceServicer
from ddq.v1.delay_queue_service_pb2_grpc import DelayQueueServiceServicer

PORT = 50051
_PARSERS = {
    method.name: GetMessageClass(method.input_type).FromString
    for module in (admin_pb, pb)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def address(servers: Sequence[str]) -> str:
    """Return the address of these hosts, in the order in which a client tries them."""
    return "ipv4:" + ",".join(f"{server}:{PORT}" for server in servers)


class _Context:
    """The server's side of one call; see grpc.aio.ServicerContext and channel.py."""

    def __init__(self, end: End) -> None:
        self.end = end
        self.inbox: asyncio.Queue[Any] = asyncio.Queue()

    def peer(self) -> str:
        return self.end.peer.process.name if self.end.peer else ""

    async def write(self, reply: Any) -> None:
        self.end.send((reply.SerializeToString(),))

    async def requests(self, name: str) -> AsyncIterator[Any]:
        while (data := await self.inbox.get()) is not None:
            yield _PARSERS[name](bytes(data))


class _Server:
    """Runs the real handlers, with the real multiplexing and without the access rules."""

    def __init__(
        self, network: Network, store: Store, service: QueueService, health: Health | None
    ) -> None:
        self._process, self._health = network.loop.current, health
        settings, calls = store.settings, CallFactory(store.settings, store.clock)
        self._handlers = vars(servicer(service, DelayQueueServiceServicer, calls))
        methods: Any = {name: partial(self._dispatch, name) for name in self._handlers}
        admin = AdminService(store, service.workers)
        self._handlers |= vars(servicer(admin, DelayQueueAdminServiceServicer, calls))
        admission = Admission(settings, store.metrics)
        self._multiplexer = Multiplexer(methods, admission)

    def accept(self, end: End) -> None:
        def open_call(message: Any) -> None:
            if message == PING:
                end.send(PING)
                return
            context, (path, timeout_s) = _Context(end), message
            task = self._process.start(self._respond(context, path.rpartition("/")[2], timeout_s))
            end.on_message, end.on_close = context.inbox.put_nowait, task.cancel

        end.on_message = open_call

    async def _respond(self, context: _Context, name: str, timeout_s: float | None) -> None:
        end = context.end
        try:
            if timeout_s is not None:
                data = bytes(await context.inbox.get())
                end.send((await self._dispatch(name, context, data, timeout_s),))
                return
            if name == STREAM_CALLS and end.address[0] != self._process.host:
                raise Unimplemented("the balancer chooses a server for each call")
            end.send(BEGUN)
            if name == STREAM_CALLS:
                await self._multiplexer.serve(context.requests(name), context)
            else:
                await self._handlers[name].handle(context.requests(name), None, write=context.write)
            end.send(Status(grpc.StatusCode.OK))
        except DdqError as error:
            status = rpc_status.to_status(to_status(error))
            end.send(Status(status.code, status.details, status.trailing_metadata))

    async def _dispatch(self, name: str, _: object, data: bytes, timeout_s: float) -> bytes:
        reply: Any
        if name == "Check":
            is_ready = self._health is None or self._health.readiness().ready
            reply = HealthCheckResponse(status="SERVING" if is_ready else "NOT_SERVING")
        else:
            try:
                reply = await self._handlers[name].handle(_PARSERS[name](data), timeout_s)
            except HandlerFailedError as error:
                # The multiplexer would only tell the client, but a crash must end the simulation.
                self._process.start(_raise(error.__cause__ or error))
                raise
        return bytes(reply.SerializeToString())


async def _raise(error: BaseException) -> None:
    raise error


def serve(
    network: Network, store: Store, service: QueueService, health: Health | None = None
) -> None:
    """Open the port of the running process. Without ``health``, the server claims to be serving."""
    process = network.loop.current
    server = _Server(network, store, service, health)
    network.listeners[process.host, PORT] = (process, server.accept)


class SimulatedClient(Client):
    """The real client of some simulated servers, which it tries in their order."""

    def __init__(self, network: Network, servers: Sequence[str], **options: Any) -> None:
        # A test may create the client while the loop does not run.
        with mock.patch("asyncio.get_event_loop", return_value=network.loop):
            super().__init__(address(servers), **options)
