"""A node restarts, and the only other host with the newest writes is lost at the same moment."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import cast

from chaos.clusters import Cut, StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.faults.model import DidNotHappenError, Evidence, FaultContext, Strength
from chaos.faults.targets import nodes, on_host, one

_LAG_S = 1.0


class RestartThenIsolateFault:
    """Leaves a majority that consists of a restarted node and of stale replicas.

    That majority lacks confirmed writes, so it must wait for the isolated hosts.

    Strength:
        tail_bytes: how much of its append-only file the restarted node loses.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:
        self._cluster = cast("SentinelCluster", context.cluster)
        self._target = target
        self._tail_bytes = int(strength.get("tail_bytes", 100_000))
        self._healing = AsyncExitStack()
        self._isolation = ""
        self._arranging: asyncio.Task[Evidence] | None = None

    async def inject(self) -> Evidence:
        """Make a minority lag, restart the target with a truncated log, and isolate the rest."""
        cluster = self._cluster
        restarted = one(await nodes(cluster, self._target), self._target)
        master = await cluster.wait_for_master()
        # A timeout must not leave half a restart, or a cut that the healing does not know.
        self._arranging = asyncio.create_task(self._arrange(master, restarted))
        return await asyncio.shield(self._arranging)

    async def _arrange(self, master: StoreNode, restarted: StoreNode) -> Evidence:
        cluster = self._cluster
        others = [node for node in cluster.data if node not in {master, restarted}]
        stale = others[: len(cluster.data) // 2]
        hosts = [node.host for node in cluster.data if node not in {restarted, *stale}]
        isolated = [node for host in hosts for node in on_host(cluster, host)]
        async with AsyncExitStack() as lagging:
            await self._cut([master], stale, lagging)
            for node in stale:
                # TCP would otherwise deliver the missed writes when the cut is healed.
                await cluster.command(node, "CLIENT", "KILL", "TYPE", "master")
            await asyncio.sleep(_LAG_S)
            rest = [node for node in cluster.nodes if node not in isolated]
            self._isolation = await self._cut(isolated, rest, self._healing)
            self._healing.push_async_callback(self._revive, restarted)
            await cluster.kill(restarted)
            gone_bytes = await cluster.truncate_log(restarted, self._tail_bytes)
            await cluster.restart(restarted)
        return {"node": restarted.name, "gone_bytes": gone_bytes, "isolated": hosts}

    async def _revive(self, node: StoreNode) -> None:
        if not self._cluster.alive(node):
            await self._cluster.restart(node)

    async def _cut(
        self, ours: Sequence[StoreNode], theirs: Sequence[StoreNode], healing: AsyncExitStack
    ) -> str:
        pairs = [*itertools.product(ours, theirs), *itertools.product(theirs, ours)]
        name = await self._cluster.cut([Cut(source.ip, target.ip) for source, target in pairs])
        healing.push_async_callback(self._cluster.heal, name)
        return name

    async def verify(self) -> Evidence:
        """Check that the isolation has dropped packets."""
        if not (count := await self._cluster.dropped_packets(self._isolation)):
            raise DidNotHappenError("the isolation has dropped no packet")
        return {"dropped_packets": count}

    async def heal(self) -> None:
        """Let the isolated hosts return."""
        if self._arranging:
            await asyncio.gather(self._arranging, return_exceptions=True)
        await self._healing.aclose()
