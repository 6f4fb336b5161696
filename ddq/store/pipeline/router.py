"""Routes a script to the connection for its node and durability.

Each connection has its own GroupCommit. FAST requests thus never wait behind a barrier (the WAIT
and ROLE commands that check replication). Without terms, QUORUM also relies on an unbroken chain
of barriers on a single connection; see timing_rule.py.

The connections to a demoted node are closed at once. If the node were promoted again, an old
connection could confirm writes that were lost in between. Requests that those connections had not
sent yet go to the new master.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextvars import Context

from redis.exceptions import ClusterDownError

from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import DdqError, StoreUnreachable
from ddq.spawning import start_soon
from ddq.store.barrier import FAST, DataNodes, DurabilityLevel
from ddq.store.connection import MeteredConnection
from ddq.store.legacy import alias
from ddq.store.pipeline.group_commit import ConnectionRetiredError, GroupCommit
from ddq.store.pipeline.pending import Argument, Committed
from ddq.store.pipeline.single_node import SingleNodeCheck, SingleNodeConnection
from ddq.store.pipeline.term_sender import TermSender
from ddq.store.schema.errors import NotHereError
from ddq.store.schema.scripts import Script
from ddq.store.timing_rule import Policy, Timing
from ddq.store.topology import Node, SentinelTopology, Topology
from ddq.task import Durability
from ddq.telemetry.metrics import Metrics

log = logging.getLogger("ddq.store.router")

MIGRATION_PAUSE_S = 0.05
"""The pause before retrying a script whose Cluster slot is being migrated."""
MOVES_AT_ONCE_COUNT = 2
CHAIN_START_TIMEOUT_S = 60.0
"""The timeout of a heartbeat that starts a chain, and how long it is retried at short intervals."""
CHAIN_START_PAUSE_S = 0.05
CHAIN_START_LATE_PAUSE_S = 0.25
"""The pause between those heartbeats once an outage has lasted for CHAIN_START_TIMEOUT_S."""


ConnectionKey = tuple[Node, DurabilityLevel]


class SlotMovingError(StoreUnreachable):
    """The keys' slot is being moved to another master, and the call does not wait for that.

    The subclass lets a scheduler recognize this cause. A client sees STORE_UNREACHABLE.
    """


class Router:
    """Runs each script on the master that has its keys.

    Args:
        nodes: the configured data nodes of each master.
        timing: the time limits for chains of barriers. They may be set later, but before the first
            QUORUM request.
    """

    lanes, run, guard = alias("connections"), alias("route"), alias("single_node")

    def __init__(
        self,
        topology: Topology,
        scripts: Mapping[str, Script],
        settings: Settings,
        nodes: DataNodes,
        timing: Timing,
        metrics: Metrics,
    ) -> None:
        self.topology = topology
        self.nodes = nodes
        self.timing = timing
        self._metrics = metrics
        metrics.held.set_function(
            lambda: sum(connection.unconfirmed_count for connection in self._connections.values())
        )
        self._heartbeat = scripts["heartbeat"]
        self._settings = settings
        self.single_node = SingleNodeCheck(declared=bool(settings.data_nodes.strip()))
        # Always replaced, never mutated, because Prometheus reads it from another thread.
        self._connections: Mapping[ConnectionKey, GroupCommit] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._chain_starts: dict[tuple[str, DurabilityLevel], asyncio.Task[None]] = {}
        self._closed = False
        topology.on_change(self._retire)
        topology.on_down_after(self._narrow)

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
        barrier: DurabilityLevel = FAST,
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
            connection = self._connection(node, barrier)
            try:
                return await connection.commit(script, keys, args, deadline_s)
            except ConnectionRetiredError:
                # Drop only this connection: another request may already have replaced it.
                self._drop(node, barrier, connection)
            except NotHereError as error:
                redirect = self.topology.redirected(node, error.reply)
                if redirect is not None and not redirect.asking and node != redirect.node:
                    # The redirect has updated the slot map, so retry at once. The limit prevents a
                    # busy loop between two nodes that redirect to each other.
                    moves += 1
                    if moves <= MOVES_AT_ONCE_COUNT:
                        continue
                # A script needs all its keys on one node, so it cannot run while its slot migrates.
                if not waits_for_slot:
                    if isinstance(error.reply, ClusterDownError):
                        # The node is cut off, or no master has the slot. Unlike a migration, that
                        # may last a long time.
                        raise StoreUnreachable(
                            f"the store's Cluster is down, so the {script.name} request was not "
                            f"run: {error}"
                        ) from None
                    raise SlotMovingError(
                        f"the {script.name} request was not run: its Cluster slot is being moved "
                        f"({error})"
                    ) from None
                await self._pause(deadline_s, script, error)

    async def _pause(self, deadline_s: float, script: Script, error: NotHereError) -> None:
        if asyncio.get_running_loop().time() + MIGRATION_PAUSE_S >= deadline_s:
            raise StoreUnreachable(
                f"the {script.name} request was not run before the deadline; the store's last "
                f"reply: {error}"
            )
        await asyncio.sleep(MIGRATION_PAUSE_S)

    def keep_time(self, timing: Timing | None, *, may_widen: bool = True) -> None:
        """Change the time limits for chains of barriers, and close the connections to apply them.

        Args:
            timing: the new limits; None, if the store does not report them, changes nothing.
            may_widen: whether to accept a longer window. Pass False while the store's settings are
                uncertain: some Sentinel may still replace the master after the shorter time.
        """
        if timing is None or timing == self.timing:
            return
        if timing.window_s > self.timing.window_s and not may_widen:
            return
        self.timing = timing
        if self.has_terms:
            return
        for node in {node for node, _ in self._connections}:
            self._close_connections(node)

    def _narrow(self, down_after_ms: int) -> None:
        """Shorten the chains' window if a Sentinel reports a shorter down-after time."""
        self.keep_time(Timing.of(down_after_ms / MS_PER_SECOND), may_widen=False)

    def connections(self) -> Mapping[ConnectionKey, GroupCommit]:
        """Return the open connections."""
        return self._connections

    async def close(self) -> None:
        """Close every connection, and the topology; waiting requests get StoreUnreachable."""
        self._closed = True
        connections, self._connections = list(self._connections.values()), {}
        starts = list(self._chain_starts.values())
        for start in starts:
            start.cancel()
        await asyncio.gather(*(connection.close() for connection in connections), *self._closing)
        await asyncio.gather(*starts, return_exceptions=True)
        await self.topology.close()

    def _drop(self, node: Node, barrier: DurabilityLevel, connection: GroupCommit) -> None:
        """Remove a connection from the table, unless it has already been replaced."""
        if self._connections.get((node, barrier)) is connection:
            self._connections = {
                key: other for key, other in self._connections.items() if other is not connection
            }

    def _policy(self, barrier: DurabilityLevel) -> Policy:
        replaceable = self.topology.kind != "single"
        return Policy(barrier.mode, barrier.fsync, self.nodes, self.timing, replaceable)

    def _connection(self, node: Node, barrier: DurabilityLevel) -> GroupCommit:
        if self._closed:
            raise StoreUnreachable(
                "the connections to the store are closed: the process is shutting down"
            )
        connection = self._connections.get((node, barrier))
        if connection is None:
            settings = self._settings
            wire = self.topology.connect(node)
            if barrier.mode is not Durability.FAST and not self.nodes.replicas_count:
                wire = SingleNodeConnection(wire, self.single_node)
            wire = MeteredConnection(wire, self._metrics)
            timeout_s = settings.store_timeout_ms / MS_PER_SECOND
            ticks = self.has_terms and barrier.mode is not Durability.FAST
            connection = GroupCommit(
                wire,
                timeout_s,
                settings.store_queue_max_count,
                self._policy(barrier),
                queue_max_bytes=settings.store_queue_max_bytes,
                heartbeat=self._heartbeat,
                keep_s=settings.barrier_keep_ms / MS_PER_SECOND,
                on_trouble=lambda reason: self._on_trouble(node, barrier, reason),
                on_break=self._metrics.chain_breaks.inc,
                on_held=self._metrics.held_seconds.observe,
                ask_elections=lambda deadline_s: self.topology.elections(node, deadline_s),
                trusted_s=self.topology.trusted_s(node),
                by_terms=TermSender(wire, timeout_s, barrier, self.nodes, node) if ticks else None,
            )
            self._connections = {**self._connections, (node, barrier): connection}
        return connection

    def _on_trouble(self, node: Node, barrier: DurabilityLevel, reason: str) -> None:
        self.topology.suspect(node, reason)
        # Only Sentinels hold elections that a late chain would have to wait out.
        if self.topology.kind == "sentinel":
            self._restart_chain(node, barrier)

    def _retire(self, node: Node, reason: str) -> None:
        log.warning(
            "store node %(node)s is no longer used as a master: %(reason)s",
            {"node": node, "reason": reason},
        )
        self._metrics.masters_lost.inc()
        for of, barrier in self._connections:
            if of == node:
                self._restart_chain(node, barrier)
        self._close_connections(node)

    def _restart_chain(self, node: Node, barrier: DurabilityLevel) -> None:
        """Replace a connection's chain of barriers in the background, if it had a chain."""
        connection = self._connections.get((node, barrier))
        key = connection.heartbeat_key if connection else ""
        if key and self._policy(barrier).chained and (key, barrier) not in self._chain_starts:
            self._chain_starts[key, barrier] = start_soon(
                self._start_chain(key, barrier), name="ddq chain start", context=Context()
            )

    async def _start_chain(self, key: str, barrier: DurabilityLevel) -> None:
        """Start a chain of barriers as soon as a master answers, without waiting for a request.

        If the chain started more than down-after later, it could not rule out that the master was
        silent in between and triggered an election. If a Sentinel were down by then, the chain
        would have to wait for the longest possible election.
        """
        loop = asyncio.get_running_loop()
        late_s = loop.time() + CHAIN_START_TIMEOUT_S
        try:
            while not self._closed:
                deadline_s = loop.time() + CHAIN_START_TIMEOUT_S
                try:
                    await self.route(self._heartbeat, [key], [], deadline_s, barrier)
                    return
                except DdqError as error:
                    # A new master rejects writes until its first replica has attached.
                    log.debug("the master cannot confirm writes yet: %(error)s", {"error": error})
                is_late = loop.time() >= late_s
                await asyncio.sleep(CHAIN_START_LATE_PAUSE_S if is_late else CHAIN_START_PAUSE_S)
        finally:
            del self._chain_starts[key, barrier]

    def _close_connections(self, node: Node) -> None:
        closing = [connection for (of, _), connection in self._connections.items() if of == node]
        self._connections = {
            key: connection for key, connection in self._connections.items() if key[0] != node
        }
        for connection in closing:
            task = start_soon(connection.close(), name="ddq connection closes")
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)
