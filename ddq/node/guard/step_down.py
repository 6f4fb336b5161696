"""Lets the calls in flight finish before a planned term change closes their connections.

A closed connection leaves a write's outcome unknown, whereas a replica rejects a write for certain.
So the master first becomes a replica of no node. That is safe, since Sentinel may do so at any
time, and the guards undo it if no term follows.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Iterable
from dataclasses import replace

from ddq.node.guard.change import DETACH
from ddq.node.guard.link import Link, LinkError, checked
from ddq.node.guard.state import NodeState
from ddq.store.topology.info import info_fields

_PAUSE = ("CLIENT", "PAUSE", 1_000, "WRITE")
_POLL_S = 0.02
_RECONNECT_POLLS_COUNT = 10
_WAITING = re.compile(rb" cmd=wait")
_WRITING = re.compile(rb" cmd=(wait|role|evalsha)")
_LIST = ("CLIENT", "LIST", "TYPE", "normal")


async def step_down(master: NodeState) -> None:
    """Finish the master's barriers, and reject further writes. Failures are left to the change."""
    link = master.link
    with contextlib.suppress(LinkError):
        await link.send(_PAUSE)
        await _until_no_client(link, _WAITING, polls_count=10)
        if master.is_failing_over:
            await _abort_failover(master)
        await link.send(DETACH, ("CLIENT", "UNPAUSE"))
        # A busy server closes its connection after a rejection. An idle server keeps it.
        await _until_no_client(link, _WRITING, polls_count=2)


async def step_down_for_failover(master: NodeState, sentinel: Link, master_name: str) -> None:
    """Stop the writes and start a failover, so that the promoted replica needs no full copy.

    Raises:
        LinkError: the Sentinel did not accept the failover. The master continues.
    """
    with contextlib.suppress(LinkError):
        await master.link.send(_PAUSE)
    try:
        checked(await sentinel.send(("SENTINEL", "FAILOVER", master_name)))
    except LinkError:
        with contextlib.suppress(LinkError):
            await master.link.send(("CLIENT", "UNPAUSE"))
        raise
    await step_down(master)


async def detach_for_failover(nodes: Iterable[NodeState], sentinel: Link, master_name: str) -> None:
    """Start a failover, and stop the replicas instead of a master that is too slow to step down.

    Raises:
        LinkError: the Sentinel did not accept the failover. The replicas continue.
    """

    async def stop(replica: NodeState) -> None:
        with contextlib.suppress(LinkError):
            await replica.link.send(DETACH)

    checked(await sentinel.send(("SENTINEL", "FAILOVER", master_name)))
    await asyncio.gather(*(stop(node) for node in nodes if node.is_connected))


async def _abort_failover(master: NodeState) -> None:
    """End a coordinated failover, and let the replicas reconnect while writes are still paused.

    The master gets a new replication id. If its successor did not know that id, the master would
    need a full copy.
    """
    await master.link.send(("FAILOVER", "ABORT"))
    for _ in range(_RECONNECT_POLLS_COUNT):
        (info,) = checked(await master.link.send(("INFO", "replication")))
        if master.replicas <= replace(master, info=info_fields(info)).replicas:
            return
        await asyncio.sleep(_POLL_S)


async def _until_no_client(link: Link, pattern: re.Pattern[bytes], *, polls_count: int) -> None:
    for _ in range(polls_count):
        if not pattern.search(*checked(await link.send(_LIST))):
            return
        await asyncio.sleep(_POLL_S)
