"""Counts the dead tasks that a new retention would purge at once.

This module must not need the packages of the extra ``console``.
"""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime, timedelta

from ddq.client import Client
from ddq.errors import PermissionDenied

SCAN_MAX_COUNT = 20_000
"""Dead tasks that are read for the count. The rest are taken for old enough."""


async def purged_by(client: Client, topic: str, retention: timedelta) -> str:
    """Return the tasks that a retention would purge, such as ``3 dead tasks``; empty for none."""
    if not retention:
        return ""
    try:
        count, is_exact = await _count_older(client, topic, retention)
    except PermissionDenied:
        return "an unknown number of dead tasks"
    text = f"{count:,} dead {'task' if count == 1 else 'tasks'}"
    return "" if not count else text if is_exact else f"up to {text}"


async def _count_older(client: Client, topic: str, age: timedelta) -> tuple[int, bool]:
    """Return how many tasks have been dead for this long, and False if that is an upper limit."""
    stats = await client.stats(topic)
    now = stats.shards[0].receipt.store_time or datetime.now(UTC)
    older_count = newer_count = 0
    async with contextlib.aclosing(client.list_dead(topic, page_size=1_000)) as tasks:
        async for task in tasks:
            if older_count + newer_count == SCAN_MAX_COUNT:
                return max(stats.counts.dead - newer_count, older_count), False
            if task.update_time is None or now - task.update_time >= age:
                older_count += 1
            elif len(stats.shards) == 1:
                # A shard lists its dead tasks oldest first.
                break
            else:
                newer_count += 1
    return older_count, True
