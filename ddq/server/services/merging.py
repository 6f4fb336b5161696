"""Runs concurrent single-task requests for the same shard in one script.

A script call costs the store 15 times as much as one more task in it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Generic, Protocol, TypeVar

from ddq.base.batching import Batcher, BatchPolicy, Entry
from ddq.config import LIMITS
from ddq.errors import DdqError, RequestExpired
from ddq.store.pipeline.runner import Call
from ddq.task import Outcome

POLICY = BatchPolicy(
    LIMITS.batch_max_items,
    LIMITS.batch_max_bytes,
    # A script that gets no response must not block the next script.
    wait_max_s=0.02,
    # gRPC hands concurrent requests over one by one.
    linger_s=0.001,
    linger_max_s=0.02,
)


class Identified(Protocol):
    """An item that names a task."""

    @property
    def id(self) -> str:
        """The task's id."""


I = TypeVar("I", bound=Identified)  # noqa: E741 - an item of a batch
I_contra = TypeVar("I_contra", contravariant=True)
V = TypeVar("V")


class Operation(Protocol[I_contra, V]):
    """A method of JobStore that takes a batch of items."""

    async def __call__(
        self, topic_name: str, items: Sequence[I_contra], call: Call, /
    ) -> list[Outcome[V]]: ...


class Merging(Generic[I, V]):
    """Merges the requests for one method of JobStore.

    A script call has one request_id, so only requests that need none can be merged.

    Args:
        operation: the method.
        shard_of: returns a task's shard, given its topic and id.
    """

    def __init__(self, operation: Operation[I, V], shard_of: Callable[[str, str], int]) -> None:
        self._operation = operation
        self._shard_of = shard_of
        self._batcher = Batcher(self._send, POLICY)

    async def submit(self, topic: str, item: I, call: Call, size_bytes: int) -> Outcome[V]:
        """Return the outcome of one item, which adds ``size_bytes`` to a script."""
        result = asyncio.get_running_loop().create_future()
        outcome: Outcome[V] = await self._batcher.submit(
            (topic, self._shard_of(topic, item.id)),
            Entry((item, call), item.id, size_bytes, call.deadline_s, result),
        )
        return outcome

    async def _send(self, key: tuple[str, int], batch: list[Entry[tuple[I, Call]]]) -> None:
        """Run one script for the batch, and give each request its own outcome."""
        items, calls = zip(*map(attrgetter("item"), batch), strict=True)
        call = calls[0]
        if len(calls) > 1:
            call = replace(
                call,
                deadline_s=min([each.deadline_s for each in calls]),
                not_after_ms=min([each.not_after_ms for each in calls]),
            )
        outcomes: list[Outcome[V] | DdqError]
        try:
            outcomes = [*await self._operation(key[0], [*items], call)]
        except DdqError as failure:
            outcomes = [failure] * len(batch)
        again = []
        for entry, own, outcome in zip(batch, calls, outcomes, strict=True):
            if entry.result.done():
                continue
            error = outcome if isinstance(outcome, DdqError) else outcome.error
            if error is None:
                entry.result.set_result(outcome)
            elif isinstance(error, RequestExpired) and own.not_after_ms > call.not_after_ms:
                again.append(entry)
            elif isinstance(outcome, DdqError):
                entry.result.set_exception(error.copy())
            else:
                entry.result.set_result(outcome._replace(error=error.copy()))
        if again:
            # The batch had the earliest not_after of its requests. Bisect to find the expired ones.
            again.sort(key=lambda entry: entry.item[1].not_after_ms)
            middle = len(again) // 2
            await asyncio.gather(
                *[self._send(key, half) for half in (again[:middle], again[middle:]) if half]
            )
