"""Checks that a store with Sentinels has terms, and that its next term can start."""

from __future__ import annotations

import re
from collections.abc import Sequence

from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.findings import Finding, listed
from ddq.store.runtime.checks.outage import ADVISED_SILENCE_MS
from ddq.store.runtime.checks.queries import query
from ddq.store.term import ENABLE_ADVICE
from ddq.store.topology import Node, SentinelSettings, SentinelTopology

_GUARD = re.compile(rb" name=ddq-guard/([^/ ]+)/")


def of_timing_rule(
    sentinels: Sequence[SentinelSettings], master_name: str, nodes: DataNodes
) -> list[Finding]:
    """Report a store without terms in which a majority can confirm a write."""
    if nodes.majority_replicas_count == nodes.replicas_count:
        return []
    findings = [
        Finding(
            "the store", "has no terms",
            "QUORUM uses the timing rule, which can lose confirmed writes in some failovers",
            ENABLE_ADVICE, advisory=True,
        )
    ]  # fmt: skip
    silence_ms = min((each.down_after_ms for each in sentinels), default=ADVISED_SILENCE_MS)
    if silence_ms < ADVISED_SILENCE_MS:
        findings.append(
            Finding(
                "Sentinels", f"down-after-milliseconds is {silence_ms}",
                "without terms, QUORUM can lose writes if a host is cut off just after a failover",
                f"enable terms, or SENTINEL SET {master_name} down-after-milliseconds "
                f"{ADVISED_SILENCE_MS} on every Sentinel", advisory=True,
            )
        )  # fmt: skip
    return findings


async def awaited_nodes(topology: SentinelTopology) -> list[str]:
    """Return the data nodes without which the store cannot start a term."""
    return await topology.terms.find_awaited()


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
    if awaited := await awaited_nodes(topology):
        findings.append(
            Finding(
                "the store", f"waits for {listed(awaited)}",
                "too few other nodes have run without a restart, so no new term can start",
                "bring each such host back, or if a host is lost for good, see `ddq terms status`",
                risk=True,
            )
        )  # fmt: skip
    return findings
