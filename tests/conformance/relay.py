"""A gRPC server on loopback that forwards calls, and lets a situation read or change a Retrieve."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc

from ddq.v1.delay_queue_service_pb2 import RetrieveRequest, RetrieveResponse


class LoseReplyError(Exception):
    """Raised by ``on_reply`` to give the client UNAVAILABLE instead of the reply."""


@dataclass(frozen=True)
class Poll:
    """A Retrieve as the client sent it, and its reply."""

    request: RetrieveRequest
    reply: RetrieveResponse

    @property
    def ids(self) -> list[str]:
        return [leased.task.id for leased in self.reply.tasks]

    @property
    def extra_ids(self) -> list[str]:
        return self.ids[self.request.max_tasks or 1 :]


class Relay(grpc.GenericRpcHandler):
    """Forwards all methods over a channel.

    Attributes:
        calls: how often each method was called.
        polls: the Retrieves that the server has answered.
        rejected: the methods that fail without reaching the server, with their codes.
        on_request: may change a Retrieve before it is rejected or forwarded.
        on_reply: may change or delay the reply to a Retrieve.
        rewrite: changes the encoded replies of the other methods.
    """

    def __init__(self, address: str, channel: grpc.aio.Channel) -> None:
        self.address = address
        self.calls: Counter[str] = Counter()
        self.polls: list[Poll] = []
        self.rejected: dict[str, grpc.StatusCode] = {}
        self.on_request: Callable[[RetrieveRequest], None] | None = None
        self.on_reply: Callable[[Poll], Awaitable[None]] | None = None
        self.rewrite: Callable[[bytes], bytes] = lambda reply: reply
        self._channel = channel

    def service(self, handler_call_details: Any) -> Any:
        path = handler_call_details.method
        if path.endswith("/Retrieve"):
            return grpc.unary_unary_rpc_method_handler(partial(self._retrieve, path))
        # On the wire, a unary call is a stream of one message.
        return grpc.stream_stream_rpc_method_handler(partial(self._forward, path))

    async def _retrieve(self, path: str, data: bytes, context: Any) -> bytes:
        request = RetrieveRequest.FromString(data)
        if self.on_request:
            self.on_request(request)
        async with self._calling(path, context) as options:
            reply = await self._channel.unary_unary(path)(request.SerializeToString(), **options)
            poll = Poll(RetrieveRequest.FromString(data), RetrieveResponse.FromString(reply))
            self.polls.append(poll)
            if self.on_reply:
                await self.on_reply(poll)
        return poll.reply.SerializeToString()

    async def _forward(self, path: str, requests: AsyncIterator[bytes], context: Any) -> None:
        async with self._calling(path, context) as options:
            call = self._channel.stream_stream(path)(requests, **options)
            try:
                await context.send_initial_metadata(tuple(await call.initial_metadata()))
                async for reply in call:
                    await context.write(self.rewrite(reply))
            finally:
                call.cancel()

    @contextlib.asynccontextmanager
    async def _calling(self, path: str, context: Any) -> AsyncIterator[dict[str, Any]]:
        """Yield the options of the call to the server, and pass its error on to the client."""
        method = path.rpartition("/")[2]
        self.calls[method] += 1
        if code := self.rejected.get(method):
            await context.abort(code, f"the conformance suite rejects {method}")
        try:
            yield {"timeout": context.time_remaining(), "metadata": context.invocation_metadata()}
        except grpc.aio.AioRpcError as error:
            await context.abort(error.code(), error.details(), tuple(error.trailing_metadata()))
        except LoseReplyError:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the conformance suite lost the reply")


@contextlib.asynccontextmanager
async def relay_to(target: str) -> AsyncIterator[Relay]:
    server = grpc.aio.server(options=[("grpc.http2.max_ping_strikes", 0), ("grpc.so_reuseport", 0)])
    async with grpc.aio.insecure_channel(target, [("grpc.enable_http_proxy", 0)]) as channel:
        relay = Relay(f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}", channel)
        server.add_generic_rpc_handlers([relay])
        await server.start()
        try:
            yield relay
        finally:
            await server.stop(None)
