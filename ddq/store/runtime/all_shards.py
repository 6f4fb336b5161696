"""Runs a script on the shards of any number of topics."""

from __future__ import annotations

import asyncio
import contextlib
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Generic, TypeVar

from ddq.errors import DdqError
from ddq.store.migration import ShardMigratingError
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.lifecycle import store_call
from ddq.store.runtime.open import Store
from ddq.store.schema.keys import ShardId
from ddq.task import Topic

T = TypeVar("T")

BATCH_COUNT = 64
"""Shards in flight at a time."""


def operator_call(store: Store) -> Call:
    """Return a call that waits for no replica: a way out must work when the barrier does not."""
    return replace(store_call(store), durable=False)


@dataclass(slots=True)
class ShardResults(Generic[T]):
    """The result or the error of each shard."""

    done: dict[ShardId, T] = field(default_factory=dict)
    failed: dict[ShardId, DdqError] = field(default_factory=dict)


async def on_all_shards(
    store: Store,
    topics: Sequence[Topic],
    step: Callable[[Topic, int, Call], Awaitable[T]],
    progress: Callable[[int, int], None],
    *,
    bookmark: str = "",
) -> ShardResults[T]:
    """Run a step on each shard, with a deadline per shard. A failed shard does not stop the others.

    Args:
        step: must be safe to run twice.
        progress: is called with the number of shards that were tried, and of all shards.
        bookmark: the name under which the store keeps the position; empty for none. A run starts
            where the last one was interrupted or failed. It then visits the earlier topics again,
            because the fault may have recurred since.

    Raises:
        DdqError: the position could not be read or stored.
    """
    ordered = sorted(topics, key=lambda topic: topic.name)
    if bookmark:
        first = await store.topics.bookmark(bookmark, operator_call(store))
        at = bisect_left(ordered, first, key=lambda topic: topic.name)
        ordered = ordered[at:] + ordered[:at]
    shards = [(topic, index) for topic in ordered for index in range(topic.shards)]
    results: ShardResults[T] = ShardResults()

    async def run(topic: Topic, index: int) -> T:
        with contextlib.suppress(ShardMigratingError):
            return await step(topic, index, operator_call(store))
        await store.migrator.join()
        return await step(topic, index, operator_call(store))

    async def visit(topic: Topic, index: int) -> None:
        shard = ShardId(topic.name, index)
        try:
            results.done[shard] = await run(topic, index)
        except DdqError as error:
            results.failed[shard] = error

    for at in range(0, len(shards), BATCH_COUNT):
        batch = shards[at : at + BATCH_COUNT]
        if bookmark:
            await store.topics.set_bookmark(bookmark, batch[0][0].name, operator_call(store))
        await asyncio.gather(*(visit(topic, index) for topic, index in batch))
        progress(at + len(batch), len(shards))
    if bookmark:
        first_failed = next((shard.topic for shard in results.failed), "")
        await store.topics.set_bookmark(bookmark, first_failed, operator_call(store))
    return results


async def migrate_all(store: Store) -> None:
    """Survey every shard once, which migrates those of an older format.

    A shard that is missed, as in an outage, is migrated at its first request or scheduler visit.
    """

    async def survey(topic: Topic, index: int, call: Call) -> None:
        await store.scheduler_api.survey(topic, ShardId(topic.name, index), call)

    with contextlib.suppress(DdqError):
        topics, _ = await store.directory.load_all(lambda: operator_call(store))
        await on_all_shards(store, topics, survey, lambda _tried, _count: None)
