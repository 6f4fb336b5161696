"""Queries that the store checks send to data nodes, each over a new connection."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import TypeVar

from ddq.errors import StoreUnreachable
from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.reply_errors import error_code
from ddq.store.runtime.checks.server_settings import QUERIED
from ddq.store.topology import Node, Topology, importing_slots
from ddq.store.topology.master import ask_role
from ddq.store.topology.query_connection import QueryConnection
from ddq.store.unsafe_settings import settings_of

T = TypeVar("T")


async def query_each(asks: Iterable[Awaitable[T]]) -> list[T | StoreUnreachable]:
    """Return each query's result, or the reason why its node is unreachable.

    The queries run concurrently, so that a node that hangs does not use up the others' time.
    """
    queries = [asyncio.ensure_future(each) for each in asks]
    # The results of gather would not tell a raised exception from a store's error reply.
    await asyncio.gather(*queries, return_exceptions=True)
    results: list[T | StoreUnreachable] = []
    for each in queries:
        try:
            results.append(each.result())
        except StoreUnreachable as error:
            results.append(error)
    return results


@asynccontextmanager
async def connected(
    topology: Topology, node: Node, deadline_s: float
) -> AsyncIterator[tuple[Connection, float]]:
    """Yield a new connection to a node, and the seconds left."""
    connection = QueryConnection(topology.look_at(node))
    try:
        yield connection, max(0.001, deadline_s - asyncio.get_running_loop().time())
    except (NotSentError, ReplyLostError) as error:
        raise StoreUnreachable(f"cannot read the settings of {node}: {error}") from error
    finally:
        await connection.close()


async def query(topology: Topology, node: Node, command: Command, deadline_s: float) -> Reply:
    async with connected(topology, node, deadline_s) as (connection, timeout_s):
        (reply,) = await connection.send([command], timeout_s)
    if error_code(reply) == "BUSY":
        # It must not be mistaken for a disabled command.
        raise StoreUnreachable(f"store node {node} is busy and cannot be checked: {reply}")
    return reply


async def read_config(
    topology: Topology, node: Node, info: Mapping[str, str], deadline_s: float
) -> dict[str, str]:
    """Return the settings that a node shows through CONFIG or, failing that, in its INFO."""
    return settings_of(await query(topology, node, ("CONFIG", "GET", *QUERIED), deadline_s), info)


async def attached_replicas(topology: Topology, master: Node, deadline_s: float) -> frozenset[Node]:
    """Return the replicas that have finished their first sync, as the barrier sees them."""
    async with connected(topology, master, deadline_s) as (connection, timeout_s):
        _, _, replicas = await ask_role(connection, master, timeout_s)
    return frozenset(Node(host.decode(), int(port)) for host, port, _ in replicas)


async def arriving_slots(topology: Topology, master: Node, deadline_s: float) -> list[int]:
    """Return the slots that are being moved to a master of a Cluster."""
    reply = await query(topology, master, ("CLUSTER", "NODES"), deadline_s)
    return importing_slots(reply.decode()) if isinstance(reply, bytes) else []
