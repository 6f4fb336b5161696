"""The store as this process sees it: masters, replicas, and what replies wait for."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field

from ddq.errors import DdqError
from ddq.store.barrier import FAST, DurabilityLevel
from ddq.store.pipeline.pool import ConnectionPool
from ddq.store.runtime.checks.queries import query
from ddq.store.runtime.checks.sick_nodes import SURVEY_TIMEOUT_S, survey_nodes, survey_store
from ddq.store.sickness import Diagnosis
from ddq.store.topology import Node, Replica, Topology, info_fields

ASKED_AT_ONCE_COUNT = 10
ANSWER_TIMEOUT_S = 2.0
"""For the nodes: an operator who looks at a store that is down wants to read that soon."""


@dataclass(frozen=True, slots=True)
class MasterStatus:
    """A master and its replicas.

    Attributes:
        error: why the replicas are not known; empty: they are.
        used_memory_bytes, max_memory_bytes: see ddq.v1.StoreMaster.
    """

    node: Node
    replicas: tuple[Replica, ...]
    error: str = ""
    used_memory_bytes: int = 0
    max_memory_bytes: int = 0


@dataclass(frozen=True, slots=True)
class ConnectionStatus:
    """A connection for one durability.

    Attributes:
        unconfirmed_count: replies that wait for a successful barrier.
        broken_because: why writes are not confirmed now; empty if no cause is known.
    """

    node: Node
    level: DurabilityLevel
    unconfirmed_count: int
    broken_because: str


@dataclass(frozen=True, slots=True)
class StoreStatus:
    """The store; see ddq.v1.GetStoreStatusResponse.

    Attributes:
        more: there are masters behind these.
    """

    topology: str
    masters: tuple[MasterStatus, ...]
    connections: tuple[ConnectionStatus, ...]
    data_nodes_count: int
    error: str = ""
    more: bool = False
    sick: Mapping[Node, Diagnosis] = field(default_factory=dict)


async def store_status(
    pool: ConnectionPool, deadline_s: float, *, limit: int, after: str = ""
) -> StoreStatus:
    """Ask the topology for its nodes; a node that does not answer is named with the reason.

    Args:
        deadline_s: in the event loop's time.
        limit: masters at most.
        after: the last master of the previous page; empty: the first page.
    """
    connections = [
        ConnectionStatus(
            node, level, connection.unconfirmed_count,
            (level != FAST and pool.safety.rejection(node))
            or connection.sender.unconfirmed_because,
        )
        for (node, level), connection in pool.connections.items()
    ]  # fmt: skip
    connections.sort(key=lambda each: (each.node, each.level.mode, each.level.fsync))
    topology, call_deadline_s = pool.topology, deadline_s
    deadline_s = min(deadline_s, asyncio.get_running_loop().time() + ANSWER_TIMEOUT_S)
    error, nodes = "", list[Node]()
    try:
        nodes = sorted(await topology.masters(deadline_s), key=str)
    except DdqError as failure:
        error = failure.message
    nodes = [node for node in nodes if str(node) > after]
    asking = asyncio.Semaphore(ASKED_AT_ONCE_COUNT)

    async def replicas(node: Node) -> tuple[tuple[Replica, ...], str]:
        try:
            return await topology.replicas(node, deadline_s), ""
        except DdqError as failure:
            return (), failure.message

    async def ask(node: Node) -> MasterStatus:
        async with asking:
            found, memory = await asyncio.gather(
                replicas(node), _memory(topology, node, deadline_s)
            )
        return MasterStatus(node, *found, *memory)

    masters = await asyncio.gather(*(ask(node) for node in nodes[:limit]))
    return StoreStatus(
        topology.kind,
        tuple(masters),
        tuple(connections),
        pool.nodes.count,
        error,
        len(nodes) > limit,
        await _sick_nodes(pool, masters, call_deadline_s),
    )


async def _sick_nodes(
    pool: ConnectionPool, masters: list[MasterStatus], deadline_s: float
) -> Mapping[Node, Diagnosis]:
    now_s = asyncio.get_running_loop().time()
    # A node that hangs must leave time for the response.
    end_s = min(now_s + SURVEY_TIMEOUT_S, (now_s + deadline_s) / 2)
    if pool.topology.kind == "sentinel":
        return (await survey_store(pool.topology, pool.nodes, end_s)).sick
    nodes = [each.node for each in masters if not each.error]
    nodes += [replica.node for each in masters for replica in each.replicas]
    return (await survey_nodes(pool.topology, nodes, end_s)).sick


async def _memory(topology: Topology, node: Node, deadline_s: float) -> tuple[int, int]:
    """Return the bytes that count against a node's maxmemory, and that limit; 0 where unknown."""
    try:
        info = info_fields(await query(topology, node, ("INFO", "memory"), deadline_s))
    except DdqError:
        return 0, 0
    # The store leaves the buffers of its replicas and its append-only file out of the comparison.
    used, not_counted, most = (
        int(text) if (text := info.get(name, "")).isdecimal() else 0
        for name in ("used_memory", "mem_not_counted_for_evict", "maxmemory")
    )
    return max(0, used - not_counted), most
