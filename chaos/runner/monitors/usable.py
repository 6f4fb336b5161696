"""Decides from the nodes' own replies whether a store with a host down can confirm writes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence

from chaos.clusters import Cluster, ClusterError, NodeKind, Role, StoreNode
from chaos.clusters.process.sentinel import has_terms, serving_master
from chaos.clusters.resp import ReplyError, as_info
from chaos.eventually import eventually
from chaos.faults import Mode

_TIMEOUT_S = 0.3


async def is_usable(cluster: Cluster, mode: Mode) -> bool:
    """Return whether each master is elected, and has the replicas that the mode needs in sync.

    With terms, the leader counts as well as the node that the Sentinels name.
    """
    return await _has_replicas(cluster, mode, cluster.master()) or (
        has_terms(cluster) and await _has_replicas(cluster, mode, serving_master(cluster))
    )


async def _has_replicas(cluster: Cluster, mode: Mode, finding: Awaitable[StoreNode]) -> bool:
    groups = {tuple(cluster.group(node)) for node in cluster.nodes if node.kind is NodeKind.DATA}
    needs_all = mode is Mode.ALL or (mode is Mode.QUORUM and not has_terms(cluster))
    try:
        elected = await finding
        for group in groups:
            master = elected if elected in group else await _master_of(cluster, group)
            needed = len(group) - 1 if needs_all else len(group) // 2
            await _wait_for_replicas(cluster, master, needed)
    except (ClusterError, OSError, ReplyError):
        return False
    return True


async def _master_of(cluster: Cluster, group: Sequence[StoreNode]) -> StoreNode:
    for node in group:
        if await cluster.role(node) is Role.MASTER:
            return node
    raise ClusterError("a shard of the Cluster has no master")


async def _wait_for_replicas(cluster: Cluster, master: StoreNode, needed: int) -> None:
    """Return as soon as enough replicas are at the master's offset, without waiting for all."""
    offset = int((await _replication(cluster, master))["master_repl_offset"])

    async def follows(node: StoreNode) -> bool:
        info = await _replication(cluster, node)
        attached = info.get("master_host") == master.ip and info["master_link_status"] == "up"
        return attached and int(info["slave_repl_offset"]) >= offset

    waits = [
        asyncio.create_task(eventually(lambda node=node: follows(node), _TIMEOUT_S))  # type: ignore[misc]
        for node in cluster.group(master)
        if node != master
    ]
    pending, following = set(waits), 0
    try:
        while following < needed:
            if not pending:
                raise ClusterError(f"{master.name} has {following} of {needed} replicas in sync")
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            following += sum(wait.exception() is None for wait in done)
    finally:
        for wait in waits:
            wait.cancel()
        await asyncio.gather(*waits, return_exceptions=True)


async def _replication(cluster: Cluster, node: StoreNode) -> dict[str, str]:
    return as_info(await cluster.command(node, "INFO", "replication", timeout_s=_TIMEOUT_S))
