"""Stands in for gRPC: carries the real client's calls to the real services, a connection each."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any
from unittest import mock

import grpc
from google.protobuf.message_factory import GetMessageClass

from chaos.simulation.machine.network import End, Network
from ddq.client import Client
from ddq.client.rpc.status import (
    AttemptFailedError,
    failure_of_status,
    not_connected,
    transport_failure,
)
from ddq.errors import DdqError
from ddq.server.services.admin import AdminService
from ddq.server.services.queue import QueueService
from ddq.server.status import to_status
from ddq.server.transport.handler import CallFactory, servicer
from ddq.store.runtime.open import Store
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1.delay_queue_admin_service_pb2_grpc import DelayQueueAdminServiceServicer
from ddq.v1.delay_queue_service_pb2_grpc import DelayQueueServiceServicer

PORT = 50051
_STREAM = "StreamRetrieve"
_TYPES = {
    method.name: (GetMessageClass(method.input_type), GetMessageClass(method.output_type))
    for module in (admin_pb, pb)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def serve(network: Network, store: Store, service: QueueService) -> None:
    """Open the port of the running process, and serve each call in a task."""
    calls, process = CallFactory(store.settings, store.clock), network.loop.current
    handlers = vars(servicer(service, DelayQueueServiceServicer, calls))
    admin = AdminService(store, service.workers)
    handlers |= vars(servicer(admin, DelayQueueAdminServiceServicer, calls))

    async def respond(end: End, inbox: asyncio.Queue[Any]) -> None:
        name, timeout_s = await inbox.get()

        async def requests() -> AsyncIterator[Any]:
            while (data := await inbox.get()) is not None:
                yield _TYPES[name][0].FromString(data)

        async def write(reply: Any) -> None:
            end.send((reply.SerializeToString(),))

        try:
            if name == _STREAM:
                await handlers[name].run(requests(), None, write=write)
                end.send(None)
            else:
                request = _TYPES[name][0].FromString(await inbox.get())
                await write(await handlers[name].run(request, timeout_s))
        except DdqError as error:
            end.send(AttemptFailedError(failure_of_status(to_status(error))))

    def accept(end: End) -> None:
        inbox: asyncio.Queue[Any] = asyncio.Queue()
        end.on_message, end.on_close = inbox.put_nowait, process.start(respond(end, inbox)).cancel

    network.listeners[process.host, PORT] = (process, accept)


class Call:
    """The client's side of one RPC; a StreamCall."""

    def __init__(self, end: End, name: str, timeout_s: float | None) -> None:
        self._end, self._name = end, name
        self._inbox: asyncio.Queue[Any] = asyncio.Queue()
        end.on_message, end.on_close = self._inbox.put_nowait, self.cancel
        end.send((name, timeout_s))

    async def has_begun(self) -> bool:
        """See StreamCall."""
        return True

    async def write(self, message: Any) -> None:
        """See StreamCall."""
        self._end.send(bytearray(message.SerializeToString()))

    async def close_requests(self) -> None:
        """See StreamCall."""
        self._end.send(None)

    async def reply(self) -> Any:
        """Return the next reply, or raise AttemptFailedError."""
        reply = await self._inbox.get()
        if isinstance(reply, AttemptFailedError):
            raise reply
        return reply and _TYPES[self._name][1].FromString(reply[0])

    async def read(self) -> Any:
        """See StreamCall."""
        try:
            return await self.reply()
        except AttemptFailedError as failed:
            raise failed.failure.error from None

    def cancel(self, code: grpc.StatusCode = grpc.StatusCode.UNAVAILABLE) -> None:
        """End the call."""
        self._end.close()
        self._inbox.put_nowait(AttemptFailedError(transport_failure(code, "the call broke")))


class _Stub:
    """Its methods are their names, which ``Connection.call`` receives."""

    def __getattr__(self, name: str) -> str:
        return name


class Connection:
    """Stands in for the client's Connection. It moves to the next server after a refusal."""

    queue = admin = _Stub()
    is_closed = False

    def __init__(self, network: Network, servers: Sequence[str]) -> None:
        self.loop, self._network, self._servers = network.loop, network, list(servers)

    def check_process(self) -> None:
        """Do nothing: no process forks."""

    async def close(self) -> None:
        """See Connection.close."""
        self.is_closed = True

    async def ready(self, _remaining_s: float) -> float:
        """Return at once: each call connects by itself."""
        return 0.0

    async def open(self, name: str, timeout_s: float | None) -> Call:
        """Begin a call, or raise AttemptFailedError."""
        server = self._servers[0]
        try:
            async with asyncio.timeout(timeout_s):
                return Call(await self._network.open((server, PORT)), name, timeout_s)
        except OSError:
            if server == self._servers[0]:
                self._servers.append(self._servers.pop(0))
            raise AttemptFailedError(not_connected(server)) from None

    async def call(self, name: str, request: Any, timeout_s: float, *_: Any, **__: Any) -> Any:
        """See Connection.call."""
        end_s = self.loop.time() + timeout_s
        call = await self.open(name, timeout_s)
        timer = self.loop.call_at(end_s, call.cancel, grpc.StatusCode.DEADLINE_EXCEEDED)
        try:
            await call.write(request)
            return await call.reply()
        finally:
            timer.cancel()
            call.cancel()


class SimulatedClient(Client):
    """The real client on the simulated network.

    Args:
        servers: the hosts of its servers, in the order in which it tries them.
    """

    def __init__(self, network: Network, servers: Sequence[str], **options: Any) -> None:
        self._simulated = Connection(network, servers)
        with mock.patch("ddq.client.rpc.invoker.Connection", return_value=self._simulated):
            super().__init__(f"{servers[0]}:{PORT}", **options)

    async def open_stream(self) -> Call:
        """See Client.open_stream."""
        try:
            return await self._simulated.open(_STREAM, None)
        except AttemptFailedError as failed:
            raise failed.failure.error from None
