"""Promotions that an operator forces, without regard for the replica's data."""

from __future__ import annotations

from typing import cast

from chaos.clusters import Cut, NodeKind, Partition, Role, StoreNode
from chaos.clusters.process.sentinel import MASTER_NAME, SentinelCluster
from chaos.eventually import eventually
from chaos.faults.model import DidNotHappenError, Evidence, FaultContext, Strength
from chaos.faults.targets import named_master, nodes, on_host, one

_PROMOTION_TIMEOUT_S = 5.0


class ManualPromotionFault:
    """Sends ``REPLICAOF NO ONE`` to a replica, and tells no Sentinel.

    Strength:
        followed: whether the other replicas are pointed at the promoted node.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:
        self._cluster = context.cluster
        self._target = target
        self._is_followed = bool(strength.get("followed"))

    async def inject(self) -> Evidence:
        """Promote the replica, and check its role before the Sentinels can demote it again."""
        cluster = self._cluster
        node = one(await nodes(cluster, self._target), self._target)
        master = await named_master(cluster)
        await cluster.command(node, "REPLICAOF", "NO", "ONE")
        if await cluster.role(node) is not Role.MASTER:
            raise DidNotHappenError(f"{node.name} did not become a master")
        for other in cluster.group(node) if self._is_followed else ():
            if other not in {node, master}:
                await cluster.command(other, "REPLICAOF", node.ip, str(node.port))
        return {"promoted": node.name}

    async def verify(self) -> Evidence:
        """Return no further evidence: ``inject`` has checked the role."""
        return {}

    async def heal(self) -> None:
        """Do nothing: the guards or the Sentinels must repair the roles."""


class LaggingFailoverFault:
    """Cuts a replica off from its master, and after the hold forces a failover to that replica.

    The Sentinel on the replica's host loses the other replicas, so it has no better choice. That
    needs a hold of more than down-after.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:  # noqa: ARG002
        self._cluster = context.cluster
        self._network = cast("Partition", context.cluster)
        self._target = target
        self._cut: str | None = None
        self._chosen: tuple[StoreNode, StoreNode] | None = None

    async def inject(self) -> Evidence:
        """Make the replica lag."""
        cluster = self._cluster
        node = one(await nodes(cluster, self._target), self._target)
        master = await named_master(cluster)
        (sentinel,) = (n for n in on_host(cluster, node.host) if n.kind is NodeKind.SENTINEL)
        others = [each for each in cluster.group(node) if each not in {node, master}]
        self._chosen = node, sentinel
        self._cut = await self._network.cut(
            [Cut(master.ip, node.ip), *(Cut(other.ip, sentinel.ip) for other in others)]
        )
        return {"lagging": node.name}

    async def verify(self) -> Evidence:
        """Force the failover, and check that it promotes the lagging replica."""
        assert self._chosen is not None
        node, sentinel = self._chosen
        await self._cluster.command(sentinel, "SENTINEL", "FAILOVER", MASTER_NAME)

        async def is_promoted() -> bool:
            # A guard may demote the node before the harness has seen its role.
            named = await cast("SentinelCluster", self._cluster).named_by(sentinel)
            return named == node or await self._cluster.role(node) is Role.MASTER

        problem = f"{sentinel.name} did not promote {node.name}"
        await eventually(is_promoted, _PROMOTION_TIMEOUT_S, problem, error=DidNotHappenError)
        return {"promoted": node.name}

    async def heal(self) -> None:
        """Let the packets through again."""
        cut, self._cut = self._cut, None
        if cut is not None:
            await self._network.heal(cut)
