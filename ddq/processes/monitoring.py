"""The combined metrics and health of supervised servers or schedulers."""

from __future__ import annotations

import asyncio

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from ddq.processes.child_handle import Child, Snapshot
from ddq.processes.metrics import merge, metrics_of, snapshot, without_gauges
from ddq.processes.supervisor import Policy, ProcessSupervisor, Supervised
from ddq.telemetry.health import STOPPING, Readiness
from ddq.telemetry.metrics import ParentMetrics

SHOW_TIMEOUT_S = 2.0
"""The timeout for a process's metrics. After that, its previous metrics are used."""
HEALTH_MAX_AGE_S = 1.0
"""How long the health of the processes is cached. Any client may request it, and each process
spends 25 ms on its response, which includes its metrics."""


class MonitoredSupervisor(ProcessSupervisor, Collector):
    """A supervisor that also reports the metrics and health of its processes.

    Attributes:
        registry: the metrics of all processes. Read it outside the event loop's thread.
    """

    def __init__(self, supervised: Supervised, policy: Policy | None = None) -> None:
        super().__init__(supervised, policy)
        self._metrics = ParentMetrics()
        self._counted: Snapshot = ()
        self._health: asyncio.Task[None] | None = None
        self._health_s = float("-inf")
        self._metrics.processes.set_function(lambda: len(self._working()))
        self.registry = CollectorRegistry(auto_describe=False)
        self.registry.register(self)

    def _on_exit(self, child: Child) -> None:
        # Keep the process's counters, or the totals would decrease.
        self._counted = merge([self._counted, without_gauges(child.figures)])

    def _on_restart(self) -> None:
        self._metrics.ended.inc()

    def _working(self) -> list[Child]:
        return [child for child in self._alive if child.info is not None]

    def collect(self) -> list[Metric]:
        """Return the merged metrics. Call this outside the event loop's thread."""
        reading = asyncio.run_coroutine_threadsafe(self._figures(), self._loop)
        return metrics_of(reading.result(2 * SHOW_TIMEOUT_S))

    def readiness(self) -> Readiness:
        """Report ready if any process is ready. Call this outside the event loop's thread."""
        asking = asyncio.run_coroutine_threadsafe(self._ask_for_health(), self._loop)
        try:
            asking.result(2 * SHOW_TIMEOUT_S)
        except TimeoutError:
            return Readiness(
                ready=False, reasons={"parent": "the supervisor process does not respond"}
            )
        working = self._working()
        reasons = {
            f"process {child.number} (pid {child.pid}): {part}": reason
            for child in working
            for part, reason in child.reasons.items()
        }
        if len(working) < self._supervised.count:
            reasons["processes"] = (
                f"{len(working)} of {self._supervised.count} processes are running"
            )
        if self._ending:
            reasons["stop"] = STOPPING
        ready = not self._ending and any(not child.reasons for child in working)
        return Readiness(ready, reasons)

    async def _figures(self) -> Snapshot:
        await self._ask()
        # Do not await below: a process that exited meanwhile would be counted twice.
        now = [child.figures for child in self._alive]
        return merge([snapshot(self._metrics.registry), self._counted, *now])

    async def _ask_for_health(self) -> None:
        """Query the processes unless their health is cached. Concurrent requests share a query."""
        now_s = self._loop.time()
        if self._health is None or now_s >= self._health_s + HEALTH_MAX_AGE_S:
            self._health_s = now_s
            self._health = asyncio.create_task(self._ask(), name="ddq health of the processes")
        await asyncio.shield(self._health)

    async def _ask(self) -> None:
        """Request each process's metrics and health, and wait at most SHOW_TIMEOUT_S."""
        shows = [asyncio.create_task(child.show()) for child in self._working()]
        if shows:
            _, late = await asyncio.wait(shows, timeout=SHOW_TIMEOUT_S)
            for task in late:
                task.cancel()
