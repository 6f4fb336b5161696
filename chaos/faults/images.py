"""A node returns from an older image of its disk, which nobody empties."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import cast

from chaos.clusters import Role, StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.clusters.resp import ReplyError
from chaos.eventually import eventually
from chaos.faults.model import (
    FAILOVER_TIMEOUT_S,
    DidNotHappenError,
    Evidence,
    Failing,
    FaultContext,
    Strength,
    Target,
)
from chaos.faults.operator.runbook import operated
from chaos.faults.partitions import PartitionFault, around
from chaos.faults.targets import NodeTarget, named_master, nodes, on_host, one

OLDER_DISK = "older-disk"
_NEW_MASTER_S = 3.0
"""How long the new master takes writes that the image and the old master lack."""
_POLL_S = 0.2


class OlderDiskFault:
    """Takes an image of a node's folder. The healing restarts the node from that image.

    The node thereby forgets the writes and the terms of the hold.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:  # noqa: ARG002
        self._cluster = cast("SentinelCluster", context.cluster)
        self._target = target
        self._node: StoreNode | None = None

    async def inject(self) -> Evidence:
        """Take the image."""
        node = one(await nodes(self._cluster, self._target), self._target)
        await self._cluster.take_image(node)
        self._node = node
        return {"node": node.name}

    async def verify(self) -> Evidence:
        """Return no further evidence: the healing fails if it cannot restore the image."""
        return {}

    async def heal(self) -> None:
        """Kill the node, and start it from the image."""
        node, self._node = self._node, None
        if node is not None:
            await self._cluster.kill(node)
            await self._cluster.restore_image(node)
            await self._cluster.restart(node)


class DiskImageFault:
    """Leaves a majority that consists of a deposed master and a host that forgot the failover.

    The store must have three hosts. A process of ddq that has seen the new master's writes would
    reject the old master, so one server is restarted and the other processes are paused.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:  # noqa: ARG002
        self._context = context
        self._cluster = cast("SentinelCluster", context.cluster)
        self._cut = PartitionFault(context, target, {}, shape=around)
        self._healing = AsyncExitStack()
        self._started: list[Target] = []

    async def inject(self) -> Evidence:
        """Depose the master, crash the other two hosts, and start the replica's from its image."""
        cluster = self._cluster
        old = await cluster.wait_for_master()
        others = [node for node in cluster.nodes if node.host != old.host]
        for node in others:
            await cluster.take_image(node)

        new, replica = await self._depose(old)
        servers, schedulers = operated(self._context).process_names
        server, *paused = [await self._context.processes[name]() for name in servers + schedulers]
        for process in paused:
            self._healing.push_async_callback(process.resume)
            await process.pause()
        crashed = [server, *(NodeTarget(cluster, node) for node in others)]
        self._healing.push_async_callback(_revive, crashed)
        await asyncio.gather(*(target.kill() for target in crashed))

        restored = on_host(cluster, replica.host)
        for node in restored:
            await cluster.restore_image(node)
        if await cluster.role(old) is not Role.MASTER:
            raise DidNotHappenError(f"{old.name} does not answer as a master behind the cut")
        await self._cut.heal()
        self._started = [NodeTarget(cluster, node) for node in restored]
        await _revive([*self._started, server])
        await self._wait_for_start(replica, old)
        problem = f"{server.name} did not start again"
        is_ready = cast("Failing", server).ready
        await eventually(is_ready, FAILOVER_TIMEOUT_S, problem, error=DidNotHappenError)
        return {"old_master": old.name, "new_master": new.name, "restored": replica.host}

    async def _depose(self, old: StoreNode) -> tuple[StoreNode, StoreNode]:
        """Cut the master's host off, and return the new master and its replica."""
        cluster = self._cluster
        self._healing.push_async_callback(self._cut.heal)
        await self._cut.inject()
        new = await cluster.wait_for_master(old, FAILOVER_TIMEOUT_S)
        (replica,) = set(cluster.data) - {old, new}

        async def follows() -> bool:
            info = await cluster.replication(replica)
            return (info.get("master_host"), info.get("master_link_status")) == (new.ip, "up")

        await cluster.until(follows, FAILOVER_TIMEOUT_S, f"{replica.name} ignores {new.name}")
        await asyncio.sleep(_NEW_MASTER_S)
        await self._cut.verify()
        return new, replica

    async def _wait_for_start(self, restored: StoreNode, old: StoreNode) -> None:
        cluster = self._cluster
        await eventually(
            lambda: cluster.answers(restored),
            FAILOVER_TIMEOUT_S,
            f"{restored.name} did not start after it was restored",
            error=DidNotHappenError,
            poll_s=_POLL_S,
            ignoring=(OSError, ReplyError),
        )
        if await named_master(cluster) != old:
            raise DidNotHappenError(f"the Sentinels do not name {old.name} again")

    async def verify(self) -> Evidence:
        """Check that the restored host is still running."""
        if ended := [target.name for target in self._started if not target.alive()]:
            raise DidNotHappenError(f"{ended[0]} exited after it was restored")
        return {}

    async def heal(self) -> None:
        """Start the new master's host again, with its disk intact, and resume ddq."""
        await self._healing.aclose()


async def _revive(targets: Sequence[Target]) -> None:
    for target in targets:
        if not target.alive():
            await target.restart()
