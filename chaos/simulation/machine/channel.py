"""Stands in for the channels of grpc.aio; rpc.py has the server's side.

A channel keeps one connection for its state, and each call has a connection of its own. So calls
overtake each other, and a balancer can choose a server for each call, as behind a proxy.

A call sends its path and timeout, each request as a bytearray, and None after the last request. The
server sends BEGUN, each reply as a tuple, and a Status. A unary reply implies the status OK.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import grpc
import grpc.aio
from grpc import ChannelConnectivity as State
from grpc import StatusCode

from chaos.simulation.machine.network import Address, End, Network

RECONNECT_S = 0.1
"""gRPC backs off to a second, which would hide a recovery that is late by as much."""
BEGUN = "begun"
PING = "ping"
"""Opens the connection of a channel, and keeps that connection alive. The server echoes it."""


class Status(NamedTuple):
    """The end of a call."""

    code: StatusCode
    details: str = ""
    trailing_metadata: Sequence[tuple[str, Any]] = ()


_OK = Status(StatusCode.OK)
_BROKEN = Status(StatusCode.UNAVAILABLE, "the connection broke")
_CANCELLED = Status(StatusCode.CANCELLED)


class Channel:
    """See grpc.aio.Channel. The target has the form ``ipv4:HOST:PORT,HOST:PORT``.

    Attributes:
        link: the connection to the chosen server, while the channel is ready.
    """

    def __init__(
        self, network: Network, target: str, options: Sequence[tuple[str, Any]] = ()
    ) -> None:
        self.network, self._options = network, dict(options)
        entries = (each.partition(":") for each in target.removeprefix("ipv4:").split(","))
        self._addresses: list[Address] = [(host, int(port)) for host, _, port in entries]
        self._process, self._state = network.loop.current, State.IDLE
        self._changed = asyncio.Event()
        self._attempts: dict[Address, End] = {}
        self._timer = self._process.later(float("inf"), int)
        self.link: End | None = None
        self.calls: dict[Call, None] = {}

    def get_state(self, try_to_connect: bool = False) -> State:
        """See grpc.aio.Channel."""
        if try_to_connect and self._state is State.IDLE:
            self._process = self.network.loop.current
            self._enter(State.CONNECTING)
            self._connect(0)
        return self._state

    async def wait_for_state_change(self, state: State) -> None:
        """See grpc.aio.Channel."""
        while self._state is state and state is not State.SHUTDOWN:
            await self._changed.wait()

    def unary_unary(
        self, path: str, request_serializer: Any, response_deserializer: Any, **_: object
    ) -> Callable[..., Any]:
        """See grpc.aio.Channel."""

        async def call(request: Any, *, timeout: float, **_: object) -> Any:  # noqa: ASYNC109
            begun = Call(self, path, request_serializer, response_deserializer, timeout)
            begun.send(bytearray(request_serializer(request)))
            try:
                return await begun.read()
            finally:
                begun.cancel()

        return call

    def stream_stream(
        self, path: str, request_serializer: Any, response_deserializer: Any, **_: object
    ) -> Callable[..., Call]:
        """See grpc.aio.Channel."""
        return lambda **_: Call(self, path, request_serializer, response_deserializer, None)

    unary_stream = stream_stream

    async def close(self, grace: float | None = None) -> None:
        """See grpc.aio.Channel."""
        if grace and self.calls:
            ends = [asyncio.ensure_future(call.ended.wait()) for call in self.calls]
            await asyncio.wait(ends, timeout=grace)
        self._drop(State.SHUTDOWN, _CANCELLED)

    def _enter(self, state: State) -> None:
        self._state = state
        self._changed.set()
        self._changed.clear()
        for call in [*self.calls]:
            if self.link:
                call.begin(self.link.address)
            elif state is State.TRANSIENT_FAILURE:
                call.finish(_BROKEN)

    def _after(self, delay_s: float, callback: Callable[..., object], *args: object) -> None:
        self._timer.cancel()
        self._timer = self._process.later(delay_s, callback, *args)

    def _connect(self, number: int) -> None:
        """Try an address, and soon the next address beside it. The first server to respond wins."""
        address = self._addresses[number]
        if address not in self._attempts:
            end = self._attempts[address] = self.network.connect(self._process, address)
            end.on_message, end.on_close = partial(self._hear, end), partial(self._lose, end)
            end.send(PING)
        self._after(RECONNECT_S, self._connect, (number + 1) % len(self._addresses))

    def _hear(self, end: End, _: object) -> None:
        self._after(self._options["grpc.keepalive_time_ms"] / 1_000, self._ping, end)
        if self.link is None:
            self.link = self._attempts.pop(end.address)
            self._close_attempts()
            self._enter(State.READY)

    def _ping(self, end: End) -> None:
        end.send(PING)
        self._after(self._options["grpc.keepalive_timeout_ms"] / 1_000, self._lose, end)

    def _lose(self, end: End) -> None:
        if end is self.link:
            self._drop(State.IDLE, _BROKEN)
        elif self._attempts.get(end.address) is end:
            del self._attempts[end.address]
            if (following := self._addresses.index(end.address) + 1) < len(self._addresses):
                self._connect(following)
            elif not self._attempts:
                self._enter(State.TRANSIENT_FAILURE)

    def _close_attempts(self) -> None:
        while self._attempts:
            self._attempts.popitem()[1].close()

    def _drop(self, state: State, status: Status) -> None:
        self._timer.cancel()
        self._close_attempts()
        if self.link:
            self.link.close()
        self.link = None
        for call in [*self.calls]:
            call.finish(status)
        self._enter(state)


class Call:
    """See grpc.aio.StreamStreamCall. A unary call has one request and one reply."""

    def __init__(
        self, channel: Channel, path: str, serialize: Any, parse: Any, timeout_s: float | None
    ) -> None:
        state = channel.get_state(try_to_connect=True)
        if state is State.SHUTDOWN:
            raise grpc.aio.UsageError("Channel is closed.")
        self._channel, self._serialize, self._parse = channel, serialize, parse or bytes
        self._process = channel.network.loop.current
        self._unsent: list[object] = [(path, timeout_s)]
        self._replies: deque[bytes] = deque()
        self._end: End | None = None
        self._status: Status | None = None
        self._begun, self._readable, self.ended = asyncio.Event(), asyncio.Event(), asyncio.Event()
        late = Status(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
        self._timer = self._process.later(timeout_s, self.finish, late) if timeout_s else None
        channel.calls[self] = None
        if channel.link:
            self.begin(channel.link.address)
        elif state is State.TRANSIENT_FAILURE:
            self.finish(_BROKEN)

    def begin(self, address: Address) -> None:
        """Send the call to the server that the channel has chosen."""
        end = self._end = self._channel.network.connect(self._process, address)
        end.on_message, end.on_close = self._receive, partial(self.finish, _BROKEN)
        end.on_open = self._flush

    def send(self, message: object) -> None:
        """Send a message once the connection is open."""
        self._unsent.append(message)
        self._flush()

    def _flush(self) -> None:
        while self._end and self._end.peer and self._unsent:
            self._end.send(self._unsent.pop(0))

    def _receive(self, message: Any) -> None:
        self._begun.set()
        if isinstance(message, Status):
            self.finish(message)
        elif message != BEGUN:
            self._replies += message
            self._readable.set()

    def finish(self, status: Status) -> None:
        """End the call, unless it has ended."""
        if self._status is None:
            self._status = status
            del self._channel.calls[self]
            if self._timer:
                self._timer.cancel()
            if self._end:
                self._end.close()
            if status is _CANCELLED:
                self._replies.clear()
            for event in (self._begun, self._readable, self.ended):
                event.set()

    def done(self) -> bool:
        """See grpc.aio.Call."""
        return self._status is not None

    def cancel(self) -> None:
        """See grpc.aio.Call."""
        self.finish(_CANCELLED)

    async def initial_metadata(self) -> None:
        """See grpc.aio.Call."""
        await self._begun.wait()

    async def write(self, request: Any) -> None:
        """See grpc.aio.StreamStreamCall."""
        if self.done():
            raise asyncio.InvalidStateError("RPC already finished.")
        self.send(bytearray(self._serialize(request)))

    async def done_writing(self) -> None:
        """See grpc.aio.StreamStreamCall."""
        self.send(None)

    async def read(self) -> Any:
        """See grpc.aio.StreamStreamCall. Cancelling the reader cancels the call."""
        try:
            while not (self._replies or self._status):
                self._readable.clear()
                await self._readable.wait()
        except asyncio.CancelledError:
            self.cancel()
            raise
        if self._replies:
            return self._parse(self._replies.popleft())
        assert self._status
        if self._status == _OK:
            return grpc.aio.EOF
        if self._status is _CANCELLED:
            raise asyncio.CancelledError
        code, details, trailing = self._status
        raise grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*trailing), details)
