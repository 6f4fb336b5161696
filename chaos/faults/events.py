"""Waits for the events of a run by which faults are timed."""

from __future__ import annotations

import asyncio
import contextlib
from enum import StrEnum

from chaos.clusters import Cluster, NodeKind, StoreNode
from chaos.clusters.resp import ReplyError, as_info
from chaos.faults.model import FaultContext

_POLL_S = 0.1
_ANSWER_TIMEOUT_S = 0.3


class Event(StrEnum):
    """A moment that a schedule with fixed times would rarely hit."""

    ELECTION = "election"
    """A Sentinel begins an election."""
    SELECTION = "selection"
    """The elected Sentinel has selected a replica, and is about to promote it."""
    SWITCH = "switch"
    """The first Sentinel switches to the new master."""
    RETURN = "return"
    """A data node begins to replicate again."""
    WRITE = "write"
    """ddq confirms a write."""


_CHANNELS = {
    Event.ELECTION: "+try-failover",
    Event.SELECTION: "+selected-slave",
    Event.SWITCH: "+switch-master",
}


async def sleep_until(context: FaultContext, event: str, limit_ms: float) -> bool:
    """Sleep until the event next happens, or for ``limit_ms``. Return whether it happened.

    Args:
        event: the value of an ``Event``; empty to sleep for the whole time.
    """
    watchers = _watchers(context, Event(event)) if event else []
    if not watchers:
        await asyncio.sleep(limit_ms / 1_000)
        return False
    try:
        done, _ = await asyncio.wait(
            watchers, timeout=limit_ms / 1_000, return_when=asyncio.FIRST_COMPLETED
        )
        await asyncio.gather(*done)
        return bool(done)
    finally:
        for watcher in watchers:
            watcher.cancel()
        await asyncio.wait(watchers)


def _watchers(context: FaultContext, event: Event) -> list[asyncio.Future[None]]:
    """Start tasks, each of which ends when it sees the event."""
    cluster = context.cluster
    if event is Event.WRITE:
        return [asyncio.ensure_future(context.confirmed_write())] if context.confirmed_write else []
    if event is Event.RETURN:
        data = (node for node in cluster.nodes if node.kind is NodeKind.DATA)
        return [asyncio.create_task(_returns(cluster, node)) for node in data]
    sentinels = (node for node in cluster.nodes if node.kind is NodeKind.SENTINEL)
    return [asyncio.create_task(_publishes(cluster, node, _CHANNELS[event])) for node in sentinels]


async def _publishes(cluster: Cluster, sentinel: StoreNode, channel: str) -> None:
    while True:
        # The Sentinel may be down, or be killed meanwhile.
        with (
            contextlib.suppress(OSError),
            contextlib.closing(await cluster.subscribe(sentinel, channel)) as subscription,
        ):
            await subscription.next()
            return
        await asyncio.sleep(_POLL_S)


async def _returns(cluster: Cluster, node: StoreNode) -> None:
    for awaited in (False, True):
        while await replicates(cluster, node) != awaited:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(_POLL_S)


async def replicates(cluster: Cluster, node: StoreNode) -> bool:
    """Return whether a data node is a synchronized replica, or a master that has one."""
    try:
        info = as_info(
            await cluster.command(node, "INFO", "replication", timeout_s=_ANSWER_TIMEOUT_S)
        )
    except (OSError, ReplyError):
        return False
    if info["role"] == "master":
        return any("state=online" in value for value in info.values())
    return info["master_link_status"] == "up"
