"""The store as a server shows it: a node that does not answer does not hide the others."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast
from unittest import mock

from ddq.errors import StoreUnreachable
from ddq.store.barrier import FAST, DataNodes, DurabilityLevel
from ddq.store.connection import NotSentError
from ddq.store.pipeline.pool import ConnectionPool
from ddq.store.runtime.status import store_status
from ddq.store.topology import Node, Replica
from ddq.task import Durability

A, B, C = Node("a", 1), Node("b", 1), Node("c", 1)
QUORUM = DurabilityLevel(Durability.QUORUM)


class FakeTopology:
    """Masters of a Cluster, of which B does not answer."""

    kind = "cluster"

    def __init__(self, *nodes: Node) -> None:
        self._nodes = nodes

    async def masters(self, deadline_s: float) -> tuple[Node, ...]:
        if not self._nodes:
            raise StoreUnreachable("no node answers")
        return self._nodes

    async def replicas(self, master: Node, deadline_s: float) -> tuple[Replica, ...]:
        if master == B:
            raise StoreUnreachable("b is away")
        return (Replica(Node(f"{master.host}-replica", 1), online=True),)

    def look_at(self, node: Node) -> Any:
        memory = b"used_memory:900\r\nmaxmemory:1000\r\nmem_not_counted_for_evict:100\r\n"
        away = NotSentError("refused") if node == B else None
        return mock.Mock(
            send=mock.AsyncMock(return_value=[memory], side_effect=away), close=mock.AsyncMock()
        )


def pool(*nodes: Node) -> ConnectionPool:
    connections = {
        (B, QUORUM): SimpleNamespace(
            unconfirmed_count=3, sender=SimpleNamespace(unconfirmed_because="a replica has left")
        ),
        (A, QUORUM): SimpleNamespace(
            unconfirmed_count=0, sender=SimpleNamespace(unconfirmed_because="")
        ),
        (A, FAST): SimpleNamespace(
            unconfirmed_count=0, sender=SimpleNamespace(unconfirmed_because="")
        ),
    }
    fake: Any = SimpleNamespace(
        topology=FakeTopology(*nodes),
        nodes=DataNodes(2),
        connections=connections,
        safety=SimpleNamespace(rejection=lambda node: "unsafe" if node == A else ""),
    )
    return cast(ConnectionPool, fake)


def deadline_s() -> float:
    return asyncio.get_running_loop().time() + 60


async def test_masters_replicas_and_connections() -> None:
    found = await store_status(pool(A, B), deadline_s(), limit=9)
    assert (found.topology, found.data_nodes_count, found.error) == ("cluster", 2, "")
    assert [(each.node, each.error) for each in found.masters] == [(A, ""), (B, "b is away")]
    assert [len(each.replicas) for each in found.masters] == [1, 0]
    memory = [(each.used_memory_bytes, each.max_memory_bytes) for each in found.masters]
    assert memory == [(800, 1_000), (0, 0)]
    assert [(each.node, each.level) for each in found.connections] == [
        (A, FAST), (A, QUORUM), (B, QUORUM),
    ]  # fmt: skip
    assert [each.broken_because for each in found.connections] == [
        "",
        "unsafe",
        "a replica has left",
    ]


async def test_a_store_that_is_away_still_has_a_status() -> None:
    found = await store_status(pool(), deadline_s(), limit=9)
    assert (found.masters, found.error) == ((), "no node answers")
    assert len(found.connections) == 3


async def test_masters_come_in_pages() -> None:
    first = await store_status(pool(C, A), deadline_s(), limit=1)
    assert ([each.node for each in first.masters], first.more) == ([A], True)
    second = await store_status(pool(C, A), deadline_s(), limit=1, after=str(A))
    assert ([each.node for each in second.masters], second.more) == ([C], False)
