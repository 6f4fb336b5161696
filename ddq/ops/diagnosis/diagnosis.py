"""Makes the calls that late_causes.py needs. A topic that is not late costs only its statistics.

This module must not need the packages of the extra ``console``.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, TypeVar

from ddq.client import Client, TaskState, Topic, TopicStats, WorkerList
from ddq.errors import DdqError
from ddq.ops.diagnosis.late_causes import Explanation, Reading, explain, may_be_store_failure

T = TypeVar("T")

READINGS_APART_S = 0.5
DETAIL_TIMEOUT_S = 4.0
"""For calls that an explanation can do without. A server waits 2 s for the nodes of its store."""
_CALLS_MAX_COUNT = 16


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


async def for_each(
    names: Iterable[str], call: Callable[[str], Awaitable[T]]
) -> dict[str, T | DdqError]:
    """Return the result or the error of a call for each topic. Only a few calls run at once."""
    found: dict[str, Any] = dict.fromkeys(names)
    waiting = iter([*found])

    async def run() -> None:
        for name in waiting:
            try:
                found[name] = await call(name)
            except DdqError as error:
                found[name] = error

    await asyncio.gather(*(run() for _ in range(_CALLS_MAX_COUNT)))
    return found


async def read_topic(client: Client, name: str) -> Reading:
    """Return the statistics of a topic.

    Raises:
        DdqError: they could not be read.
    """
    return await _reading(client, name, await client.stats(name), time.monotonic())


async def read_topics(client: Client, names: Sequence[str]) -> dict[str, Reading | DdqError]:
    """Return the statistics of each topic, or why they could not be read."""
    known = {}
    if len(names) > 1:
        try:
            known = (await client.describe_topics(names, with_stats=True)).stats
        except DdqError as error:
            return dict.fromkeys(names, error)
    at_s = time.monotonic()

    def read(name: str) -> Awaitable[Reading]:
        stats = known.get(name)
        return _reading(client, name, stats, at_s) if stats else read_topic(client, name)

    return await for_each(names, read)


async def _reading(client: Client, name: str, stats: TopicStats, at_s: float) -> Reading:
    due_time = None
    # Only a paused shard has scheduled tasks but no next due time.
    if any(shard.counts.scheduled and shard.next_due_time is None for shard in stats.shards):
        first = await client.tasks_page(name, TaskState.SCHEDULED, page_size=1)
        due_time = first.items[0].due_time if first.items else None
    return Reading(stats, at_s, due_time)


async def read_workers(
    client: Client, names: Sequence[str], limit: int = 1_000, timeout_s: float | None = None
) -> dict[str, WorkerList]:
    """Return up to ``limit`` workers of each topic.

    Raises:
        DdqError: they could not be read.
    """
    known = {}
    if len(names) > 1:
        details = await client.describe_topics(names, workers_limit=limit, timeout_s=timeout_s)
        known = details.workers
    return {
        name: known.get(name) or await client.list_workers(name, limit=limit, timeout_s=timeout_s)
        for name in names
    }


async def diagnose(client: Client, name: str, first: Reading) -> tuple[Reading, Explanation | None]:
    """Return the latest reading of a topic, and why it is late. A late topic is read again."""
    if not first.needs_explanation:
        return first, None
    topic = await attempt(client.get_topic(name, timeout_s=DETAIL_TIMEOUT_S))
    return (await _read_again(client, {name: first}, {name: topic}))[name]


async def diagnose_topics(
    client: Client, topics: Sequence[Topic], found: Mapping[str, Reading | DdqError]
) -> list[tuple[Reading | DdqError, Explanation | None]]:
    """Do ``diagnose`` or ``diagnose_failure`` for each topic, given its first reading."""
    firsts = {topic.name: found[topic.name] for topic in topics}
    late = {
        name: first
        for name, first in firsts.items()
        if isinstance(first, Reading) and first.needs_explanation
    }
    again = await _read_again(client, late, {each.name: each for each in topics}) if late else {}
    failures = await _failures(client, firsts)
    return [again.get(name) or (first, failures.get(name)) for name, first in firsts.items()]


async def _read_again(
    client: Client, late: Mapping[str, Reading], topics: Mapping[str, Topic | DdqError]
) -> dict[str, tuple[Reading, Explanation | None]]:
    last_s = max(first.at_s for first in late.values())
    await asyncio.sleep(last_s + READINGS_APART_S - time.monotonic())
    readings, workers = await asyncio.gather(
        read_topics(client, [*late]),
        attempt(read_workers(client, [*late], timeout_s=DETAIL_TIMEOUT_S)),
    )
    found = {name: (late[name], why) for name, why in (await _failures(client, readings)).items()}
    for name, latest in readings.items():
        if isinstance(latest, Reading):
            own = workers if isinstance(workers, DdqError) else workers[name]
            why = explain(latest, earlier=late[name], topic=topics[name], workers=own)
            found[name] = latest, why
    return found


async def _failures(
    client: Client, found: Mapping[str, Reading | DdqError]
) -> dict[str, Explanation | None]:
    """Return an entry for each topic that failed. The store's status is read at most once."""
    errors = {name: each for name, each in found.items() if isinstance(each, DdqError)}
    suspects = {name: error for name, error in errors.items() if may_be_store_failure(error)}
    if not suspects:
        return dict.fromkeys(errors)
    status = await attempt(client.store_status(page_size=1_000, timeout_s=DETAIL_TIMEOUT_S))
    whys = {name: explain(error, store=status) for name, error in suspects.items()}
    return {name: whys.get(name) for name in errors}


async def diagnose_failure(client: Client, error: DdqError) -> Explanation | None:
    """Return an explanation if a call failed because the store is not confirming writes."""
    return (await _failures(client, {"": error}))[""]
