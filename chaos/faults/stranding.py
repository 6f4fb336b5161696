"""Makes a leader apply writes that the next term must discard.

Other faults rarely do that. A leader that is killed, paused or deposed has replicated nearly every
write, and a leader whose partition heals before the next term keeps its writes.
"""

from __future__ import annotations

import asyncio
from typing import cast

from chaos.clusters import NotAvailableError, StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.clusters.resp import as_list, as_pairs, as_text
from chaos.eventually import eventually
from chaos.faults.model import (
    FAILOVER_TIMEOUT_S,
    DidNotHappenError,
    Evidence,
    FaultContext,
    Strength,
)
from chaos.faults.partitions import isolating
from chaos.faults.targets import on_host

STRAND = "strand"
WRITES = frozenset({"enqueue", "cancel", "ack"})
_APPLIED_TIMEOUT_S = 3.0
"""A server sends its next writes when its WAIT has timed out. The leader then soon rejects them."""
_POLL_S = 0.2


class StrandFault:
    """Cuts the leader off with a minority, writes to it, and waits for another leader.

    The servers reach both sides. Only the replication barrier keeps them from confirming a write.
    """

    def __init__(self, context: FaultContext, target: str, strength: Strength) -> None:  # noqa: ARG002
        self._cluster = cast("SentinelCluster", context.cluster)
        self._stakes = context.stakes
        self._cutting: asyncio.Task[str] | None = None
        self._sending: asyncio.Future[list[object]] | None = None
        self._journal, self._since = context.stakes_journal, ""
        self._leader: StoreNode | None = None
        self._applied: set[tuple[str, str]] = set()

    async def inject(self) -> Evidence:
        """Cut the leader off, and wait until it has applied each kind of write."""
        cluster, stakes = self._cluster, self._stakes
        if stakes is None:
            raise NotAvailableError("its writes are part of the workload storm")
        writes = await stakes.prepare()
        self._leader = leader = await cluster.wait_for_master()
        newest = await cluster.command(leader, "XREVRANGE", self._journal, "+", "-", "COUNT", "1")
        self._since = next((f"({as_text(as_list(each)[0])}" for each in as_list(newest)), "-")
        minority = sorted(cluster.data, key=lambda node: node != leader)[: len(cluster.data) // 2]
        inside = [node for each in minority for node in on_host(cluster, each.host)]
        # A timeout must not leave a cut that the healing does not know.
        self._cutting = asyncio.create_task(cluster.cut(isolating(cluster, inside)))
        await asyncio.shield(self._cutting)
        self._sending = asyncio.gather(*(write() for write in writes))

        async def has_applied() -> bool:
            self._applied = await self._writes_of(leader)
            has_all = {op for op, _ in self._applied} == WRITES
            if not (has_all or cluster.has_terms):
                # Without terms, a server sends only one unconfirmed batch on each connection.
                await cluster.command(leader, "CLIENT", "KILL", "TYPE", "normal")
            return has_all

        problem = f"{leader.name} did not apply an enqueue, a cancel and an ack"
        await eventually(
            has_applied, _APPLIED_TIMEOUT_S, problem, error=DidNotHappenError, poll_s=_POLL_S
        )
        return {"isolated": [node.name for node in inside], "applied": len(self._applied)}

    async def verify(self) -> Evidence:
        """Wait for the next leader, and check that its journal lacks each kind of those writes."""
        successor = await self._cluster.wait_for_master(self._leader, FAILOVER_TIMEOUT_S)
        discarded = self._applied - await self._writes_of(successor)
        if kept := WRITES - {op for op, _ in discarded}:
            raise DidNotHappenError(f"{successor.name} has every {min(kept)} of the old leader")
        return {"new_master": successor.name, "discarded": len(discarded)}

    async def _writes_of(self, node: StoreNode) -> set[tuple[str, str]]:
        """Return the kind and the lineage of each write in a node's journal since the cut."""
        reply = await self._cluster.command(node, "XRANGE", self._journal, self._since, "+")
        entries = (as_pairs(as_list(each)[1]) for each in as_list(reply))
        return {(each["op"], each["lineage"]) for each in entries if each["op"] in WRITES}

    async def heal(self) -> None:
        """Let the old leader return, and wait for the outcomes of the writes."""
        cutting, self._cutting = self._cutting, None
        if cutting is not None:
            (name,) = await asyncio.gather(cutting, return_exceptions=True)
            if isinstance(name, str):
                await self._cluster.heal(name)
        if self._sending is not None:
            await self._sending
