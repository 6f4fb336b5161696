"""Finds the data nodes that respond but are sick, whether or not the store has a master."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from ddq.errors import StoreUnreachable
from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.findings import Finding
from ddq.store.runtime.checks.queries import query, query_each
from ddq.store.sickness import SETTINGS, Diagnosis, Sickness, blocked_nodes, diagnose, sickness_of
from ddq.store.topology import Node, SentinelState, SentinelTopology, Topology, info_fields

SURVEY_TIMEOUT_S = 1.0
"""How long a caller that has other results to give waits for a node that hangs."""


@dataclass(frozen=True, slots=True)
class NodeSurvey:
    """The INFO of each data node that responded, and the diagnosis of each sick node."""

    infos: Mapping[Node, Mapping[str, str]]
    sick: Mapping[Node, Diagnosis]


async def survey_nodes(topology: Topology, nodes: Iterable[Node], deadline_s: float) -> NodeSurvey:
    """Query these nodes, and leave out those that neither respond nor have a guard's report."""

    async def read(node: Node) -> tuple[Node, dict[str, str], Sickness | None]:
        info, config = info_fields(await query(topology, node, ("INFO",), deadline_s)), {}
        # Only stores with Sentinels have guards, and a provider may log each denied CONFIG.
        if topology.kind == "sentinel" or info.get("rdb_last_bgsave_status") == "err":
            reply = await query(topology, node, ("CONFIG", "GET", *SETTINGS), deadline_s)
            words = [word.decode() for word in reply] if isinstance(reply, list) else []
            config = dict(zip(words[::2], words[1::2], strict=True))
        return node, info, sickness_of(info, config)

    asked = set(nodes)
    results = await query_each(map(read, sorted(asked)))
    found = [each for each in results if isinstance(each, tuple)]
    infos = {node: info for node, info, _ in found}
    sick = {node: diagnose(why, info, infos.values()) for node, info, why in found if why}
    if topology.kind == "sentinel" and infos and (silent := asked - infos.keys()):
        blocked = await _blocked_nodes(topology, min(infos))
        slow = diagnose(Sickness.SLOW_DISK, {}, ())
        sick |= {node: slow for node in silent if f"{node.host}:{node.port}" in blocked}
    return NodeSurvey(infos, sick)


async def _blocked_nodes(topology: Topology, witness: Node) -> set[str]:
    # A blocked node has used up the caller's time.
    deadline_s = asyncio.get_running_loop().time() + SURVEY_TIMEOUT_S / 4
    (clients,) = await query_each([query(topology, witness, ("CLIENT", "LIST"), deadline_s)])
    return blocked_nodes(clients.decode(errors="replace") if isinstance(clients, bytes) else "")


def term_members(topology: Topology) -> set[Node]:
    """Return the data nodes of the store's term; none for a store without terms."""
    if isinstance(topology, SentinelTopology) and topology.terms.is_on:
        return topology.terms.members
    return set()


def monitored_nodes(sentinels: Sequence[SentinelState], nodes: DataNodes) -> set[Node]:
    """Return the data nodes that the Sentinels know, without those that are known to be retired."""
    found: set[Node] = set()
    for each in sentinels:
        # A node with a disk error rejects PING, so the Sentinels consider it down.
        down = (at for at in each.replicas_down if not nodes.unconfigured({(at.host, at.port)}))
        found.update([each.master], each.replicas_up, down)
    return found


async def survey_store(topology: Topology, nodes: DataNodes, deadline_s: float) -> NodeSurvey:
    """Query all data nodes that can be found in half of the time."""
    found = term_members(topology)
    lookup_s = (asyncio.get_running_loop().time() + deadline_s) / 2
    with contextlib.suppress(StoreUnreachable):
        if topology.kind == "sentinel":
            found = found or monitored_nodes(await topology.sentinel_settings(lookup_s), nodes)
        else:
            found.update(await topology.masters(lookup_s))
            for replicas in await query_each([topology.replicas(at, lookup_s) for at in found]):
                if isinstance(replicas, tuple):
                    found.update(each.node for each in replicas)
    return await survey_nodes(topology, found, deadline_s)


def of_sick(sick: Mapping[Node, Diagnosis], down: Collection[Node]) -> list[Finding]:
    """Report the sick nodes. ``down`` are the nodes that a Sentinel considers down."""
    findings = []
    for node, each in sick.items():
        # The report of a slow disk may stand for a single sync.
        is_mild = each.sickness is Sickness.SLOW_DISK and node not in down
        why = "the store cannot rely on this node"
        findings.append(
            Finding(str(node), each.cause, why, each.remedy, advisory=is_mild, risk=not is_mild)
        )
    return findings
