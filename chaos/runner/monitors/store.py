"""Records the store's health and roles, the shard leaders and ddq's counters in the history."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from typing import Literal

from chaos.checker.excuses.recovery import STORE_HEALTHY, USABLE_IN_PROCEDURE
from chaos.checker.promises.g12_one_leader import SHARDS_LED
from chaos.clusters import ClusterError, NodeKind, Role, StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.sentinel import serving_master
from chaos.clusters.resp import ReplyError
from chaos.faults import Mode
from chaos.history.notes import LeaderNote, MetricNote, RoleNote
from chaos.history.writer import HistoryWriter
from chaos.runner.deployment import Deployment
from chaos.runner.monitors.clock import watch_clock
from chaos.runner.monitors.faults import FaultRecorder
from chaos.runner.monitors.nodes import watch_nodes
from chaos.runner.monitors.usable import is_usable
from chaos.runner.progress import Progress
from chaos.systems.protocol import Observation

ROLE_PERIOD_S = 0.25
HEALTH_PERIOD_S = 0.5
METRIC_PERIOD_S = 1.0

RoleName = Literal["master", "replica", "sentinel", "down", "unknown"]


class Watch:
    """Polls the deployment. Roles, leaders and counters are recorded only when they change."""

    def __init__(
        self,
        deployment: Deployment,
        writer: HistoryWriter,
        progress: Progress,
        faults: FaultRecorder,
        mode: Mode,
    ) -> None:
        self._faults = faults
        self._mode = mode
        self._deployment = deployment
        self._writer = writer
        self._progress = progress
        self._writes_at_failover = 0
        self._roles: dict[str, RoleName] = {}
        self._leaders: dict[str, float] = {}
        self._counters: dict[tuple[str, str], float] = {}

    async def run(self, shards: Mapping[str, int] | None = None) -> None:
        """Poll until cancelled.

        Args:
            shards: the number of shards of each recorded topic, for the samples of the data nodes.
        """
        cluster = self._deployment.cluster
        async with asyncio.TaskGroup() as group:
            if shards and isinstance(cluster, SentinelCluster):
                key = self._deployment.system.shard_key
                keys = [key(topic, n) for topic, count in shards.items() for n in range(count)]
                group.create_task(watch_nodes(cluster, self._writer, keys), name="chaos nodes")
            group.create_task(self._watch_roles(), name="chaos roles")
            group.create_task(self._watch_processes(), name="chaos processes")
            group.create_task(self._watch_health(), name="chaos health")
            group.create_task(watch_clock(self._writer), name="chaos clock")

    async def _watch_health(self) -> None:
        while True:
            healthy = not self._faults.active and await self._is_healthy()
            self._writer.note("harness", "metric", MetricNote(STORE_HEALTHY, float(healthy)))
            if procedure := self._faults.procedure:
                usable = await self._is_usable_in(procedure)
                self._writer.note(
                    "harness", "metric", MetricNote(USABLE_IN_PROCEDURE, float(usable))
                )
            await asyncio.sleep(HEALTH_PERIOD_S)

    async def _is_usable_in(self, procedure: str) -> bool:
        """Return whether ddq must be able to confirm writes at this point of a procedure."""
        if procedure == "extra-replica":
            return False  # ddq rejects writes while a replica that it does not know is attached.
        # A cold start waits for a write while a host is down. The other procedures bring every node
        # back without ddq's help, and QUORUM may have to wait until they have.
        mode = self._mode if procedure == "cold-start" else Mode.ALL
        return await is_usable(self._deployment.cluster, mode)

    async def _is_healthy(self) -> bool:
        if self._faults.staying:
            return await is_usable(self._deployment.cluster, self._mode)
        cluster = self._deployment.cluster
        try:
            if isinstance(cluster, SentinelCluster):
                # Terms are ddq's own work, so a late term must not excuse an outage.
                await cluster.wait_until_in_sync(HEALTH_PERIOD_S, in_term=False)
            else:
                await cluster.wait_until_in_sync(HEALTH_PERIOD_S)
        except ClusterError:
            return False
        return True

    async def _watch_roles(self) -> None:
        cluster = self._deployment.cluster
        while True:
            data = [node for node in cluster.nodes if node.kind is NodeKind.DATA]
            try:
                master: StoreNode | None = await serving_master(cluster)
            except (ClusterError, OSError, ReplyError):
                master = None
            roles = await asyncio.gather(*map(cluster.role, data))
            for node, role in zip(data, roles, strict=True):
                self._note_role(node, _role_name(role, chosen=node == master))
            await asyncio.sleep(ROLE_PERIOD_S)

    def _note_role(self, node: StoreNode, role: RoleName) -> None:
        if role == "master" and self._progress.master != node.name:
            if self._progress.master != "?":
                self._progress.failovers += self._writer.writes > self._writes_at_failover
                self._writes_at_failover = self._writer.writes
            self._progress.master = node.name
        if self._roles.get(node.name) != role:
            self._roles[node.name] = role
            self._writer.note(node.name, "role", RoleNote(role))

    async def _watch_processes(self) -> None:
        while True:
            for observation in await self._deployment.system.observe():
                self._note_observation(observation)
            most = max(self._leaders, key=self._leaders.__getitem__, default="")
            self._progress.leader = most if self._leaders.get(most) else "?"
            await asyncio.sleep(METRIC_PERIOD_S)

    def _note_observation(self, seen: Observation) -> None:
        if self._leaders.get(seen.process, 0.0) != seen.shards_led:
            self._leaders[seen.process] = seen.shards_led
            note = LeaderNote(f"{seen.shards_led:g} shards", leads=bool(seen.shards_led))
            self._writer.note(seen.process, "leader", note)
        # Recorded even if unchanged, because the checker of G12 (one leader) needs to know for how
        # long a process reported this number of shards.
        self._writer.note(seen.process, "metric", MetricNote(SHARDS_LED, seen.shards_led))
        for name, value in seen.counters.items():
            if self._counters.get((seen.process, name)) != value:
                self._counters[seen.process, name] = value
                self._writer.note(seen.process, "metric", MetricNote(name, value))


def _role_name(role: Role, *, chosen: bool) -> RoleName:
    """Return the role to record: "unknown" for a master that is not the elected (chosen) one."""
    match role:
        case Role.MASTER:
            return "master" if chosen else "unknown"
        case Role.REPLICA:
            return "replica"
        case Role.SENTINEL:
            return "sentinel"
        case Role.UNREACHABLE:
            return "down"


@contextlib.asynccontextmanager
async def watching(
    deployment: Deployment,
    writer: HistoryWriter,
    progress: Progress,
    faults: FaultRecorder,
    mode: Mode,
    *,
    shards: Mapping[str, int] | None = None,
) -> AsyncIterator[None]:
    """Run a ``Watch`` until the block ends."""
    watch = asyncio.create_task(
        Watch(deployment, writer, progress, faults, mode).run(shards), name="chaos watch"
    )
    try:
        yield
    finally:
        watch.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await watch


__all__ = ["Watch", "watching"]
