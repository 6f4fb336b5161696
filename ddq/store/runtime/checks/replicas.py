"""Compares data_nodes with the master and the replicas that the store really has."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from ddq.config import Settings
from ddq.store.barrier import WAYS_OUT, DataNodes
from ddq.store.hosts import canonical_host
from ddq.store.pipeline.single_node import REMEDY
from ddq.store.runtime.checks.findings import Finding, listed
from ddq.store.runtime.checks.server_settings import MAX_LAG_S
from ddq.store.topology import Node
from ddq.store.topology.info import replica_lags_s

LOOKUP_TIMEOUT_S = 1.0
_DETACH = {
    "single": "detach it (REPLICAOF NO ONE there)",
    # The Sentinels would attach a running node again.
    "sentinel": "stop it, then run SENTINEL RESET on one Sentinel after the other",
    "cluster": "remove it (CLUSTER RESET there, CLUSTER FORGET on all other nodes)",
}


@dataclass(frozen=True, slots=True)
class ReplicaSet:
    """A master and its replicas.

    Attributes:
        kind: of the topology.
        master_addresses: under which the master may attach once it is a replica, the most likely
            first; empty if they are unknown.
        lagging: the attached replicas that have stopped reporting to the master.
        evidence: from replica_evidence.
        sick: the nodes whose sickness can keep a replica out of sync.
        has_terms: whether a majority confirms a write at QUORUM, instead of every node.
    """

    kind: str
    master: Node
    master_addresses: tuple[Node, ...]
    attached: frozenset[Node]
    lagging: frozenset[Node] = frozenset()
    evidence: str = ""
    sick: frozenset[Node] = frozenset()
    has_terms: bool = False

    def data_nodes(self) -> str:
        """Return the value of --data-nodes that describes these nodes."""
        if self.kind != "sentinel" or not self.master_addresses:
            return str(1 + len(self.attached))
        return ",".join(map(str, (self.master_addresses[0], *sorted(self.attached))))


def lagging_replicas(info: Mapping[str, str]) -> frozenset[Node]:
    """Return the silent replicas in a master's INFO. ROLE lists them for another minute."""
    return frozenset(node for node, lag_s in replica_lags_s(info).items() if lag_s > MAX_LAG_S)


async def addresses_as_replica(
    master: Node, config: Mapping[str, str], info: Mapping[str, str], attached: frozenset[Node]
) -> tuple[Node, ...]:
    """Return the addresses under which a new master may list this one, the most likely first.

    A master lists a replica by its announced address, or else by the source of its connection;
    never by the host name that the Sentinels or the URL use.
    """
    announced = config.get("replica-announce-ip") or config.get("bind-source-addr")
    hosts = [announced] if announced else await _resolved(master)
    uses_ipv6 = any(":" in node.host for node in attached)
    hosts.sort(key=lambda host: (":" in host) != uses_ipv6)
    ports = [int(config.get("replica-announce-port", 0))]
    if not ports[0]:
        ports = [master.port, int(info.get("tcp_port", 0))]
    return tuple(dict.fromkeys(Node(host, port) for host in hosts for port in ports if port))


async def _resolved(node: Node) -> list[str]:
    if node.is_ip:
        return [node.host]
    with contextlib.suppress(OSError, UnicodeError):
        async with asyncio.timeout(LOOKUP_TIMEOUT_S):
            loop = asyncio.get_running_loop()
            found = await loop.getaddrinfo(node.host, None, type=socket.SOCK_STREAM)
        return [str(address[0]) for *_, address in found]
    return []


def of_replicas(found: ReplicaSet, nodes: DataNodes, settings: Settings) -> list[Finding]:
    """Check that data_nodes names exactly these nodes, and that all of them work."""
    if not settings.data_nodes:
        return _of_undeclared(found, settings)
    return [
        *_of_extra(found, nodes, settings),
        *_of_master_address(found, nodes),
        *_of_missing(found, nodes),
    ]


def _of_undeclared(found: ReplicaSet, settings: Settings) -> list[Finding]:
    if found.attached:
        evidence = f"{found.master} has replicas: {listed(found.attached)}"
        remedy = f"give --data-nodes {found.data_nodes()}"
    elif found.evidence:
        evidence, remedy = found.evidence, REMEDY
    else:
        return []
    return [
        Finding(
            "data_nodes", f"is not set, and {evidence}",
            "ddq cannot confirm a write without knowing all data nodes", remedy,
            fatal=settings.durability != "fast",
        )
    ]  # fmt: skip


