"""Groups the items of a batch by shard, and runs a script on each shard."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from ddq.errors import DdqError
from ddq.store.pipeline.runner import Call
from ddq.store.registry.shard_scripts import ShardScripts
from ddq.store.schema.keys import shard_of
from ddq.task import Outcome, Receipt, Topic

I = TypeVar("I")  # noqa: E741 - an item of a batch
T = TypeVar("T")
Args = list[str | bytes | int]
Read = Callable[[Sequence[I], Sequence[Any], Receipt], list[Outcome[T]]]
"""The outcomes of the first items, from what a script returned for them and its receipt."""


def one_by_one(read: Callable[[I, Any], T | DdqError]) -> Read[I, T]:
    """Read the results of a script one after the other.

    Args:
        read: what the script's result for an item stands for.
    """

    def read_all(items: Sequence[I], results: Sequence[Any], receipt: Receipt) -> list[Outcome[T]]:
        outcomes: list[Outcome[T]] = []
        for item, result in zip(items, results, strict=False):
            value = read(item, result)
            if isinstance(value, DdqError):
                outcomes.append(Outcome(None, value, receipt))
            else:
                outcomes.append(Outcome(value, None, receipt))
        return outcomes

    return read_all


def rows(values: Sequence[Any]) -> Sequence[Sequence[Any]]:
    """Split a script's flat results into rows; the first value is the number of columns."""
    if len(values) < 2:
        return []
    rest = iter(values)
    columns = next(rest)
    # itertools.batched of Python 3.12.
    return [*zip(*[rest] * columns, strict=True)]


async def run_batch(
    scripts: ShardScripts,
    topic: Topic,
    script: str,
    items: Sequence[I],
    id_of: Callable[[I], str],
    arguments: Callable[[Topic, Sequence[I]], Args],
    read: Read[I, T],
    call: Call,
    *,
    head: Args,
    results_of: Callable[[Any], Sequence[Any]] | None = None,
) -> list[Outcome[T]]:
    """Run a batch script on every shard that the items live on, all shards at the same time.

    A script reads a bounded number of bytes. It answers for its first items, at least for one, and
    the others are sent again in the next script.

    Args:
        id_of: the task id of an item.
        arguments: the script's arguments for some items, with the topic's present settings.
        read: see Read.
        head: the script's arguments before those of the items.
        results_of: the results of the items in what the script returned; see rows.

    Returns:
        One outcome an item. A shard whose script failed gives that error to those of its items that
        no script has answered for, and to no others.
    """

    def args(some: Sequence[I], now: Topic) -> Args:
        return [*head, *arguments(now, some)]

    async def run(index: int, items: Sequence[I]) -> list[Outcome[T]]:
        outcomes: list[Outcome[T]] = []
        try:
            while len(outcomes) < len(items):
                left = items[len(outcomes) :]
                reply = await scripts.run_on_shard(topic, index, script, partial(args, left), call)
                results = results_of(reply.body[0]) if results_of else reply.body[0]
                outcomes += read(left, rows(results), reply.receipt)
        except DdqError as error:
            outcomes += [Outcome(error=error)] * (len(items) - len(outcomes))
        return outcomes

    if topic.shards == 1:
        return await run(0, items)
    positions: dict[int, list[int]] = {}
    for position, item in enumerate(items):
        positions.setdefault(shard_of(id_of(item), topic.shards), []).append(position)
    if len(positions) == 1:
        return await run(next(iter(positions)), items)
    answers = await asyncio.gather(
        *(run(index, [items[at] for at in shard]) for index, shard in positions.items())
    )
    outcomes: list[Outcome[T]] = [Outcome()] * len(items)
    for shard, answered in zip(positions.values(), answers, strict=True):
        for position, outcome in zip(shard, answered, strict=True):
            outcomes[position] = outcome
    return outcomes
