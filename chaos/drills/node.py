"""Drills the loops of a starting data node. The node never opens its port."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from chaos.drills.servers import DATA, Status
from chaos.drills.stage import Drill, Stage, until
from chaos.drills.wire import Matcher, command
from ddq.node.decision import Follow
from ddq.node.local.config import DEFAULTS, Directives
from ddq.node.local.hidden import HiddenServer
from ddq.node.position import Position, State
from ddq.node.run import NodeOptions, wait_for_role
from ddq.node.sentinels import Sentinels
from ddq.node.without_terms.startup import Startup

ASKS_SENTINEL = command("SENTINEL", "MASTER")
_MASTER = str(DATA[0])
_IP, _PORT = "127.0.0.1", 1
"""The node's own address, to which nothing connects."""


class _LoadedServer(HiddenServer):
    """Stands for a server that has loaded its data."""

    def __init__(self, *, empty: bool) -> None:
        self.follows: str | None = None
        self.has_tls = False
        self._empty = empty

    async def info(self) -> dict[str, Any]:
        return {"role": "master"}

    async def position(self, info: dict[str, Any]) -> Position:  # noqa: ARG002
        return Position(empty=self._empty)

    async def settings(self, *patterns: str) -> dict[str, str]:  # noqa: ARG002
        return dict(line.split(" ", 1) for line in DEFAULTS.splitlines())

    async def rejects(self, name: str, password: str | None) -> bool:  # noqa: ARG002
        return False

    async def is_open_to_anyone(self) -> bool:
        return False

    async def follow(self, master: str | None) -> None:
        self.follows = master


async def role_wait(stage: Stage) -> None:
    """Fail the queries to the Sentinels that precede the start of the server."""
    stage.wire.fail(ASKS_SENTINEL)
    role = await wait_for_role(NodeOptions(Path(), _IP, _PORT, _sentinels(stage), Path()))
    assert role == Follow(_MASTER), f"the node chose {role}"


async def announcement(stage: Stage) -> None:
    """Fail a loading node's queries to new Sentinels. The waiting master must hear of the node."""
    master = stage.servers.data[DATA[0].port]
    master.replies["DDQ-POSITION"] = Status(json.dumps({"state": State.LOADING.name}))
    for sentinel in stage.servers.sentinels.values():
        sentinel.replicas_count = 0
    stage.wire.fail(ASKS_SENTINEL)
    stage.start(startup(stage, _LoadedServer(empty=True)).announce_while_loading())
    await stage.wire.retried()
    await until(lambda: f"{_IP}:{_PORT}" in master.heard)


def following(request: Matcher) -> Drill:
    """Return a drill that fails a request of an empty node, which must then follow the master."""

    async def drill(stage: Stage) -> None:
        server = _LoadedServer(empty=True)
        stage.wire.fail(request)
        stage.start(startup(stage, server).until_chosen())
        await until(lambda: server.follows == _MASTER)

    return drill


async def comparison(stage: Stage) -> None:
    """Fail the read with which a node checks the master's data before it gives up its own."""
    stage.wire.fail(command("GET"))
    server = _LoadedServer(empty=False)
    stage.start(startup(stage, server).until_chosen())
    await stage.wire.retried()
    await until(lambda: server.follows == _MASTER)


def synchronizing(request: Matcher, after: Matcher | None = None) -> Drill:
    """Return a drill that fails a request to the node's own server. The node must get in sync.

    Args:
        after: a request that must have been sent before the errors begin.
    """

    async def drill(stage: Stage) -> None:
        node = started_node(stage)
        if after is not None:
            await stage.wire.sent(after)
        stage.wire.fail(request)
        role = await node.until_synchronized()
        assert role == Follow(_MASTER), f"the node chose {role}"
        follows = stage.servers.own_server.follows
        assert follows == _MASTER, f"the server follows {follows or 'no master'}"

    return drill


def started_node(stage: Stage) -> Startup:
    """Start an empty node that has a fake server of its own."""
    node = startup(stage, HiddenServer(Directives(DEFAULTS), Path()))
    stage.start(node.until_chosen())
    return node


def startup(stage: Stage, server: HiddenServer) -> Startup:
    """Return the start of a node that the store does not know."""
    return Startup(
        own=f"{_IP}:{_PORT}",
        origin=Position(),
        sentinels=_sentinels(stage),
        directives=Directives(DEFAULTS),
        server=server,
        peers=(),
        tls=None,
        bootstrap=False,
        forced=None,
    )


def _sentinels(stage: Stage) -> Sentinels:
    return Sentinels([(each.host, each.port) for each in stage.url.seeds], stage.url.master_name)
