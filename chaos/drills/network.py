"""Runs a drill in virtual time, against fake servers that are reached without sockets."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest import mock

import redis
from redis.asyncio.connection import AbstractConnection

from chaos.clusters.resp import ReplyError
from chaos.drills.catalogue import SILENCE_MAX_S, StoreError
from chaos.drills.servers import (
    DATA,
    MASTER_NAME,
    SENTINELS,
    DataNode,
    OwnServer,
    Sentinel,
    Server,
    Words,
    encode,
)
from chaos.drills.stage import Drill, Outcome, Stage, script
from chaos.drills.virtual_time import VirtualLoop
from chaos.drills.wire import ERROR_SCRIPT, Command, Wire, parse_commands
from ddq.store.topology.url import parse_store_url

LATENCY_S = 0.001
URLS = {
    "sentinel": f"sentinel://{','.join(map(str, SENTINELS))}/{MASTER_NAME}",
    "endpoint": f"redis://{DATA[0]}",
    "cluster": f"cluster://{DATA[0]}",
}
_IS_REGISTRY = script("registry")
_SOCKET = SimpleNamespace(setsockopt=lambda *_: None)


class Network:
    """The fake servers of one drill.

    Args:
        store: a real store that runs the scripts, in no virtual time; None gives fixed replies.

    Attributes:
        data, sentinels: the servers by their own ports.
        routes: the server that a new connection to each port reaches.
    """

    def __init__(self, store: redis.Redis | None = None) -> None:
        self._store = store
        self.data = {node.port: DataNode(node) for node in DATA}
        self.sentinels = {node.port: Sentinel(node) for node in SENTINELS}
        self.routes: dict[int, Server] = {**self.data, **self.sentinels}
        self.own_server = OwnServer()
        self._transports: list[_Transport] = []

    @property
    def store(self) -> redis.Redis:
        """Return the real store that runs the scripts."""
        assert self._store is not None, "this drill needs a real store"
        return self._store

    def publish(self, server: Server, channel: str, message: str) -> None:
        """Send a message to the subscribers of one server's channel."""
        for transport in self._transports:
            transport.publish(server, channel, message)

    def play(
        self,
        drill: Drill,
        error: StoreError,
        errors_count: int,
        topology: str = "sentinel",
        silence_max_s: float = SILENCE_MAX_S,
    ) -> Outcome:
        """Run a drill to its end."""
        wire = Wire(error, errors_count)
        create, connections = AbstractConnection.__init__, list[AbstractConnection]()

        def remember(connection: AbstractConnection, **options: Any) -> None:
            create(connection, **options)
            connections.append(connection)

        async def connect(factory: Callable[[], Any], host: str, port: int = 0, **_: Any) -> Any:
            async def opened() -> tuple[_Transport, Any]:
                protocol, server = factory(), self.routes[port] if port else self.own_server
                self._transports.append(_Transport(server, protocol, self._store))
                return self._transports[-1], protocol

            return await wire.connect(port or host, opened)

        async def played() -> Outcome:
            stage = Stage(parse_store_url(URLS[topology]), wire, self)
            outcome = await stage.play(drill, silence_max_s)
            # Let the node's check of its addresses finish.
            await asyncio.sleep(SILENCE_MAX_S)
            # A node leaves its connections to the exit of its process.
            for connection in connections:
                await connection.disconnect(nowait=True)
            return outcome

        loop = VirtualLoop()
        with (
            mock.patch.object(AbstractConnection, "__init__", remember),
            mock.patch.multiple(loop, create_connection=connect, create_unix_connection=connect),
            mock.patch("ddq.store.worker_directory.monotonic", loop.time),
            mock.patch("ddq.server.workers.tracker.monotonic", loop.time),
            mock.patch("ddq.scheduler.worker_gauges.time", SimpleNamespace(monotonic=loop.time)),
            asyncio.Runner(loop_factory=lambda: loop) as runner,
        ):
            return runner.run(played())


class _Transport(asyncio.Transport):
    def __init__(self, server: Server, protocol: Any, store: redis.Redis | None) -> None:
        super().__init__({"socket": _SOCKET})
        self._server, self._protocol, self._store = server, protocol, store
        self._loop = asyncio.get_running_loop()
        self._is_paused = self._is_closed = False
        self._replied_s = 0.0
        self._channels: set[str] = set()
        protocol.connection_made(self)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def pause_reading(self) -> None:
        self._is_paused = True

    def is_reading(self) -> bool:
        return not (self._is_paused or self._is_closed)

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._loop.call_soon(self._protocol.connection_lost, None)

    def write(self, data: Any) -> None:
        if self._server.silent_until_s == math.inf:
            return
        self._replied_s = max(self._loop.time(), self._replied_s, self._server.silent_until_s)
        self._replied_s += LATENCY_S
        replies = b""
        for sent in parse_commands(data):
            words = tuple(word.decode(errors="replace") for word in sent)
            replies += encode(self._answer(sent, words))
            self._replied_s += self._server.blocks_s(words)
        self._loop.call_at(self._replied_s, self._receive, replies)

    def publish(self, server: Server, channel: str, message: str) -> None:
        if server is self._server and channel in self._channels:
            self._receive(encode(["message", channel, message]))

    def _receive(self, data: bytes) -> None:
        if self.is_reading():
            self._protocol.data_received(data)

    def _answer(self, sent: Command, words: Words) -> object:
        if ERROR_SCRIPT in sent:
            return ReplyError(words[-1])
        if words[0] == "SUBSCRIBE":
            self._channels.update(words[1:])
        if self._store is not None and words[0].startswith("EVAL"):
            try:
                return self._store.execute_command(words[0], *sent[1:])  # type: ignore[no-untyped-call]
            except redis.exceptions.NoScriptError:
                return ReplyError("NOSCRIPT the script is not cached")
        if _IS_REGISTRY(sent):
            return ["OK", [0, "", 0], [0, 0, 1, 0, 0, 0]]
        common = {"CLIENT": "OK", "PING": ["pong", ""], "SUBSCRIBE": ["subscribe", words[-1], 1]}
        return common.get(words[0]) or self._server.answer(words)
