"""Restarts a Sentinel after the known crash of chaos/sentinel_crash.py, as a deployment does."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from chaos.clusters import Cluster, StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.log_notes import append_line
from chaos.sentinel_crash import REPORT_START, is_known_crash

_POLL_S = 0.25
_RESTARTED = "harness: restarted the Sentinel after its known crash"
_STARTED = " just started"


@contextlib.asynccontextmanager
async def restarting_sentinels(cluster: Cluster) -> AsyncIterator[None]:
    """Restart crashed Sentinels during the block. A Sentinel that a fault has killed stays down."""
    if not isinstance(cluster, SentinelCluster):
        yield
        return
    watching = asyncio.create_task(_watch(cluster), name="chaos sentinels")
    try:
        yield
    finally:
        watching.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await watching


async def _watch(cluster: SentinelCluster) -> None:
    while True:
        await asyncio.sleep(_POLL_S)
        for sentinel in list(cluster.sentinels):
            if _has_crashed(cluster, sentinel):
                append_line(cluster.log(sentinel), _RESTARTED)
                await cluster.restart(sentinel)


def _has_crashed(cluster: SentinelCluster, sentinel: StoreNode) -> bool:
    """Return whether the Sentinel is down, and its latest process ended in the known crash."""
    if cluster.alive(sentinel) or not cluster.log(sentinel).exists():
        return False
    _, found, report = cluster.log(sentinel).read_text(errors="replace").rpartition(REPORT_START)
    is_latest = bool(found) and _RESTARTED not in report and _STARTED not in report
    return is_latest and is_known_crash(report.splitlines())
