"""Routes a script to the connection for its node and durability level.

Each connection has its own GroupCommit, so FAST requests never wait behind a barrier.

The connections to a demoted node are closed at once. If the node were promoted again, an old
connection could confirm writes that were lost in between. Requests that those connections had not
sent yet go to the new master.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from functools import partial

from redis.exceptions import ClusterDownError

from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import NotEnoughReplicas, StoreUnreachable, WriteOutcomeUnknown
from ddq.spawning import start_soon
from ddq.store.barrier import FAST, DataNodes, DurabilityLevel
from ddq.store.connection import MeteredConnection
from ddq.store.pipeline.every_node_sender import EveryNodeSender
from ddq.store.pipeline.group_commit import ConnectionRetiredError, GroupCommit
from ddq.store.pipeline.pending import Argument, Committed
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
MOVES_AT_ONCE_COUNT = 2

ConnectionKey = tuple[Node, DurabilityLevel]


class SlotMovingError(StoreUnreachable):
    """The keys' slot is being moved to another master, and the call does not wait for that.

    The subclass lets a scheduler recognize this cause. A client sees STORE_UNREACHABLE.
    """


class Router:
    """Runs each script on the master that has its keys.

    Args:
        nodes: the configured data nodes of each master.
    """

    def __init__(
        self, topology: Topology, settings: Settings, nodes: DataNodes, metrics: Metrics
    ) -> None:
        self.topology = topology
        self.nodes = nodes
        self._settings, self._metrics = settings, metrics
        metrics.held.set_function(
            lambda: sum(group.unconfirmed_count for group in self._connections.values())
        )
        self.safety = Safety(topology, nodes)
        self.single_node = SingleNodeCheck(declared=bool(settings.data_nodes.strip()))
        # Always replaced, never mutated, because Prometheus reads it from another thread.
        self._connections: Mapping[ConnectionKey, GroupCommit] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._closed = False
        topology.on_change(self._retire)

    @property
    def has_terms(self) -> bool:
        """Return whether the store had terms when its master was last looked up."""
        return isinstance(self.topology, SentinelTopology) and self.topology.has_terms

    async def route(
        self,
        script: Script,
        keys: Sequence[str],
        args: Sequence[Argument],
        deadline_s: float,
        level: DurabilityLevel = FAST,
        *,
        waits_for_slot: bool = True,
    ) -> Committed:
        """Run one script; see GroupCommit.commit.

        Args:
            waits_for_slot: whether to retry until the deadline while the keys' slot is being moved.

        Raises:
            StoreUnreachable: no master serves the keys now. The script had no effect.
            SlotMovingError: the slot is being moved, and ``waits_for_slot`` is false. The script
                had no effect.
            DdqError: see GroupCommit.commit.
        """
        moves = 0
        while True:
            node = await self.topology.node_of(keys[0], deadline_s)
            group = self._connections.get((node, level)) or self._connect(node, level)
            try:
                return await group.commit(script, keys, args, deadline_s)
            except ConnectionRetiredError:
                # Drop only this GroupCommit: another request may already have replaced it.
                self._drop(node, level, group)
            except NotHereError as error:  # only in a Cluster
                redirect = self.topology.redirected(node, error.reply)
                is_moved = redirect is not None and not redirect.asking and node != redirect.node
                moves += is_moved
                # A redirect has updated the slot map, so retry at once. The limit prevents a busy
                # loop between two nodes that redirect to each other.
                if not is_moved or moves > MOVES_AT_ONCE_COUNT:
                    await self._wait_for_slot(script, error, deadline_s, may_wait=waits_for_slot)
            except (NotEnoughReplicas, StoreUnreachable, WriteOutcomeUnknown) as error:
                # The leader lists a silent host as a replica for a minute, so errors can omit it.
                if not isinstance(self.topology, SentinelTopology):
                    raise
                if (message := self.topology.terms.with_wait(error.message)) == error.message:
                    raise
                raise type(error)(message, metadata=error.metadata) from error

    async def _wait_for_slot(
        self, script: Script, error: NotHereError, deadline_s: float, *, may_wait: bool
    ) -> None:
        """A script needs all its keys on one node, so it cannot run while its slot migrates."""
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

    def connections(self) -> Mapping[ConnectionKey, GroupCommit]:
        """Return the GroupCommit of each open connection."""
        return self._connections

    async def close(self) -> None:
        """Close every connection, and the topology; waiting requests get StoreUnreachable."""
        self._closed = True
        connections, self._connections = list(self._connections.values()), {}
        await asyncio.gather(*(group.close() for group in connections), *self._closing)
        await self.topology.close()

    def _drop(self, node: Node, level: DurabilityLevel, group: GroupCommit) -> None:
        """Remove a connection from the table, unless it has already been replaced."""
        if self._connections.get((node, level)) is group:
            self._connections = {
                key: other for key, other in self._connections.items() if other is not group
            }

    def _connect(self, node: Node, level: DurabilityLevel) -> GroupCommit:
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
        self._connections = {**self._connections, (node, level): group}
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
        closing = [group for (of, _), group in self._connections.items() if of == node]
        self._connections = {
            key: group for key, group in self._connections.items() if key[0] != node
        }
        for group in closing:
            task = start_soon(group.close(), name="ddq connection closes")
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)
