"""Keeps the chains of QUORUM barriers unbroken in a process that gets no requests for them.

Without a chain, a process cannot tell for how long the master has answered. Once a host is down,
its first QUORUM write then waits for an election that the host's Sentinel may have begun (ADR 018).
"""

from __future__ import annotations

import asyncio
import contextlib

from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import DdqError
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline.router import Router
from ddq.store.runtime.checks.topics import read_topics
from ddq.store.schema.keys import TOPICS, heartbeat_key
from ddq.store.schema.scripts import default_scripts
from ddq.task import Durability

REQUEST_INTERVAL_S = 30.0
"""Half of the default time for which heartbeats continue after a request."""
SCAN_INTERVAL_S = 120.0


async def keep_chains(router: Router, settings: Settings) -> None:
    """Send a request at each QUORUM level that a topic needs, at intervals, until cancelled."""
    loop, timeout_s = asyncio.get_running_loop(), settings.store_timeout_ms / MS_PER_SECOND
    heartbeat, keys = default_scripts()["heartbeat"], [heartbeat_key(TOPICS)]
    of_topics: set[DurabilityLevel] = set()
    scan_s = loop.time()
    while True:
        if router.has_terms:
            await asyncio.sleep(REQUEST_INTERVAL_S)
            continue
        # With QUORUM as the default, the health check has opened the chain that most topics need.
        if settings.durability != "quorum" and loop.time() >= scan_s:
            with contextlib.suppress(DdqError):
                topics = read_topics(router.topology, timeout_s)
                of_topics = {
                    DurabilityLevel(topic.settings.durability, bool(topic.settings.fsync))
                    async for topic in topics
                }
                scan_s = loop.time() + SCAN_INTERVAL_S
        for level in of_topics | {level for _, level in router.connections()}:
            if level.mode is Durability.QUORUM:
                # The health check reports a store that fails.
                with contextlib.suppress(DdqError):
                    await router.route(heartbeat, keys, [], loop.time() + timeout_s, level)
        await asyncio.sleep(REQUEST_INTERVAL_S)
