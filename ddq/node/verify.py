"""Checks a starting node's settings against its running server and the other hosts.

The configuration text is not enough: an ``aclfile`` or a ``user`` line overrides ``requirepass``,
for example. Every finding is a warning, because a node that stays down makes the store less safe.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterator

from ddq.config import Settings
from ddq.node import peers as protocol
from ddq.node.causes import REFUSED
from ddq.node.local.config import Directives
from ddq.node.local.hidden import HiddenServer
from ddq.node.local.tls import Tls
from ddq.node.position import State
from ddq.node.sentinels import Sentinels
from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.node_settings import config_set, of_hazards, of_node
from ddq.store.runtime.checks.server_settings import HAZARDS, QUERIED
from ddq.store.topology import Node

_log = logging.getLogger(__name__)


async def verify_server(server: HiddenServer, directives: Directives, nodes_count: int) -> None:
    """Override or log each unsafe setting. Call this before the server replicates.

    Args:
        nodes_count: the number of data nodes; 0 if it is not known.
    """
    config = await server.settings(*QUERIED)
    for hazard in HAZARDS:
        if hazard.response == "override" and hazard.is_in(config):
            await server.call("CONFIG", "SET", hazard.name, hazard.safe)
            config[hazard.name] = hazard.safe
            _log.warning(
                "this data node overrides its configuration with `%(setting)s`, because otherwise "
                "%(why)s. Set that value on all nodes. If the store has run without it: %(remedy)s",
                {
                    "setting": f"{hazard.name} {hazard.safe}",
                    "why": hazard.why,
                    "remedy": hazard.repair,
                },
            )
    if not directives.default_password and await _is_open(server, directives):
        _log.warning(
            "this data node needs no password, so anyone who reaches its port can read and delete "
            "all tasks; set DDQ_NODE_PASSWORD. For a running store, follow docs/SECURITY.md"
        )
    for problem in [*await _of_logins(server, directives), *_of_settings(config, nodes_count)]:
        _log.warning("this data node has an unsafe setting: %(problem)s", {"problem": problem})


async def _is_open(server: HiddenServer, directives: Directives) -> bool:
    """Return whether the data port will serve a client with no password and no certificate."""
    needs_certificate = (directives.value("tls-auth-clients") or "yes").lower() == "yes"
    return not (server.has_tls and needs_certificate) and await server.is_open_to_anyone()


def _of_settings(config: dict[str, str], nodes_count: int) -> Iterator[str]:
    nodes = DataNodes(nodes_count or 2 * int(config["min-replicas-to-write"]) + 1)
    node = Node("this node")
    # A node under Sentinels can become a replica, even if its settings suggest a single node.
    hazards = of_hazards(node, config, has_replicas=True)
    for finding in dict.fromkeys([*of_node(node, config, nodes, Settings()), *hazards]):
        remedy = finding.remedy
        if nodes_count and finding.found.startswith("min-replicas-to-write"):
            remedy = (
                f"the number of data nodes in --peers and --announce is {nodes_count}; if that is "
                f"wrong, correct --peers and keep the setting; otherwise: {remedy}"
            )
        yield f"{finding.found}; {finding.why}; {remedy}"
    if config.get(name := "replica-priority") == "0":
        yield f"{name} is 0; the Sentinels never promote this node; {config_set(name, 100)}"


async def _of_logins(server: HiddenServer, directives: Directives) -> list[str]:
    problems = []
    file = directives.value("aclfile") or "the configuration file"
    if directives.default_password and await server.is_open_to_anyone():
        problems.append(
            f"a client needs NO PASSWORD, because {file} overrides DDQ_NODE_PASSWORD and "
            "requirepass; once the Sentinels and all clients log in with a user name and the "
            "password (`default:PASSWORD@` in a store URL), define the default user there as "
            "`user default on >PASSWORD ~* &* +@all`, and restart the node"
        )
    user, password = directives.logins[0]
    if await server.rejects(user or "default", password):
        problems.append(
            f"the user {user or 'default'} does not accept this node's replication password, so "
            f"nodes with the same settings cannot replicate from it; correct that user in {file}, "
            "or masteruser and DDQ_NODE_PASSWORD"
        )
    return problems


async def verify_addresses(
    peers: Collection[str], sentinels: Sentinels, password: str | None, tls: Tls | None
) -> None:
    """Log the peers and Sentinels that do not respond, before a cold start needs them."""
    causes: dict[str, str] = {}
    reports, (_, silent) = await asyncio.gather(
        protocol.query_all(peers, password, tls, causes), sentinels.views()
    )
    for peer, report in reports.items():
        if report is State.UNREACHABLE:
            _log.warning(
                "--peers lists %(peer)s, which %(cause)s. A cold start would wait for that node; "
                "if it was replaced, correct --peers in this node's start-up settings",
                {"peer": peer, "cause": causes.get(peer, REFUSED)},
            )
    for problem in silent:
        _log.warning("a Sentinel in --sentinels cannot be used: %(problem)s", {"problem": problem})
