"""Stands in for gRPC: carries the real client's calls to the real services, in virtual time."""

import asyncio
import functools
from collections import deque

import grpc
from google.protobuf.message_factory import GetMessageClass

from ddq.client import Client
from ddq.client.rpc.status import (
    AttemptFailedError,
    failure_of_status,
    not_connected,
    transport_failure,
)
from ddq.errors import DdqError, Unimplemented
from ddq.server.status import to_status
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb
from ddq.v1 import delay_queue_service_pb2 as pb

LATENCY_S = 0.002
METHODS = {
    method.name: (attribute, method)
    for attribute, module in (("admin", admin_pb), ("queue", pb))
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


class Network:
    """Connects all processes to the backend, and shows the journal every message."""

    def __init__(self, clock, backend, journal):
        self.clock = clock
        self.backend = backend
        self.journal = journal
        self.calls = {}
        self.down_until_s = 0.0

    def reset(self, process=None):
        """Break the calls of one process or of all; messages in flight are lost."""
        for call in [call for call in self.calls if process in {None, call.loop.process}]:
            call.abort(grpc.StatusCode.UNAVAILABLE)


class Pipe:
    """One direction of a call. A frozen reader finds the messages when it runs again."""

    def __init__(self, loop):
        self._loop = loop
        self._in_flight = deque()
        self.arrived = asyncio.Queue()

    def send(self, message):
        self._in_flight.append(message)
        self._loop.call_later(LATENCY_S, self._arrive)

    def _arrive(self):
        if self._in_flight:
            self.arrived.put_nowait(self._in_flight.popleft())

    def cut(self, last):
        self._in_flight.clear()
        self.send(last)


class Call:
    """One RPC, unary or streaming; a StreamCall."""

    def __init__(self, network, name, timeout_s=None):
        self._network = network
        self._name = name
        self.loop = asyncio.get_running_loop()
        self._requests, self._replies = Pipe(network.backend.loop), Pipe(self.loop)
        self._serving = network.backend.loop.create_task(self._serve(timeout_s))
        network.calls[self] = None

    async def _serve(self, timeout_s):
        service, method = METHODS[self._name]
        handler = getattr(getattr(self._network.backend, service), self._name)
        request_type, reply_type = map(GetMessageClass, (method.input_type, method.output_type))

        async def requests():
            while (data := await self._requests.arrived.get()) is not None:
                yield request_type.FromString(data)

        async def write(message):
            reply = reply_type.FromString(message.SerializeToString())
            self._network.journal.replied(self.loop.process, self._name, request, reply)
            self._replies.send(reply)

        request = None
        try:
            if method.client_streaming:
                await handler.handle(requests(), None, write=write)
                self._replies.send(None)
            else:
                request = request_type.FromString(await self._requests.arrived.get())
                await write(await handler.handle(request, max(timeout_s - LATENCY_S, 0.001)))
        except DdqError as error:
            self._replies.send(AttemptFailedError(failure_of_status(to_status(error))))

    async def has_begun(self):
        return True

    async def write(self, message):
        self._network.journal.requested(self._name, message)
        self._requests.send(message.SerializeToString())

    async def close_requests(self):
        self._requests.send(None)

    async def reply(self):
        reply = await self._replies.arrived.get()
        if isinstance(reply, AttemptFailedError):
            raise reply
        return reply

    async def read(self):
        try:
            return await self.reply()
        except AttemptFailedError as failed:
            raise failed.failure.error from None

    def abort(self, code):
        if self in self._network.calls:
            del self._network.calls[self]
            self._serving.cancel()
            self._replies.cut(AttemptFailedError(transport_failure(code, "the call broke")))

    def cancel(self):
        self.abort(grpc.StatusCode.CANCELLED)


class Connection:
    """Stands in for ddq.client.rpc.connection.Connection."""

    is_closed = False

    def __init__(self, network, address, certificates, metadata):
        self._network = network
        self.certificates = certificates
        self.loop = asyncio.get_running_loop()
        self.open = functools.partial(Call, network)

    def check_process(self):
        pass

    async def close(self):
        self.is_closed = True

    async def ready(self, remaining_s):
        began_s = self.loop.time()
        while (down_s := self._network.down_until_s - self.loop.time()) > 0:
            if (left_s := began_s + remaining_s - self.loop.time()) < 1e-6:
                raise AttemptFailedError(not_connected("server:50051"))
            await asyncio.sleep(min(down_s, left_s) + 1e-6)
        return self.loop.time() - began_s

    async def call(self, rpc, request, timeout_s, metadata, on_overdue=None):
        call = self.open(rpc.name, timeout_s)
        timer = self.loop.call_later(timeout_s, call.abort, grpc.StatusCode.DEADLINE_EXCEEDED)
        try:
            await call.write(request)
            return await call.reply()
        finally:
            timer.cancel()
            call.cancel()


class VirtualClient(Client):
    """The real client, whose streams use the virtual network too."""

    async def open_stream(self):
        if self._connection.loop.process.polls:
            raise Unimplemented("the proxy does not route StreamRetrieve")
        try:
            await self._connection.ready(self._timeout_s)
        except AttemptFailedError as failed:
            raise failed.failure.error from None
        return self._connection.open("StreamRetrieve")
