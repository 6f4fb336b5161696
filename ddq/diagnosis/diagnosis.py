"""Makes the calls that late_causes.py needs. A topic that is not late costs only its statistics.

This module must not need the packages of the extra ``console``.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from typing import Any, TypeVar

from ddq.client import Client, TaskState
from ddq.diagnosis.late_causes import Explanation, Reading, explain, may_be_store_failure
from ddq.errors import DdqError

T = TypeVar("T")

READINGS_APART_S = 0.5
DETAIL_TIMEOUT_S = 4.0
"""For calls that an explanation can do without. A server waits 2 s for the nodes of its store."""


def attempt(call: Coroutine[Any, Any, T]) -> asyncio.Task[T | DdqError]:
    """Start a call, and return a task with its result or its error."""

    async def run() -> T | DdqError:
        try:
            return await call
        except DdqError as error:
            return error

    task = asyncio.create_task(run())
    # A task that is cancelled before it starts never awaits the call.
    task.add_done_callback(lambda _: call.close())
    return task


async def read_topic(client: Client, name: str) -> Reading:
    """Return the statistics of a topic.

    Raises:
        DdqError: they could not be read.
    """
    stats = await client.stats(name)
    at_s, due_time = time.monotonic(), None
    # Only a paused shard has scheduled tasks but no next due time.
    if any(shard.counts.scheduled and shard.next_due_time is None for shard in stats.shards):
        first = await client.tasks_page(name, TaskState.SCHEDULED, page_size=1)
        due_time = first.items[0].due_time if first.items else None
    return Reading(stats, at_s, due_time)


async def diagnose(client: Client, name: str, first: Reading) -> tuple[Reading, Explanation | None]:
    """Return the latest reading of a topic, and why it is late. A late topic is read again."""
    if not first.needs_explanation:
        return first, None
    await asyncio.sleep(first.at_s + READINGS_APART_S - time.monotonic())
    latest, topic, workers = await asyncio.gather(
        attempt(read_topic(client, name)),
        attempt(client.get_topic(name, timeout_s=DETAIL_TIMEOUT_S)),
        attempt(client.list_workers(name, timeout_s=DETAIL_TIMEOUT_S)),
    )
    if isinstance(latest, DdqError):
        return first, await diagnose_failure(client, latest)
    return latest, explain(latest, earlier=first, topic=topic, workers=workers)


async def diagnose_failure(client: Client, error: DdqError) -> Explanation | None:
    """Return an explanation if a call failed because the store is not confirming writes."""
    if not may_be_store_failure(error):
        return None
    status = client.store_status(page_size=1_000, timeout_s=DETAIL_TIMEOUT_S)
    return explain(error, store=await attempt(status))
