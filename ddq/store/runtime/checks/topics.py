"""Checks that the durability of the topics, and of new ones, survives a failover of this store."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import StoreMalformed, StoreUnreachable
from ddq.store.barrier import DataNodes
from ddq.store.registry.pages import FIRST_PAGE, READ_MAX_COUNT
from ddq.store.runtime.checks.findings import Finding
from ddq.store.runtime.checks.queries import connected
from ddq.store.schema.keys import TOPICS
from ddq.store.schema.records import printable, unpack_topic
from ddq.store.topology import Node, Topology
from ddq.task import Durability, Topic

NAMED_MAX_COUNT = 20
_QUORUM_LOSES = (
    "at QUORUM the endpoint's failover may promote a replica that lacks confirmed writes"
)


def needs_all(kind: str, nodes: DataNodes) -> bool:
    """Return whether only ALL survives a failover: nothing promises to promote the newest node."""
    return kind == "single" and nodes.replicas_count > 1


def of_default_durability(
    kind: str, master: Node, nodes: DataNodes, settings: Settings
) -> list[Finding]:
    """Check the durability that new topics get."""
    if settings.durability != "quorum" or not needs_all(kind, nodes):
        return []
    return [
        Finding(
            str(master), "cannot verify which replica a failover promotes", _QUORUM_LOSES,
            "use --durability all, which applies to new topics", risk=True,
        )
    ]  # fmt: skip


async def examine_topics(
    topology: Topology, nodes: DataNodes, settings: Settings
) -> tuple[Finding, ...]:
    """Report existing topics that a failover can lose writes of; --durability does not change them.

    Raises:
        StoreUnreachable: the topics cannot be read.
    """
    if not needs_all(topology.kind, nodes):
        return ()
    names = sorted(
        {
            topic.name
            async for topic in read_topics(topology, settings.store_timeout_ms / MS_PER_SECOND)
            if topic.settings.durability is Durability.QUORUM and not topic.deleting
        }
    )
    findings = [
        Finding(
            f"topic {name}", "its durability is QUORUM", _QUORUM_LOSES,
            f"ddq topics update {name} --durability all", risk=True,
        )
        for name in names[:NAMED_MAX_COUNT]
    ]  # fmt: skip
    if len(names) > NAMED_MAX_COUNT:
        findings.append(
            Finding(
                f"{len(names) - NAMED_MAX_COUNT} more topics", "their durability is QUORUM",
                _QUORUM_LOSES, "find them with ddq topics list, and update them too", risk=True,
            )
        )  # fmt: skip
    return tuple(findings)


async def read_topics(topology: Topology, timeout_s: float) -> AsyncIterator[Topic]:
    """Yield all topics, with a timeout per page.

    The registry's script writes, so it would fail while replicas are missing; HSCAN does not.
    """
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    master = await topology.node_of(TOPICS, deadline_s)
    async with connected(topology, master, deadline_s) as (connection, _):
        cursor = FIRST_PAGE
        while True:
            command = ("HSCAN", TOPICS, cursor, "COUNT", READ_MAX_COUNT)
            (reply,) = await connection.send([command], timeout_s)
            if isinstance(reply, Exception):
                raise StoreUnreachable(f"cannot read the topic registry from {master}: {reply}")
            cursor, entries = reply
            for name, record in zip(entries[::2], entries[1::2], strict=True):
                # The registry's counter is no topic, and a malformed one accepts no writes.
                with contextlib.suppress(StoreMalformed):
                    yield unpack_topic(printable(name), record)
            if cursor == FIRST_PAGE:
                return
