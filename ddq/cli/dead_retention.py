"""The question before a dead retention that purges tasks at once."""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime, timedelta

from ddq.cli.common.exits import sure
from ddq.cli.common.output import setting_text, tasks_text
from ddq.cli.common.progress import status_line
from ddq.client import Client
from ddq.errors import PermissionDenied

SCAN_MAX_COUNT = 20_000
"""Dead tasks that are read for the count. The question takes the rest for old enough."""


async def confirm_retention(client: Client, topic: str, retention: timedelta) -> None:
    """Ask for confirmation if tasks have been dead for longer than the retention.

    Raises:
        CommandError: it was not confirmed.
    """
    try:
        with status_line(f"counting the old dead tasks in {topic}"):
            count, is_exact = await _count_older(client, topic, retention)
    except PermissionDenied:
        which = "all tasks"
    else:
        if not count:
            return
        which = tasks_text(count) if is_exact else f"up to {tasks_text(count)}"
    sure(
        f"This purges {which} in {topic} that died more than {setting_text(retention)} ago, at "
        "once. Continue?",
        yes=False,
    )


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
