"""Drills the loops of a starting data node. The node never opens its port."""

from __future__ import annotations

import json
from pathlib import Path
from typing import cast

from chaos.drills.stage import Drill, Stage, until
from chaos.drills.wire import Matcher, command
from chaos.simulation.store.protocol import Info, Status
from chaos.simulation.store.sentinel import MASTER_NAME
from chaos.simulation.store.valkey import PORT, Valkey
from ddq.node.decision import Follow
from ddq.node.local.config import DEFAULTS, Directives
from ddq.node.local.hidden import HiddenServer
from ddq.node.position import Position, State
from ddq.node.run import NodeOptions, wait_for_role
from ddq.node.sentinels import Sentinels
from ddq.node.without_terms.startup import Startup

ASKS_SENTINEL = command("SENTINEL", "MASTER")
_IP = "10.0.3.1"
"""The node's own address, to which nothing connects."""
_SOCKET = "node.sock"


class OwnServer(Valkey):
    """The server that ``ddq node`` has started behind a Unix socket.

    Attributes:
        fields: added to INFO.
    """

    fields: dict[str, object]

    def listen(self) -> None:
        """Open only the Unix socket."""
        self.fields = {
            "aof_rewrite_in_progress": 0,
            "aof_rewrite_scheduled": 0,
            "aof_last_bgrewrite_status": "ok",
        }
        self.scripted["ACL", "GETUSER"] = None
        self.network.listeners[_SOCKET, 0] = (self.process, self.accept)

    def do_info(self, *_: object) -> object:
        """Serve INFO."""
        return Info(super().do_info(), **self.fields)  # type: ignore[call-overload]


async def role_wait(stage: Stage) -> None:
    """Fail the queries to the Sentinels that precede the start of the server."""
    stage.wire.fail(ASKS_SENTINEL)
    role = await wait_for_role(NodeOptions(Path(), _IP, PORT, _sentinels(stage), Path()))
    assert role == _follow_master(stage), f"the node chose {role}"


async def announcement(stage: Stage) -> None:
    """Fail a loading node's queries to new Sentinels. The waiting master must hear of the node."""
    master = stage.nodes[0]
    master.scripted["DDQ-POSITION",] = Status(json.dumps({"state": State.LOADING.name}))
    for sentinel in stage.sentinels:
        sentinel.replicas = []
    stage.wire.fail(ASKS_SENTINEL)
    stage.start(_startup(stage).announce_while_loading())
    await stage.wire.retried()
    hello = master.address, "DDQ-HELLO", f"{_IP}:{PORT}"
    await until(lambda: hello in [(at, sent[0], sent[-1]) for at, sent in stage.wire.passed])


def following(request: Matcher) -> Drill:
    """Return a drill that fails a request of an empty node, which must then follow the master."""

    async def drill(stage: Stage) -> None:
        stage.wire.fail(request)
        _, server = started_node(stage)
        await until(lambda: server.source == stage.nodes[0].address)

    return drill


async def comparison(stage: Stage) -> None:
    """Fail the read with which a node checks the master's data before it gives up its own."""
    _, server = started_node(stage)
    server.fields["db0"] = "keys=2"
    # The node reads its own data before it queries the Sentinels.
    await stage.wire.sent(ASKS_SENTINEL)
    stage.wire.fail(command("GET"))
    await stage.wire.retried()
    await until(lambda: server.source == stage.nodes[0].address)


def synchronizing(request: Matcher, after: Matcher | None = None) -> Drill:
    """Return a drill that fails a request to the node's own server. The node must get in sync.

    Args:
        after: a request that must have been sent before the errors begin.
    """

    async def drill(stage: Stage) -> None:
        node, server = started_node(stage)
        if after is not None:
            await stage.wire.sent(after)
        stage.wire.fail(request)
        role = await node.until_synchronized()
        assert role == _follow_master(stage), f"the node chose {role}"
        assert server.source == stage.nodes[0].address, f"the server follows {server.source}"

    return drill


def started_node(stage: Stage) -> tuple[Startup, OwnServer]:
    """Start an empty node that the store does not know, and its server."""
    node = _startup(stage)
    stage.start(node.until_chosen())
    return node, cast(OwnServer, stage.add_node(kind=OwnServer))


def _startup(stage: Stage) -> Startup:
    return Startup(
        own=f"{_IP}:{PORT}",
        origin=Position(),
        sentinels=_sentinels(stage),
        directives=Directives(DEFAULTS),
        server=HiddenServer(Directives(DEFAULTS), Path()),
        peers=(),
        tls=None,
        bootstrap=False,
        forced=None,
    )


def _sentinels(stage: Stage) -> Sentinels:
    return Sentinels([each.address for each in stage.sentinels], MASTER_NAME)


def _follow_master(stage: Stage) -> Follow:
    return Follow(f"{stage.world.ips[0]}:{PORT}")
