"""Groups the items of a batch by shard, and runs a script on each shard."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from operator import attrgetter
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
"""Returns the outcomes of the first items, given a script's results for them and its receipt."""
TASK_ID = attrgetter("id")


def one_by_one(read: Callable[[I, Any], T | DdqError]) -> Read[I, T]:
    """Return a Read that decodes each item's result with ``read``."""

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


async def by_shard(
    topic: Topic,
    items: Sequence[I],
    run: Callable[[int, Sequence[I]], Awaitable[list[Outcome[T]]]],
    id_of: Callable[[I], str] = TASK_ID,
) -> list[Outcome[T]]:
    """Await ``run(index, its items)`` for all shards at once, and return an outcome for each item.

    If a shard's script fails, only the items that still lack an outcome there get its error.
    """
    if topic.shards == 1:
        return await _until_answered(run, 0, items)
    positions: dict[int, list[int]] = {}
    for position, item in enumerate(items):
        positions.setdefault(shard_of(id_of(item), topic.shards), []).append(position)
    if len(positions) == 1:
        return await _until_answered(run, next(iter(positions)), items)
    answers = await asyncio.gather(
        *(
            _until_answered(run, index, [items[at] for at in ats])
            for index, ats in positions.items()
        )
    )
    outcomes: list[Outcome[T]] = [Outcome()] * len(items)
    for shard, answered in zip(positions.values(), answers, strict=True):
        for position, outcome in zip(shard, answered, strict=True):
            outcomes[position] = outcome
    return outcomes


async def _until_answered(
    run: Callable[[int, Sequence[I]], Awaitable[list[Outcome[T]]]], index: int, items: Sequence[I]
) -> list[Outcome[T]]:
    """A script reads a limited number of bytes, and may answer only for the first items."""
    outcomes: list[Outcome[T]] = []
    try:
        while len(outcomes) < len(items):
            outcomes += await run(index, items[len(outcomes) :])
    except DdqError as error:
        outcomes += [Outcome(error=error)] * (len(items) - len(outcomes))
    return outcomes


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
    """Run a script ``by_shard``.

    Args:
        arguments: returns the arguments after ``head``, given the current topic and some items.
        results_of: finds the items' results in the script's reply; see rows.
    """

    async def run(index: int, some: Sequence[I]) -> list[Outcome[T]]:
        reply = await scripts.run_on_shard(
            topic, index, script, lambda current: [*head, *arguments(current, some)], call
        )
        results = results_of(reply.body[0]) if results_of else reply.body[0]
        return read(some, rows(results), reply.receipt)

    return await by_shard(topic, items, run, id_of)
