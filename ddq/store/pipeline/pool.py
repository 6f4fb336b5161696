"""Keeps one connection for each master and durability level.

Each connection has its own GroupCommit, so FAST requests never wait behind a barrier.

The connections to a demoted node are closed at once. If the node were promoted again, an old
connection could confirm writes that were lost in between. Requests that those connections had not
sent yet go to the new master.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from functools import partial

from redis.exceptions import ClusterDownError

from ddq.base.spawning import start_soon
from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import StoreUnreachable
from ddq.store.barrier import DataNodes, DurabilityLevel
from ddq.store.connection import MeteredConnection
from ddq.store.pipeline.every_node_sender import EveryNodeSender
from ddq.store.pipeline.group_commit import GroupCommit
from ddq.store.pipeline.safety import Safety
from ddq.store.pipeline.sending import Sender
from ddq.store.pipeline.single_node import SingleNodeCheck, SingleNodeConnection
from ddq.store.pipeline.term_sender import TermSender
from ddq.store.schema.errors import NotHereError
from ddq.store.schema.scripts import Script
from ddq.store.topology import Node, SentinelTopology, Topology
from ddq.task import Durability
from ddq.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

MIGRATION_PAUSE_S = 0.05
"""The pause before retrying a script whose Cluster slot is being migrated."""

ConnectionKey = tuple[Node, DurabilityLevel]


class SlotMovingError(StoreUnreachable):
    """The keys' slot is being moved to another master, and the call does not wait for that.

    The subclass lets a scheduler recognize this cause. A client sees STORE_UNREACHABLE.
    """


async def wait_for_slot(
    script: Script, error: NotHereError, deadline_s: float, *, may_wait: bool
) -> None:
    """Pause or raise: a script needs all its keys on one node, so it fails while they move."""
    if not may_wait and isinstance(error.reply, ClusterDownError):
        # The node is cut off, or no master has the slot. That may outlast any migration.
        raise StoreUnreachable(
            f"the store's Cluster is down, so the {script.name} request was not run: {error}"
        ) from None
    if not may_wait:
        raise SlotMovingError(
            f"the {script.name} request was not run: its Cluster slot is being moved ({error})"
        ) from None
    if asyncio.get_running_loop().time() + MIGRATION_PAUSE_S >= deadline_s:
        raise StoreUnreachable(
            f"the {script.name} request was not run before the deadline; the store's last "
            f"reply: {error}"
        )
    await asyncio.sleep(MIGRATION_PAUSE_S)


class ConnectionPool:
    """Opens the connections to the masters, each with the sender that its durability needs.

    Args:
        nodes: the configured data nodes of each master.

    Attributes:
        connections: the GroupCommit of each open connection. The mapping is replaced, never
            mutated, because Prometheus reads it from another thread.
    """

    def __init__(
        self, topology: Topology, settings: Settings, nodes: DataNodes, metrics: Metrics
    ) -> None:
        self.topology = topology
        self.nodes = nodes
        self._settings, self._metrics = settings, metrics
        metrics.held.set_function(
            lambda: sum(group.unconfirmed_count for group in self.connections.values())
        )
        self.safety = Safety(topology, nodes)
        self.single_node = SingleNodeCheck(declared=bool(settings.data_nodes.strip()))
        self.connections: Mapping[ConnectionKey, GroupCommit] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._closed = False
        topology.on_change(self._retire)

    @property
    def has_terms(self) -> bool:
        """Return whether the store had terms when its master was last looked up."""
        return isinstance(self.topology, SentinelTopology) and self.topology.has_terms

    def needs_every_node(self, level: DurabilityLevel) -> bool:
        """Return whether nothing is confirmed at this level while any one replica is down."""
        if level.mode is Durability.QUORUM:
            return self.nodes.replicas_count > 0 and not self.has_terms
        return level.mode is Durability.ALL

    def with_missing_nodes(self, message: str) -> str:
        """Add to an error's message the nodes for which the term waits.

        The leader lists a silent host as a replica for a minute, so a sender's message can omit it.
        """
        if isinstance(self.topology, SentinelTopology):
            return self.topology.terms.with_wait(message)
        return message

    async def close(self) -> None:
        """Close every connection, and the topology; waiting requests get StoreUnreachable."""
        self._closed = True
        connections, self.connections = list(self.connections.values()), {}
        await asyncio.gather(*(group.close() for group in connections), *self._closing)
        await self.topology.close()

    def drop(self, group: GroupCommit) -> None:
        """Forget a closed connection, but not one that has already replaced it."""
        self.connections = {
            key: each for key, each in self.connections.items() if each is not group
        }

    def connect(self, node: Node, level: DurabilityLevel) -> GroupCommit:
        """Add a connection, which opens at its first send."""
        if self._closed:
            raise StoreUnreachable(
                "the connections to the store are closed: the process is shutting down"
            )
        settings = self._settings
        group = GroupCommit(
            self._sender(node, level),
            settings.store_queue_max_count,
            queue_max_bytes=settings.store_queue_max_bytes,
            on_trouble=partial(self.topology.suspect, node),
            on_held=self._metrics.held_seconds.observe,
        )
        self.connections = {**self.connections, (node, level): group}
        return group

    def _sender(self, node: Node, level: DurabilityLevel) -> Sender:
        timeout_s = self._settings.store_timeout_ms / MS_PER_SECOND
        connection = self.topology.connect(node)
        if level.mode is Durability.FAST:
            return Sender(MeteredConnection(connection, self._metrics), timeout_s)
        connection = safe = self.safety.wrap(connection, node)
        if not self.nodes.replicas_count:
            connection = SingleNodeConnection(connection, self.single_node)
        connection = MeteredConnection(connection, self._metrics)
        if self.has_terms:
            return TermSender(connection, timeout_s, level, self.nodes, node, check=safe.open)
        return EveryNodeSender(
            connection, timeout_s, self.nodes, node, fsync=level.fsync, check=safe.open,
            known_replicas=partial(self.topology.known_replicas, node),
        )  # fmt: skip

    def _retire(self, node: Node, reason: str) -> None:
        log.warning(
            "store node %(node)s is no longer used as a master: %(reason)s",
            {"node": node, "reason": reason},
        )
        self._metrics.masters_lost.inc()
        closing = [group for (of, _), group in self.connections.items() if of == node]
        self.connections = {key: group for key, group in self.connections.items() if key[0] != node}
        for group in closing:
            task = start_soon(group.close(), name="ddq connection closes")
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)
