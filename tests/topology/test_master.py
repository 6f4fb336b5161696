"""A connection that speaks to masters only, whatever happens while it asks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import pytest
import redis.exceptions

from ddq.store.connection import Command, NotSentError, Reply, ReplyLostError
from ddq.store.reply_errors import parse_error
from ddq.store.topology import Node, open_topology, parse_store_url
from ddq.store.topology.master import MasterConnection
from tests.support.fake_redis import FakeNode, ReplyError, running
from tests.support.forwarder import forwarding

NODE = Node("store", 1)
MASTER = [b"master", 1, []]


class Wire:
    """A lower seam that answers ROLE with ``role``, and other commands with ``replies`` or OK."""

    def __init__(self, role: Any = MASTER) -> None:
        self.role = role
        self.replies: list[Reply] | None = None
        self.sent: list[Command] = []
        self.closings = 0
        self.while_asked: Callable[[], Awaitable[None]] | None = None

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        assert timeout_s > 0
        self.sent += commands
        if commands != [("ROLE",)]:
            return self.replies or [b"OK"] * len(commands)
        if self.while_asked is not None:
            await self.while_asked()
        if isinstance(self.role, Exception) and not isinstance(
            self.role, redis.exceptions.RedisError
        ):
            raise self.role
        return [self.role]

    async def close(self) -> None:
        self.closings += 1


@pytest.mark.parametrize(
    ("role", "words"),
    [
        ([b"slave", b"other", 1, b"connected", 1], "store:1 is a replica now, not a master"),
        ([b"sentinel", []], "store:1 is a sentinel now, not a master"),
        (b"OK", "not a master"),
        ([], "not a master"),
        (parse_error("BUSY Valkey is busy running a script."), "store:1 is busy with a script"),
        (NotSentError("refused"), "store:1: refused"),
        # Only the question for the role was sent: the script had no effect.
        (ReplyLostError("cut"), "store:1 did not report its role .*: cut"),
    ],
)
async def test_anything_but_a_master_gets_no_script(role: Any, words: str) -> None:
    wire = Wire(role)
    connection = MasterConnection(wire, NODE)
    with pytest.raises(NotSentError, match=words):
        await connection.send([("EVALSHA", "x")], 20.0)
    assert wire.sent == [("ROLE",)]
    assert wire.closings == 1, "it asks again, on a new connection"


@pytest.mark.parametrize(
    "rejection", ["NOPERM no permissions", "ERR unknown command 'ROLE'", "ERR not supported"]
)
async def test_info_replaces_a_blocked_role(rejection):
    wire = Wire(parse_error(rejection))
    connection = MasterConnection(wire, NODE)
    wire.replies = [b"role:master\r\nmaster_repl_offset:7\r\n"]
    assert await connection.send([("ROLE",)], 20.0) == [[b"master", 7, []]]
    await connection.close()
    for info, words in ((b"role:slave\r\n", "is a replica now"), (wire.role, "needs .role")):
        wire.replies = [info]
        with pytest.raises(NotSentError, match=words):
            await connection.send([("EVALSHA", "x")], 20.0)
    assert ("EVALSHA", "x") not in wire.sent


async def test_one_that_was_closed_while_it_asked_does_not_go_on_unchecked() -> None:
    wire = Wire()
    connection = MasterConnection(wire, NODE)
    wire.while_asked = connection.close
    with pytest.raises(NotSentError, match="was closed"):
        await connection.send([("EVALSHA", "x")], 20.0)
    wire.while_asked = None
    await connection.send([("EVALSHA", "x")], 20.0)
    assert wire.sent == [("ROLE",), ("ROLE",), ("EVALSHA", "x")]


async def test_the_time_for_the_role_is_part_of_the_whole() -> None:
    wire = Wire()
    connection = MasterConnection(wire, NODE)

    async def dawdle() -> None:
        await asyncio.sleep(0.02)

    wire.while_asked = dawdle
    with pytest.raises(NotSentError, match="took too long to report its role"):
        await connection.send([("EVALSHA", "x")], 0.01)


@pytest.mark.parametrize(
    "refusal",
    [
        "READONLY You can't write against a read only replica.",
        "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
        "ERR WAIT cannot be used with replica instances.",
    ],
)
async def test_a_connection_is_given_up_when_its_node_was_demoted(refusal: str) -> None:
    """Behind the address another node may be master by then, and this one would stay open."""
    wire = Wire()
    connection = MasterConnection(wire, NODE)
    error: Any = parse_error(refusal)
    wire.replies = [b"done", error]
    assert await connection.send([("EVALSHA", "x"), ("WAIT", 1, 1)], 20.0) == [b"done", error]
    assert wire.closings == 1
    wire.replies = None
    await connection.send([("EVALSHA", "y")], 20.0)
    assert wire.sent[-2:] == [("ROLE",), ("EVALSHA", "y")]


@pytest.mark.parametrize(
    "refusal", ["NOREPLICAS Not enough good replicas to write.", "OOM command not allowed"]
)
async def test_a_master_that_refuses_a_script_keeps_its_connection(refusal: str) -> None:
    wire = Wire()
    connection = MasterConnection(wire, NODE)
    wire.replies = [parse_error(refusal)]
    await connection.send([("EVALSHA", "x")], 20.0)
    assert wire.closings == 0


async def test_an_address_that_leads_to_another_master_is_followed() -> None:
    """As behind a redis:// URL with a virtual address, or a name: the old master still answers."""
    old, new = FakeNode(), FakeNode()
    async with running(old, new), forwarding(old.node) as forwarders:
        (forwarder,) = forwarders.values()
        topology = open_topology(parse_store_url(f"redis://{forwarder.node}"))
        connection = topology.connect(forwarder.node)
        assert await connection.send([("SET", "a", "1")], 20.0) == [b"OK"]
        old.role = "slave"
        old.replies["SET"] = ReplyError("READONLY You can't write against a read only replica.")
        forwarder.target = new.node
        (refusal,) = await connection.send([("SET", "a", "2")], 20.0)
        assert isinstance(refusal, redis.exceptions.ReadOnlyError)
        assert await connection.send([("SET", "a", "3")], 20.0) == [b"OK"]
        assert new.commands == [("ROLE",), ("INFO", "server"), ("SET", "a", "3")]
        await connection.close()
