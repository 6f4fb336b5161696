"""Runs a drill in virtual time, against fake servers that are reached without sockets."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest import mock

import redis
from redis.asyncio.connection import AbstractConnection

from chaos.drills.catalogue import SILENCE_MAX_S, StoreError
from chaos.drills.stage import Drill, Outcome, Stage, script
from chaos.drills.wire import ERROR_SCRIPT, Command, Wire, parse_commands
from ddq.store.schema.keys import WORKERS
from ddq.store.topology import Node
from ddq.store.topology.url import parse_store_url
from tests.stateful.virtual import run_virtually
from tests.support.fake_redis import FakeClusterNode, FakeMap, FakeSentinel, ReplyError, encode

LATENCY_S = 0.001
DATA = [Node("127.0.0.1", port) for port in (7001, 7002, 7003)]
SENTINELS = [Node("127.0.0.1", port) for port in (7101, 7102, 7103)]
URLS = {
    "sentinel": f"sentinel://{','.join(map(str, SENTINELS))}/main",
    "endpoint": f"redis://{DATA[0]}",
    "cluster": f"cluster://{DATA[0]}",
}
_IS_REGISTRY = script("registry")
_SOCKET = SimpleNamespace(setsockopt=lambda *_: None)


class DataNode(FakeClusterNode):
    """An empty master with two replicas. As a Cluster, the first two nodes share the slots."""

    def __init__(self, node: Node) -> None:
        super().__init__(FakeMap([(0, 99, DATA[0], ()), (100, 16_383, DATA[1], ())]))
        self._node = node
        self.replicas = [each for each in DATA if each != node]
        self.replies = {
            "WAIT": 2,
            "GET": None,
            "HSCAN": ["0", []],
            "DDQ-POSITION": ReplyError("ERR unknown command"),
        }


class Sentinel(FakeSentinel):
    """A Sentinel that names the first data node."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self._node, self.master = node, DATA[0]
        self.others = [each for each in SENTINELS if each != node]

    def answer(self, command: tuple[str, ...]) -> Any:
        match command:
            case ("SENTINEL", "MASTER", _):
                address = ["ip", self.master.host, "port", str(self.master.port)]
                return [*super().answer(command), *address, "num-slaves", "2"]
            case ("SENTINEL", "SLAVES", _):
                return []
            case ("SENTINEL", "CKQUORUM", _) | ("INFO", *_):
                return "OK"
        return super().answer(command)


class Network:
    """The fake servers of one test, by port or by the path of their socket.

    Args:
        store: a real store that runs the scripts, in no virtual time; None gives fixed replies.
    """

    def __init__(self, store: redis.Redis | None = None) -> None:
        self._store = store
        self.servers: dict[int | str, Any] = {
            **{node.port: DataNode(node) for node in DATA},
            **{node.port: Sentinel(node) for node in SENTINELS},
        }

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
        create, connections = AbstractConnection.__init__, []

        def remember(connection: AbstractConnection, **options: Any) -> None:
            create(connection, **options)
            connections.append(connection)

        async def connect(factory: Any, host: str, port: int = 0, **_: Any) -> Any:
            async def opened() -> Any:
                protocol = factory()
                return _Transport(self.servers[port or host], protocol, self._store), protocol

            return await wire.connect(port or host, opened)

        async def played() -> Outcome:
            loop: Any = asyncio.get_running_loop()
            loop.create_connection = loop.create_unix_connection = connect
            with mock.patch("ddq.store.worker_directory.monotonic", loop.time):
                stage = Stage(parse_store_url(URLS[topology]), wire)
                outcome = await stage.play(drill, silence_max_s)
            # Let the node's check of its addresses finish.
            await asyncio.sleep(SILENCE_MAX_S)
            # A node leaves its connections to the exit of its process.
            for connection in connections:
                await connection.disconnect(nowait=True)
            return outcome

        with mock.patch.object(AbstractConnection, "__init__", remember):
            return run_virtually(played())


class _Transport(asyncio.Transport):
    def __init__(self, server: Any, protocol: Any, store: redis.Redis | None) -> None:
        super().__init__({"socket": _SOCKET})
        self._server, self._protocol, self._store = server, protocol, store
        self._loop = asyncio.get_running_loop()
        self._is_paused = self._is_closed = False
        protocol.connection_made(self)

    def set_protocol(self, protocol: Any) -> None:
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
        replies = b"".join(encode(self._answer(each)) for each in parse_commands(data))
        self._loop.call_later(LATENCY_S, self._receive, replies)

    def _receive(self, data: bytes) -> None:
        if self.is_reading():
            self._protocol.data_received(data)

    def _answer(self, sent: Command) -> Any:
        words = tuple(word.decode(errors="replace") for word in sent)
        if ERROR_SCRIPT in sent:
            return ReplyError(words[-1])
        if self._store is not None and words[0].startswith("EVAL"):
            try:
                return self._store.execute_command(words[0], *sent[1:])
            except redis.exceptions.NoScriptError:
                return ReplyError("NOSCRIPT the script is not cached")
        if _IS_REGISTRY(sent):
            return ["OK", [0, "", 0], [0, 0, 1, 0, 0, 0]]
        if WORKERS in words:
            return [["0", "0"], []]
        common = {"CLIENT": "OK", "PING": ["pong", ""], "SUBSCRIBE": ["subscribe", words[-1], 1]}
        return common.get(words[0]) or self._server.answer(words)
