"""Runs the store checks: queries every master, replica and Sentinel, and collects the findings."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from ddq.config import Settings
from ddq.errors import StoreUnreachable
from ddq.store.barrier import DataNodes
from ddq.store.connection import NotSentError, ReplyLostError
from ddq.store.pipeline.log_replay import UNSEEN, replay_danger
from ddq.store.pipeline.single_node import replica_evidence
from ddq.store.runtime.checks.cluster import of_arriving, of_cluster_node, of_masters_count
from ddq.store.runtime.checks.commands import of_failover_commands
from ddq.store.runtime.checks.findings import Examination, Finding
from ddq.store.runtime.checks.node_settings import of_node, of_priorities
from ddq.store.runtime.checks.queries import (
    arriving_slots,
    attached_replicas,
    connected,
    query,
    query_each,
    read_config,
)
from ddq.store.runtime.checks.replicas import (
    ReplicaSet,
    addresses_as_replica,
    lagging_replicas,
    of_chained,
    of_replicas,
    of_unreachable,
)
from ddq.store.runtime.checks.sentinels import (
    down_nodes,
    of_failover,
    of_sentinels,
    of_tilt,
)
from ddq.store.runtime.checks.server import of_channel, of_server, of_wait
from ddq.store.runtime.checks.sick_nodes import (
    SURVEY_TIMEOUT_S,
    NodeSurvey,
    monitored_nodes,
    of_sick,
    survey_nodes,
    term_members,
)
from ddq.store.runtime.checks.terms import NO_TERMS, of_terms
from ddq.store.sickness import Sickness
from ddq.store.topology import Node, SentinelState, SentinelTopology, Topology, info_fields
from ddq.store.topology.info import replica_lags_s
from ddq.store.unsafe_settings import shows_config


@dataclass(slots=True)
class _Shard:
    """The results for one master and its replicas.

    Attributes:
        configs: of the nodes that responded.
        unreachable: why each other replica did not.
    """

    findings: list[Finding]
    configs: dict[Node, dict[str, str]] = field(default_factory=dict)
    unreachable: dict[Node, str] = field(default_factory=dict)


async def examine(
    topology: Topology, nodes: DataNodes, settings: Settings, deadline_s: float
) -> Examination:
    """Ask every data node and Sentinel for its settings and state.

    Raises:
        StoreUnreachable: no master can be asked. The message names the sick nodes.
    """
    sentinels = await topology.sentinel_settings(deadline_s)
    try:
        return await _examine(topology, nodes, settings, sentinels, deadline_s)
    except StoreUnreachable as error:
        # The search for a master may have used up the time.
        end_s = asyncio.get_running_loop().time() + SURVEY_TIMEOUT_S
        known = term_members(topology) or monitored_nodes(sentinels, nodes)
        if sick := (await survey_nodes(topology, known, end_s)).sick:
            causes = " ".join(f"{node} {diagnosis}." for node, diagnosis in sick.items())
            raise StoreUnreachable(f"{error.message}. {causes}") from error
        raise


async def _examine(
    topology: Topology,
    nodes: DataNodes,
    settings: Settings,
    sentinels: tuple[SentinelState, ...],
    deadline_s: float,
) -> Examination:
    silent = topology.silent_sentinels if isinstance(topology, SentinelTopology) else {}
    masters = await topology.masters(deadline_s)
    examiner = _Examiner(topology, nodes, settings, sentinels, silent, len(masters), deadline_s)
    found = await query_each(map(examiner.examine, masters))
    shards = [each for each in found if isinstance(each, _Shard)]
    away = [each for each in found if isinstance(each, StoreUnreachable)]
    if away and not shards:
        raise away[0]
    of_shards = (each for shard in shards for each in shard.findings)
    findings = dict.fromkeys([*of_sentinels(sentinels), *of_shards])
    return Examination(
        findings=tuple(each for each in findings if not (each.advisory or each.risk)),
        unreachable=tuple(why for shard in shards for why in shard.unreachable.values()),
        masters_away=tuple(map(str, away)),
        warnings=tuple(each for each in findings if each.advisory),
        risks=tuple(each for each in findings if each.risk),
    )


@dataclass(frozen=True, slots=True)
class _Examiner:
    """What the checks of all masters share."""

    topology: Topology
    nodes: DataNodes
    settings: Settings
    sentinels: tuple[SentinelState, ...]
    silent_sentinels: Mapping[Node, str]
    masters_count: int
    deadline_s: float

    async def examine(self, master: Node) -> _Shard:
        """Check one master and its replicas.

        Raises:
            StoreUnreachable: the master cannot be asked.
        """
        topology, nodes, settings = self.topology, self.nodes, self.settings
        deadline_s = self.deadline_s
        reply = await query(topology, master, ("INFO",), deadline_s)
        info = info_fields(reply)
        findings = await of_server(topology, master, info, deadline_s)
        if any(each.fatal for each in findings):
            return _Shard(findings)
        known = [each.node for each in await topology.replicas(master, deadline_s)]
        replicas = attached = await attached_replicas(topology, master, deadline_s)
        lagging, evidence = lagging_replicas(info), ""
        if not settings.data_nodes:
            # Sentinel and Cluster also know the replicas that are down.
            replicas = max(attached, frozenset(known), key=len)
            async with connected(topology, master, deadline_s) as (connection, timeout_s):
                evidence = await replica_evidence(connection, reply, timeout_s, declared=False)
            # As the finding will advise. For a store without replicas the remedy would be to
            # switch min-replicas-to-write off, which protects this one.
            nodes = DataNodes(1 + len(replicas))
        config = await read_config(topology, master, info, deadline_s)
        findings += await self._of_default_user(master, config, info)
        addresses: tuple[Node, ...] = ()
        if nodes.addresses or topology.kind == "sentinel":
            addresses = await addresses_as_replica(master, config, info, attached)
        found = ReplicaSet(topology.kind, master, addresses, replicas, lagging, evidence)
        if isinstance(topology, SentinelTopology) and topology.has_terms:
            findings += await of_terms(topology, master, nodes, deadline_s)
        elif nodes.replicas_count:
            findings.append(NO_TERMS)
        findings += await self._of_commands(master, info, nodes)
        if topology.kind == "cluster":
            findings += await self._of_slots(master, nodes)
        if isinstance(topology, SentinelTopology):
            findings += of_tilt(await topology.tilted_sentinels(deadline_s))
        findings += await self._of_failover_commands(master, is_master=True)
        # Last, because a replica that hangs uses up the time.
        shard = _Shard(findings, {master: config})
        survey, _ = await asyncio.gather(
            survey_nodes(topology, term_members(topology) or {master, *known}, deadline_s),
            self._read_replicas(shard, known),
        )
        findings[:0] = self._of_nodes(found, survey, attached - lagging, nodes)
        findings += self._of_configs(shard.configs, nodes)
        # A provider does its own failover, and may hide the replicas behind internal addresses.
        if topology.kind == "sentinel" or (topology.kind == "cluster" and shows_config(config)):
            findings += _of_hidden(shard, attached - lagging, survey)
        if topology.kind == "cluster" and shows_config(config) and nodes.replicas_count:
            findings += of_masters_count(self.masters_count)
        return shard

    def _of_nodes(
        self,
        found: ReplicaSet,
        survey: NodeSurvey,
        working: frozenset[Node],
        nodes: DataNodes,
    ) -> list[Finding]:
        """Judge the state of the nodes. A sickness comes first, and explains other findings."""
        sentinels, sick, members = self.sentinels, survey.sick, term_members(self.topology)
        hindering = frozenset(
            node
            for node in sick
            if node != found.master or sick[node].sickness is Sickness.NO_WRITES
        )
        findings = of_sick(sick, down_nodes(sentinels))
        found = replace(found, sick=hindering, has_terms=bool(members))
        findings += of_replicas(found, nodes, self.settings)
        findings += of_failover(sentinels, self.silent_sentinels, working, nodes, sick=sick.keys())
        listed = members or {Node(*address) for address in nodes.addresses}
        for node, info in survey.infos.items():
            if info.get("role") != "master":
                findings += of_chained(
                    node, info, listed or survey.infos, stops_writes=bool(listed)
                )
        return findings

    async def _of_default_user(
        self, node: Node, config: Mapping[str, str], info: Mapping[str, str]
    ) -> list[Finding]:
        timeout_s = self.deadline_s - asyncio.get_running_loop().time()
        try:
            danger = await replay_danger(self.topology, node, config, info, timeout_s)
        except (NotSentError, ReplyLostError) as error:
            raise StoreUnreachable(f"cannot read the settings of {node}: {error}") from error
        return [Finding(str(node), *danger, advisory=danger is UNSEEN)] if danger else []

    async def _of_commands(
        self, master: Node, info: Mapping[str, str], nodes: DataNodes
    ) -> list[Finding]:
        topology, findings = self.topology, []
        if self.settings.fsync or nodes.replicas_count or topology.kind != "single":
            findings += await of_wait(topology, master, info, self.settings, self.deadline_s)
        return findings + await of_channel(topology, master, self.deadline_s)

    async def _of_slots(self, master: Node, nodes: DataNodes) -> list[Finding]:
        slots = await arriving_slots(self.topology, master, self.deadline_s)
        if not slots:
            return []
        reply = await query(self.topology, master, ("INFO", "replication"), self.deadline_s)
        if not isinstance(reply, bytes):
            raise StoreUnreachable(f"cannot read the list of replicas from {master}: {reply}")
        info = info_fields(reply)
        # Left out where min-replicas-to-write is 0, which is a finding of its own.
        links_count = int(info.get("min_slaves_good_slaves", 0))
        good_count = min(links_count, len(replica_lags_s(info).keys() - lagging_replicas(info)))
        return of_arriving(master, slots, good_count, nodes)

    async def _read_replicas(self, shard: _Shard, replicas: list[Node]) -> None:
        async def read(node: Node) -> tuple[dict[str, str], list[Finding]]:
            info = info_fields(await query(self.topology, node, ("INFO",), self.deadline_s))
            config = await read_config(self.topology, node, info, self.deadline_s)
            findings = await self._of_default_user(node, config, info)
            return config, findings + await self._of_failover_commands(node, is_master=False)

        for node, found in zip(replicas, await query_each(map(read, replicas)), strict=True):
            if isinstance(found, StoreUnreachable):
                shard.unreachable[node] = str(found)
            else:
                shard.configs[node], findings = found
                shard.findings += findings

    async def _of_failover_commands(self, node: Node, *, is_master: bool) -> list[Finding]:
        topology = self.topology
        if not isinstance(topology, SentinelTopology):
            return []
        return await of_failover_commands(
            topology, node, topology.master_name, self.deadline_s, is_master=is_master
        )

    def _of_configs(
        self, configs: Mapping[Node, Mapping[str, str]], nodes: DataNodes
    ) -> list[Finding]:
        findings = []
        for node, config in configs.items():
            findings += of_node(node, config, nodes, self.topology.kind)
            if self.topology.kind == "cluster":
                findings += of_cluster_node(node, config, nodes, self.masters_count)
        name = "replica-priority"
        priorities = {node: config[name] for node, config in configs.items() if name in config}
        return findings + of_priorities(priorities)


def _of_hidden(shard: _Shard, working: frozenset[Node], survey: NodeSurvey) -> list[Finding]:
    """Report the working replicas that cannot be queried. A sickness explains that."""
    findings = []
    for node in sorted(shard.unreachable.keys() & working):
        finding, sick = of_unreachable(node, shard.unreachable[node]), survey.sick.get(node)
        findings.append(replace(finding, remedy=f"it {sick}") if sick else finding)
    return findings
