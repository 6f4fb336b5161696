"""Runs one step of a term change on several nodes, without waiting long for a sick node."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable

from ddq.node.guard.link import CHANGE_TIMEOUT_S, LinkError
from ddq.node.guard.state import NodeState
from ddq.store.sickness import SLOW_S, Sickness

SLOW_DISK_TIMEOUT_S = 30.0
"""The timeout of a step on a node with a slow disk, if no term can start without that node."""


def timeout_of(node: NodeState) -> float:
    """Return how many seconds a step may take on this node."""
    return SLOW_DISK_TIMEOUT_S if node.sickness is Sickness.SLOW_DISK else CHANGE_TIMEOUT_S


async def on_each(
    nodes: Iterable[NodeState],
    step: Callable[[NodeState], Awaitable[NodeState]],
    are_enough: Callable[[Collection[NodeState]], bool],
    failures: dict[str, str],
) -> list[NodeState]:
    """Run a step on all nodes at once, and return the states of those that completed it.

    Once enough nodes are done, the others get as long again, but at least SLOW_S.

    Args:
        failures: gets the reason for each other node, as the rest of a sentence about that node.
    """
    clock, nodes = asyncio.get_running_loop().time, list(nodes)
    began_s, done = clock(), dict[str, NodeState]()

    async def attempt(node: NodeState) -> None:
        try:
            done[node.address] = await step(node)
        except LinkError as error:
            failures[node.address] = str(error)
        except asyncio.CancelledError:
            failures[node.address] = "is much slower than the other nodes"
            node.link.close()
            raise
        if limit.when() is None and are_enough(done.values()):
            limit.reschedule(clock() + max(SLOW_S, clock() - began_s))

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(None) as limit, asyncio.TaskGroup() as tasks:
            for node in nodes:
                tasks.create_task(attempt(node))
    return [done[node.address] for node in nodes if node.address in done]