def _of_extra(found: ReplicaSet, nodes: DataNodes, settings: Settings) -> list[Finding]:
    unlisted = [node for node in found.attached if nodes.unconfigured({(node.host, node.port)})]
    if not unlisted and len(found.attached) <= nodes.replicas_count:
        return []
    give = f"give --data-nodes {found.data_nodes()} to every ddq process"
    if nodes.replicas_count and not nodes.addresses:
        return [
            Finding(
                str(found.master),
                f"has {len(found.attached)} replicas, and data_nodes counts {nodes.replicas_count}",
                "QUORUM and ALL wait for every attached replica meanwhile",
                f"this is normal during maintenance; if all of them stay, {give}", advisory=True,
            )
        ]  # fmt: skip
    names = listed(unlisted or found.attached)
    # On a single node, examine_store rejects QUORUM and ALL for findings about "data_nodes".
    where = str(found.master) if nodes.replicas_count else "data_nodes"
    return [
        Finding(
            where, f"a replica is attached that data_nodes does not name: {names}",
            "WAIT cannot choose which replicas it counts, so no write is confirmed",
            f"{_DETACH[found.kind]}, or {give}",
            fatal=settings.durability != "fast" and not nodes.replicas_count,
        )
    ]  # fmt: skip


def _of_master_address(found: ReplicaSet, nodes: DataNodes) -> list[Finding]:
    """Check the one address that the barrier does not use until the next failover."""
    addresses = found.master_addresses
    if not (nodes.addresses and nodes.replicas_count) or _is_listed(addresses, nodes):
        return []
    count = max(nodes.count, 1 + len(found.attached))
    remedy = (
        f"give --data-nodes {found.data_nodes() if len(found.attached) + 1 == count else count}"
    )
    if found.kind == "sentinel" and addresses:
        problem = f"data_nodes does not list {addresses[0]}, this master's address as a replica"
        if len(found.attached) + 1 < count:
            remedy = f"correct this node's entry to {addresses[0]} in --data-nodes"
    else:
        problem = "cannot verify that data_nodes lists this master's address as a replica"
    return [
        Finding(
            str(found.master), problem,
            "no write is confirmed once this node returns as an unlisted replica after a failover",
            f"{remedy} for every ddq process", risk=True,
        )
    ]  # fmt: skip


def _is_listed(addresses: tuple[Node, ...], nodes: DataNodes) -> bool:
    return any((canonical_host(node.host), node.port) in nodes.addresses for node in addresses)


def _of_missing(found: ReplicaSet, nodes: DataNodes) -> list[Finding]:
    working = found.attached - found.lagging
    if len(working) >= nodes.replicas_count:
        return []
    present = {(canonical_host(at.host), at.port) for at in (*working, *found.master_addresses)}
    absent = {Node(*each) for each in nodes.addresses - present}
    names = listed(absent or found.lagging)
    why, remedy = "without terms, nothing is confirmed at QUORUM or ALL meanwhile", WAYS_OUT
    if found.has_terms:
        why = "writes at ALL stop now, and writes at QUORUM can stop at the next failure"
        remedy = "start or replace each missing replica, and wait for its sync"
        if (len(working), nodes.count) == (2, 5):
            remedy += ', or follow the runbook "Lose two of five hosts"'
    if sick := found.sick - working:
        cure = f"fix each sick node ({listed(sick)}) as its own finding says"
        explains_all = found.master in sick or len(working | sick) >= nodes.replicas_count
        remedy = cure if explains_all else f"{cure}; apart from those, {remedy}"
    return [
        Finding(
            str(found.master),
            f"{len(working)} of {nodes.replicas_count} replicas are in sync"
            + (f" (missing: {names})" if names else ""),
            why, remedy, risk=True,
        )
    ]  # fmt: skip


def of_chained(
    replica: Node, info: Mapping[str, str], expected: Collection[Node], *, stops_writes: bool
) -> list[Finding]:
    """Report the servers that copy a replica. They stay attached when that replica is promoted.

    Args:
        stops_writes: whether the barrier rejects a replica that is not among ``expected``.
    """
    readers = [node for node in replica_lags_s(info) if node not in expected]
    if not readers:
        return []
    effect = "no write is confirmed" if stops_writes else "writes wait for that replica too"
    return [
        Finding(
            str(replica), f"has a replica of its own that is not a data node: {listed(readers)}",
            f"once a failover promotes {replica}, {effect}",
            "stop that replica, or detach it (REPLICAOF NO ONE there)",
            risk=stops_writes, advisory=not stops_writes,
        )
    ]  # fmt: skip


def of_unreachable(replica: Node, reason: str) -> Finding:
    """Report a working replica that ddq cannot query."""
    return Finding(
        str(replica), f"is attached, but ddq cannot query it ({reason})",
        "its settings are unknown, and ddq cannot use it once it is promoted",
        "let ddq reach it: check the network, its password, its announced address and "
        "--store-address-map", risk=True,
    )  # fmt: skip
