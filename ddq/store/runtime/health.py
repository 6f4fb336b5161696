"""Periodic health checks of the store, of its settings and of its replicas and Sentinels."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from ddq.errors import DdqError, StoreUnreachable
from ddq.store.barrier import DataNodes
from ddq.store.runtime.all_shards import migrate_all
from ddq.store.runtime.checks import Finding
from ddq.store.runtime.checks.queries import attached_replicas, query, query_each
from ddq.store.runtime.checks.replicas import lagging_replicas
from ddq.store.runtime.checks.sentinels import SENTINELS_MIN_COUNT, missing_sentinels_count
from ddq.store.runtime.checks.sick_nodes import survey_store
from ddq.store.runtime.lifecycle import examine_store, is_warning, store_call
from ddq.store.runtime.open import Store
from ddq.store.sickness import Sickness
from ddq.store.topology import Node, SentinelTopology, Topology, info_fields
from ddq.store.topology.info import INFO_REPLICATION
from ddq.telemetry.health import Health

log = logging.getLogger(__name__)

HEALTH_INTERVAL_S = 30.0
HEALTH_RETRY_S = 1.0
SETTINGS_INTERVAL_S = 120.0
SETTINGS_RETRY_S = 2.0
"""Between checks of the settings while the process is not ready."""
GUARD_RETRY_S = 10.0
"""The same while a ready process rejects QUORUM and ALL."""
NODES_INTERVAL_S = 5.0
SICKNESS_INTERVAL_S = 30.0
"""Each survey opens two connections to every data node, in every process."""


async def watch_store(
    store: Store, health: Health, on_look: Callable[[bool], Awaitable[None]] | None = None
) -> None:
    """Report the parts "store" and "store settings", and count missing nodes, until cancelled.

    It also migrates the shards that have an older format.

    Args:
        on_look: called after each look with whether the store can be used.
    """
    watcher = _Watcher(store, health)
    topology, nodes = store.pool.topology, store.pool.nodes
    # Separate tasks, so that a node that hangs in one check does not delay the others.
    async with asyncio.TaskGroup() as group:
        group.create_task(watcher.watch_requests(on_look), name="ddq store health")
        group.create_task(watcher.watch_settings(), name="ddq store settings")
        group.create_task(_watch_sickness(store), name="ddq sick nodes")
        group.create_task(migrate_all(store), name="ddq migrations")
        group.create_task(store.pool.safety.watch_replicas(), name="ddq safety of replicas")
        if nodes.replicas_count:
            count = partial(_count_missing_replicas, topology, nodes)
            group.create_task(_watch_nodes(store, "replica", count), name="ddq replicas")
        if topology.kind == "sentinel":
            count = partial(_count_missing_sentinels, topology)
            group.create_task(_watch_nodes(store, "sentinel", count), name="ddq Sentinels")
        if isinstance(topology, SentinelTopology):
            group.create_task(_watch_terms(store, topology), name="ddq terms")


class _Watcher:
    """Derives readiness from a request to the store and from the check of its settings."""

    def __init__(self, store: Store, health: Health) -> None:
        self._store = store
        self._health = health
        self._responds = True
        self._settings_ok = True
        self._settings_changed = asyncio.Event()
        self._findings: tuple[Finding, ...] = ()
        self._warnings: tuple[Finding, ...] = ()
        """Already logged."""
        self._check_error = ""

    @property
    def _serving(self) -> bool:
        return self._responds and self._settings_ok

    async def watch_requests(self, on_look: Callable[[bool], Awaitable[None]] | None) -> None:
        """Send the store a request at intervals, and pass the readiness to ``on_look``."""
        while True:
            self._settings_changed.clear()
            try:
                await self._store.topics.probe(store_call(self._store))
                self._health.report("store", None)
                self._responds = True
            except DdqError as error:
                if self._responds:
                    log.warning(
                        "not serving: the health check of the store failed, so this process "
                        "reports not ready until a check succeeds: %(error)s",
                        {"error": error},
                    )
                self._health.report("store", str(error))
                self._responds = False
            if on_look is not None:
                await on_look(self._serving)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(HEALTH_INTERVAL_S if self._serving else HEALTH_RETRY_S):
                    await self._settings_changed.wait()

    async def watch_settings(self) -> None:
        """Check the settings at intervals, and more often while the process is not ready."""
        loop = asyncio.get_running_loop()
        checked_s = loop.time()
        while True:
            await asyncio.sleep(HEALTH_RETRY_S)
            if loop.time() >= checked_s + self._settings_interval_s():
                await self._try(self._check_settings)
                checked_s = loop.time()

    def _settings_interval_s(self) -> float:
        if not self._serving:
            return SETTINGS_RETRY_S
        pool = self._store.pool
        is_rejecting = pool.single_node.rejection or pool.safety.has_dangers
        return GUARD_RETRY_S if is_rejecting else SETTINGS_INTERVAL_S

    async def _try(self, check: Callable[[], Awaitable[None]]) -> None:
        """Keep the previous findings if a check fails: requests work while Sentinels are down."""
        try:
            await check()
            self._check_error = ""
        except DdqError as error:
            if not self._check_error:
                log.warning(
                    "the store's settings cannot be read, so their periodic check is retried "
                    "later: %(error)s",
                    {"error": error},
                )
            self._check_error = str(error)

    async def _check_settings(self) -> None:
        examination = await examine_store(self._store)
        findings = examination.findings
        for finding in findings if findings != self._findings else ():
            log.error(
                "the check of the store's configuration fails: %(finding)s", {"finding": finding}
            )
        self._findings = findings
        self._warn((*examination.risks, *examination.warnings))
        # The other shards of a Cluster still confirm writes.
        may_serve = is_warning(self._store.settings) or self._store.pool.topology.kind == "cluster"
        is_ok = not any(each.fatal or not may_serve for each in findings)
        self._health.report("store settings", None if is_ok else "; ".join(map(str, findings)))
        if is_ok != self._settings_ok:
            self._settings_ok = is_ok
            self._settings_changed.set()

    def _warn(self, findings: tuple[Finding, ...]) -> None:
        for finding in findings:
            if finding not in self._warnings:
                log.warning(
                    "the check of the store's configuration warns: %(finding)s",
                    {"finding": finding},
                )
        self._warnings = findings


async def _watch_nodes(store: Store, kind: str, count: Callable[[float], Awaitable[int]]) -> None:
    """Keep the metric of missing nodes of one kind up to date; ``count`` takes a deadline."""
    before = 0
    while True:
        missing = await count(asyncio.get_running_loop().time() + NODES_INTERVAL_S)
        store.metrics.nodes_missing.labels(kind).set(missing)
        if missing > before:
            log.warning(
                "the store has missing %(kind)ss: %(count)d (down or out of sync); run `ddq "
                "store check` to see which",
                {"kind": kind, "count": missing},
            )
        before = missing
        await asyncio.sleep(NODES_INTERVAL_S)


async def _count_missing_replicas(topology: Topology, nodes: DataNodes, deadline_s: float) -> int:
    """Return how many configured replicas are not in sync with a master that responds."""

    async def missing(master: Node) -> int:
        attached = await attached_replicas(topology, master, deadline_s)
        info = info_fields(await query(topology, master, INFO_REPLICATION, deadline_s))
        return max(0, nodes.replicas_count - len(attached - lagging_replicas(info)))

    try:
        masters = await topology.masters(deadline_s)
    except StoreUnreachable:
        return nodes.replicas_count
    counts = await query_each(map(missing, masters))
    return sum(each if isinstance(each, int) else nodes.replicas_count for each in counts)


async def _count_missing_sentinels(topology: Topology, deadline_s: float) -> int:
    """Return how many Sentinels are down; the minimum number of them if none responds."""
    try:
        return missing_sentinels_count(await topology.sentinel_settings(deadline_s))
    except StoreUnreachable:
        return SENTINELS_MIN_COUNT


async def _watch_sickness(store: Store) -> None:
    """Keep the metric of the sick nodes up to date."""
    known: set[Node] = set()
    while True:
        deadline_s = asyncio.get_running_loop().time() + NODES_INTERVAL_S
        survey = await survey_store(store.pool.topology, store.pool.nodes, deadline_s)
        known.update(survey.infos, survey.sick)
        for node in known:
            found = survey.sick[node].sickness if node in survey.sick else None
            for sickness in Sickness:
                store.metrics.node_sick.labels(str(node), sickness.value).set(sickness is found)
        # An idle store without replicas gets almost no commands, and its errors reach the callers.
        has_replicas = store.pool.nodes.replicas_count > 0
        await asyncio.sleep(SICKNESS_INTERVAL_S if has_replicas else SETTINGS_INTERVAL_S)


async def _watch_terms(store: Store, topology: SentinelTopology) -> None:
    """Keep the metrics of the term and of the awaited nodes up to date."""
    known: set[str] = set()
    while True:
        stamp = topology.terms.stamp if topology.has_terms else None
        awaited = await topology.terms.find_awaited() if stamp else []
        known.update(awaited, stamp.members if stamp else ())
        store.metrics.term.set(stamp.term if stamp else 0)
        for node in known:
            store.metrics.node_awaited.labels(node).set(node in awaited)
        await asyncio.sleep(NODES_INTERVAL_S)
