"""Topology of a Cluster: each key belongs to a slot and each slot to a master. Slots can move.

The slot map is read from several nodes at a time, because an isolated node reports an outdated map.
Between refreshes, each MOVED reply updates the entry of its slot. An *epoch* is the Cluster's
configuration version, which grows with failovers and slot migrations.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import redis.exceptions
from redis.asyncio.connection import AbstractConnection
from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot

from ddq.errors import DdqError, StoreUnreachable
from ddq.store.connection import Connection, RedisConnection, Reply
from ddq.store.topology.base import (
    Listener,
    Redirect,
    Replica,
    SentinelState,
)
from ddq.store.topology.cluster_report import ClusterReport, Link, ask_links, ask_node
from ddq.store.topology.master import MasterConnection, ask_role
from ddq.store.topology.node import Node
from ddq.store.topology.refresh import GAP_S, SharedRefresh, ask_all
from ddq.store.topology.retirement import Retirements
from ddq.store.topology.single import replicas_by_role
from ddq.store.topology.url import StoreUrl

log = logging.getLogger(__name__)

ASKED_COUNT = 5
CHECK_INTERVAL_S = 5.0
RECHECK_INTERVAL_S = 0.25
PROBE_TIMEOUT_S = 1.0
LINKS_INTERVAL_S = 2.0
"""How often to check the links between Cluster nodes, which carry the pub/sub hints."""


@dataclass(frozen=True, eq=False, slots=True)
class _Suspicion:
    """One reported failure of a node. Compared by identity, so that a repeat counts as new."""

    reason: str
    is_from_probe: bool = False


class ClusterTopology:
    """The Topology of a Cluster.

    Args:
        url: a URL of kind "cluster".
        connect: creates a connection to a node without checking its role; for tests.
    """

    kind = "cluster"

    def __init__(
        self, url: StoreUrl, *, connect: Callable[[Node], Connection] | None = None
    ) -> None:
        self._url, self.username = url, url.access.username
        self._connect = connect or (lambda node: RedisConnection(lambda: url.connection_to(node)))
        self._shared_refresh = SharedRefresh(self._refresh)
        self._listeners: list[Listener] = []
        self._slots: list[Node | None] = [None] * REDIS_CLUSTER_HASH_SLOTS
        self._epochs: dict[Node, int] = {}
        """Maps each master to its configuration epoch."""
        self._epoch = -1
        self._given: set[Node] = set()
        """Masters that have gained slots through MOVED replies since the last refresh."""
        self._others: tuple[Node, ...] = ()
        """The nodes that the Cluster has reported. They are queried along with the URL's nodes."""
        self._known_replicas: dict[Node, frozenset[Node]] = {}
        self._retirements = Retirements()
        self._said = ""
        self._suspects: dict[Node, _Suspicion] = {}
        self._hints_node: Node | None = None
        """The node of the latest subscription to hints."""
        self._turn = itertools.count()
        self._wake = asyncio.Event()

    # Routing keys --------------------------------------------------------------------------

    async def node_of(self, key: str, deadline_s: float) -> Node:
        """See Topology.node_of."""
        slot = key_slot(key.encode())
        node = self._slots[slot]
        if node is None or node in self._suspects:
            await self._shared_refresh.join(deadline_s)
            node = self._slots[slot]
            if node in self._suspects and not self._suspects[node].is_from_probe:
                # The refresh began before this failure was reported, so the node may be healthy.
                await self._shared_refresh.join(deadline_s)
                node = self._slots[slot]
        if node is None:
            raise StoreUnreachable(f"no node of the Cluster serves slot {slot} ({self._said})")
        if node in self._suspects:
            reason = self._suspects[node].reason
            raise StoreUnreachable(f"the master of slot {slot} is unreachable: {reason}")
        return node

    def known_node(self, key: str) -> Node | None:
        """See Topology.known_node."""
        return self._slots[key_slot(key.encode())]

    async def masters(self, deadline_s: float) -> tuple[Node, ...]:
        """See Topology.masters."""
        if not self._epochs:
            await self._shared_refresh.join(deadline_s)
        return tuple(sorted(self._epochs))

    async def replicas(self, master: Node, deadline_s: float) -> tuple[Replica, ...]:
        """See Topology.replicas."""
        return await replicas_by_role(self._connect(master), master, deadline_s)

    def known_replicas(self, master: Node) -> frozenset[Node]:
        """See Topology.known_replicas."""
        return self._known_replicas.get(master, frozenset())

    async def sentinel_settings(
        self,
        deadline_s: float,  # noqa: ARG002 - see Topology
    ) -> tuple[SentinelState, ...]:
        """See Topology.sentinel_settings."""
        return ()

    def redirected(self, source: Node, reply: Reply) -> Redirect | None:
        """See Topology.redirected."""
        if not isinstance(reply, redis.exceptions.AskError):
            return None
        # An empty host means the same host as the node that sent the redirect.
        node = Node(reply.host or source.host, reply.port)
        if not isinstance(reply, redis.exceptions.MovedError):
            return Redirect(node, asking=True)
        self._slots[reply.slot_id] = node
        if source in self._epochs and node in self._epochs:
            # Both nodes were already masters, so this is a slot migration, not a failover.
            self._given.add(node)
        self._wake.set()
        return Redirect(node, asking=False)

    # Refreshing the slot map ---------------------------------------------------------------

    async def _refresh(self) -> None:
        suspects = dict(self._suspects)
        await self._ask_nodes()
        masters = [node for node in suspects if node in self._epochs]
        probes = asyncio.create_task(
            ask_all({node: self._probe(node) for node in masters}, len(masters)),
            name="ddq roles of suspects",
        )
        try:
            while not (await asyncio.wait({probes}, timeout=GAP_S))[0]:
                # A suspect master hangs or is slow. Keep refreshing the map, because the Cluster
                # may replace that master before the probe times out.
                await self._ask_nodes()
                if not self._epochs.keys() & {*masters}:
                    break
            failures = probes.result().failures if probes.done() else {}
        finally:
            probes.cancel()
            await asyncio.gather(probes, return_exceptions=True)
        for node, suspicion in suspects.items():
            # A node that was reported again during this refresh stays suspect until the next
            # refresh, even if the reason was the same.
            if self._suspects.get(node) is suspicion:
                del self._suspects[node]
        self._suspects |= {
            node: _Suspicion(reason, is_from_probe=True)
            for node, reason in failures.items()
            if node in self._epochs
        }

    async def _ask_nodes(self) -> None:
        """Query some nodes, and update the slot map from the best report.

        Raises:
            StoreUnreachable: no node responds, or those that respond have an outdated map.
        """
        asked = self._asked()
        enough_count = len(asked) // 2 + 1
        answers = await ask_all({node: self._ask(node) for node in asked}, enough_count)
        if not answers.given:
            raise StoreUnreachable(f"no node of the Cluster answers ({answers})")
        view = max(answers.given.values(), key=lambda view: (view.ok, view.epoch, view.slots_count))
        if view.epoch < self._epoch and not (view.ok and len(answers.given) >= enough_count):
            # These nodes are probably cut off from the rest. An older epoch is valid only if the
            # Cluster was recreated. In that case the nodes that they list will agree, so query
            # those too from now on.
            named = (node for each in answers.given.values() for node in each.nodes)
            self._others = tuple(sorted({*self._others, *named}))
            raise StoreUnreachable(
                "the reachable Cluster nodes have an outdated configuration, older than "
                f"epoch {self._epoch} ({answers})"
            )
        self._said = str(answers)
        self._adopt(view)
        # Only some nodes were queried, so any other address that is in use counts as responding.
        in_use = self._retirements.announced - self._retirements.retired
        self._retirements.update(
            set(map(str, view.nodes)),
            in_use - set(map(str, answers.failures)),
            is_complete=view.ok and len(view.nodes) >= view.known_count,
        )

    def _adopt(self, view: ClusterReport) -> None:
        slots: list[Node | None] = [None] * REDIS_CLUSTER_HASH_SLOTS
        # Reuse the existing Node objects, because comparing all slots by value takes 10 ms.
        same = {node: node for node in self._epochs}
        for found in view.ranges:
            master = same.setdefault(found.master, found.master)
            slots[found.first : found.last + 1] = [master] * (found.last + 1 - found.first)
        # Find the masters that have gained slots. That also changes their epoch, which must not be
        # mistaken for a demotion and a new promotion.
        grown = {
            now
            for old, now in zip(self._slots, slots, strict=True)
            if old is not now and old != now
        }
        grown |= self._given
        self._given.clear()
        before = self._epochs
        self._epochs = {same.get(node, node): at for node, at in view.mastery_epochs.items()}
        self._slots, self._epoch = slots, view.epoch
        self._others, self._known_replicas = tuple(sorted(view.nodes)), view.known_replicas
        for node, epoch in before.items():
            if node not in self._epochs:
                self._suspects.pop(node, None)
                self._tell(node, "the Cluster no longer lists it as a master")
            elif self._epochs[node] != epoch and node not in grown:
                self._tell(node, "it lost the master role and has regained it")

    def _asked(self) -> list[Node]:
        """Return the nodes to query. The selection rotates, so dead nodes cannot hide the rest."""
        seeds = (at for at in self._url.seeds if str(at) not in self._retirements.retired)
        known = list(dict.fromkeys((*sorted(self._epochs), *seeds, *self._others)))
        known = known or list(self._url.seeds)
        turn = next(self._turn)
        # Shift by one after each cycle, so that any two neighbours are eventually queried together.
        start = (turn * ASKED_COUNT + turn // len(known)) % len(known)
        return (known[start:] + known[:start])[:ASKED_COUNT]

    def _ask(self, node: Node) -> Callable[[], Any]:
        async def ask() -> ClusterReport:
            connection = self._connect(node)
            try:
                return await ask_node(connection, node)
            finally:
                await connection.close()

        return ask

    def _probe(self, node: Node) -> Callable[[], Any]:
        async def probe() -> None:
            connection = self._connect(node)
            try:
                await ask_role(connection, node, PROBE_TIMEOUT_S)
            finally:
                await connection.close()

        return probe

    def look_at(self, node: Node) -> Connection:
        """See Topology.look_at."""
        return self._connect(node)

    def suspect(self, node: Node, error: BaseException | str) -> None:
        """See Topology.suspect."""
        if node in self._epochs or node in self._slots:
            if node not in self._suspects:
                # Log only the first failure, not every request that hits it.
                log.info(
                    "refreshing the Cluster's topology after an error from %(node)s: %(error)s",
                    {"node": node, "error": error or type(error).__name__},
                )
            self._suspects[node] = _Suspicion(f"{node}: {str(error) or type(error).__name__}")
            self._wake.set()

    def on_change(self, listener: Listener) -> None:
        """See Topology.on_change."""
        self._listeners.append(listener)

    def _tell(self, node: Node, reason: str) -> None:
        log.warning(
            "store node %(node)s is not a master any more: %(reason)s",
            {"node": node, "reason": reason},
        )
        for listener in self._listeners:
            listener(node, reason)

    # Connections ---------------------------------------------------------------------------

    def connect(self, node: Node) -> Connection:
        """See Topology.connect."""
        return MasterConnection(self._connect(node), node)

    async def subscriber(self, deadline_s: float) -> AbstractConnection:
        """See Topology.subscriber. Every master receives all hints, so rotate among them."""
        masters = await self.masters(deadline_s)
        well = [node for node in masters if node not in self._suspects] or masters
        self._hints_node = well[next(self._turn) % len(well)]
        return self._url.connection_to(self._hints_node)

    def standby_subscriber(self) -> AbstractConnection | None:
        """Return a connection to a second master for hints; None if no other master is healthy."""
        others = sorted(self._epochs.keys() - self._suspects.keys() - {self._hints_node})
        return self._url.connection_to(others[next(self._turn) % len(others)]) if others else None

    async def watch_hints(self, on_loss: Callable[[], None]) -> None:
        """See Topology.watch_hints.

        A shard's node forwards its hints to all other nodes, and drops them while the link to a
        node is down. A reconnected link has a new creation time, so a new link means that hints may
        have been lost.
        """
        assert self._hints_node is not None
        connection = self._connect(self._hints_node)
        known: frozenset[Link] = frozenset()
        try:
            while True:
                links = await ask_links(connection)
                if known and links - known:
                    on_loss()
                known = links or known
                await asyncio.sleep(LINKS_INTERVAL_S)
        finally:
            await connection.close()

    # Watching ------------------------------------------------------------------------------

    async def run(self) -> None:
        """See Topology.run."""
        loop = asyncio.get_running_loop()
        while True:
            self._wake.clear()
            try:
                await self._shared_refresh.join(loop.time() + CHECK_INTERVAL_S)
            except DdqError as error:
                self._said = str(error)
                log.info("cannot read the Cluster's topology: %(error)s", {"error": error})
            well = self._epochs and not self._suspects and None not in self._slots
            try:
                async with asyncio.timeout(CHECK_INTERVAL_S if well else RECHECK_INTERVAL_S):
                    await self._wake.wait()
            except TimeoutError:
                pass

    async def close(self) -> None:
        """See Topology.close."""
        await self._shared_refresh.close()
