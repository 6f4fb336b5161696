"""Checks that a store with replicas has terms, and that its next term can start."""

from __future__ import annotations

import re

from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.findings import Finding, listed
from ddq.store.runtime.checks.queries import query
from ddq.store.topology import Node, SentinelTopology

_GUARD = re.compile(rb" name=ddq-guard/([^/ ]+)/")

NO_TERMS = Finding(
    "the store", "has replicas and no terms",
    "QUORUM waits for every data node, and confirms nothing while one is down",
    "for a majority to be enough, run three or more data nodes with `ddq node`", advisory=True,
)  # fmt: skip


async def of_terms(
    topology: SentinelTopology, leader: Node, nodes: DataNodes, deadline_s: float
) -> list[Finding]:
    """Check the members and the guards of a store with terms.

    Raises:
        StoreUnreachable: the leader does not respond.
    """
    members, findings = topology.terms.members, []
    listed_nodes = {Node(*address) for address in nodes.addresses} or members
    if listed_nodes != members or nodes.count != len(members):
        findings.append(
            Finding(
                "the store's term", f"has the data nodes {listed(members)}, unlike data_nodes",
                "writes wait for the larger of the two majorities",
                "start each new node with the new --peers, or correct --data-nodes", risk=True,
            )
        )  # fmt: skip
    clients = await query(topology, leader, ("CLIENT", "LIST"), deadline_s)
    if isinstance(clients, bytes):
        guarded = {address.decode() for address in _GUARD.findall(clients)}
        if absent := [node for node in members if f"{node.host}:{node.port}" not in guarded]:
            findings.append(
                Finding(
                    listed(absent), "no guard of this node is connected to the master",
                    "a failover needs the guard of at least one surviving node",
                    "if that lasts, read the node's log, and restart it with `ddq node`",
                    advisory=True,
                )
            )  # fmt: skip
    if awaited := await topology.terms.find_awaited():
        findings.append(
            Finding(
                "the store", f"waits for {listed(awaited)}",
                "too few other nodes have run without a restart, so no new term can start",
                "bring each such host back, or give up the writes that only it has: run "
                f"`ddq cold-start elect {topology.terms.newest}`",
                risk=True,
            )
        )  # fmt: skip
    return findings
