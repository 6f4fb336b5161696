"""A rolling restart of everything, as docs/OPERATIONS.md describes it."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from chaos.clusters.process.sentinel import SentinelCluster
from chaos.faults.model import Evidence
from chaos.faults.operator.runbook import (
    STEP_TIMEOUT_S,
    OperatorTask,
    agreed_master,
    discover,
    operated,
    prepare,
    restart_processes,
)

Recording = Callable[[str, str], AbstractAsyncContextManager[object]]
"""Surrounds one step of a procedure, given its kind and its target."""


class RollingRestartFault(OperatorTask):
    """Restarts the servers and schedulers, and then the store.

    On a store without coordinated failovers, the master is stopped like a replica.
    """

    async def inject(self) -> Evidence:
        """Run the whole procedure."""
        cluster, ddq = self._cluster, operated(self._context)
        old = await prepare(cluster)
        await restart_processes(ddq)
        await ddq.wait_until_serving(STEP_TIMEOUT_S)
        await restart_nodes(
            cluster, lambda *_: contextlib.nullcontext(), hand_over=await cluster.can_coordinate()
        )
        return {"old_master": old.name}


async def restart_nodes(
    cluster: SentinelCluster, step: Recording, *, hand_over: bool = True
) -> None:
    """Restart the Sentinels, the replicas, and then the master.

    Args:
        hand_over: make the master a replica first, with a coordinated failover.
    """
    for sentinel in cluster.sentinels:
        async with step("restart", sentinel.name):
            await cluster.terminate(sentinel)
            await cluster.restart(sentinel)
            await discover(cluster, sentinel)
            await cluster.until_sentinels_agree(STEP_TIMEOUT_S)
    await restart_data_nodes(cluster, step, hand_over=hand_over)


async def restart_data_nodes(
    cluster: SentinelCluster, step: Recording, *, hand_over: bool = True, kill: bool = False
) -> None:
    """Restart the replicas, and then the master.

    Args:
        hand_over: make the master a replica first, with a coordinated failover.
        kill: stop each node with SIGKILL instead of SIGTERM.
    """
    stop = cluster.kill if kill else cluster.terminate
    master = await cluster.wait_for_master()
    for node in [*(node for node in cluster.data if node != master), master]:
        if hand_over and node == await cluster.wait_for_master():
            async with step("failover", node.name):
                await coordinate_failover(cluster)
        async with step("kill" if kill else "restart", node.name):
            await stop(node)
            await cluster.restart(node)
            await cluster.wait_until_in_sync(STEP_TIMEOUT_S)


async def coordinate_failover(cluster: SentinelCluster) -> None:
    """Move the master without a loss. Wait until all replicas are in sync, before and after."""
    await cluster.wait_until_in_sync(STEP_TIMEOUT_S)
    await cluster.failover(coordinated=True)
    await agreed_master(cluster)
    await cluster.wait_until_in_sync(STEP_TIMEOUT_S)
