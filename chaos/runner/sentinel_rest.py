"""Returns the Sentinels to their normal state between the schedules of a generated run.

After a pause or a clock jump, a Sentinel is in TILT mode for 30 s: it monitors but takes no action,
even if it was in the middle of an election. If the next schedule took another host down in that
state, the failover would be late through no mistake of ddq. Restarting the Sentinel
clears both TILT and its election sooner than waiting does.
"""

from __future__ import annotations

import asyncio
import contextlib

from chaos.clusters import StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.sentinel import MASTER_NAME
from chaos.clusters.resp import ReplyError, as_info, as_pairs
from chaos.runner.session import RecordedSession

RECONNECT_S = 3.0
"""A Sentinel tries to reconnect every second."""


async def rest_sentinels(session: RecordedSession) -> None:
    """Restart each Sentinel in TILT, then wait until no election runs and a write is confirmed.

    Raises:
        ClusterError: the store did not become healthy.
    """
    cluster = session.deployment.cluster
    await session.check_health()
    if isinstance(cluster, SentinelCluster):
        for sentinel in cluster.sentinels:
            if await _is_in_tilt(cluster, sentinel):
                await _restart(session, sentinel)
        await restart_disconnected(session)
        await until_elections_end(cluster)
        await session.check_health()
    await session.faults.probe()


async def restart_disconnected(session: RecordedSession) -> None:
    """Restart each Sentinel that does not reconnect to the master, as the manual advises.

    A Sentinel that connected while its clock was ahead does not connect again before its corrected
    clock has reached that time.
    """
    for sentinel in session.sentinel.sentinels:
        if await _is_disconnected(session.sentinel, sentinel):
            await asyncio.sleep(RECONNECT_S)
            if await _is_disconnected(session.sentinel, sentinel):
                await _restart(session, sentinel)


async def until_elections_end(cluster: SentinelCluster) -> None:
    """Wait until all Sentinels name one master and run no election; ClusterError on timeout."""
    await cluster.until(lambda: _are_at_rest(cluster), 60.0, "an election does not end")


async def _restart(session: RecordedSession, sentinel: StoreNode) -> None:
    async with session.faults.step("restart", f"Sentinel {sentinel.name}"):
        await session.sentinel.kill(sentinel)
        await session.sentinel.restart(sentinel)


async def _is_disconnected(cluster: SentinelCluster, sentinel: StoreNode) -> bool:
    with contextlib.suppress(OSError, ReplyError):
        view = as_pairs(await cluster.command(sentinel, "SENTINEL", "MASTER", MASTER_NAME))
        return "disconnected" in view["flags"]
    return False


async def _is_in_tilt(cluster: SentinelCluster, sentinel: StoreNode) -> bool:
    try:
        info = as_info(await cluster.command(sentinel, "INFO", "sentinel"))
    except (OSError, ReplyError):
        return False  # The Sentinel has just been restarted.
    return info["sentinel_tilt"] != "0"


async def _are_at_rest(cluster: SentinelCluster) -> bool:
    views = [
        as_pairs(await cluster.command(sentinel, "SENTINEL", "MASTER", MASTER_NAME))
        for sentinel in cluster.sentinels
    ]
    return len({view["ip"] for view in views}) == 1 and all(v["flags"] == "master" for v in views)
