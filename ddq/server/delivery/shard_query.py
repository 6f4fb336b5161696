"""The per-shard queries of a Retrieve, and their timeouts."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from typing import Any, TypeVar

from ddq.errors import DdqError, StoreUnreachable, WriteOutcomeUnknown
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline.pool import SlotMovingError
from ddq.store.pipeline.runner import Call
from ddq.store.schema.keys import shard_id
from ddq.task import Topic

T = TypeVar("T")

PATIENCE_S = 0.1
"""A shard that usually answers faster than this delays the tasks of other shards no longer."""
WAIT_MARGIN_S = 0.2
"""A long poll stops waiting this long before its deadline, so that its reply arrives."""
SHARE_S = 1.0
"""One shard of several is skipped if it has not answered a read by then."""
LEASING_MAX_S = 5.0
"""The timeout of a write to one shard of several. Giving up may strand leases, so it is longer."""
RECALL_PAUSE_S = 0.05
"""The pause between queries for the leases of a shard whose reply was lost."""
NEVER = (-1, 0.0)


class TopicShard:
    """One shard of a topic, as this process knows it.

    Attributes:
        ready: the estimated number of ready tasks: the last reply's, plus the hints since.
        hinted: the sum of all hints.
        counted: the notifier's topics_version and the time at that reply.
    """

    def __init__(self, topic: Topic, index: int) -> None:
        self.topic, self.index = topic, index
        self.id = shard_id(topic.name, index)
        self.key = self.id.key("control")
        self.name = f"shard {index} of topic {topic.name!r}"
        self.level = DurabilityLevel.of(topic.settings)
        self.ready = self.hinted = 0
        self.counted = NEVER


@dataclass(slots=True)
class ShardQuery:
    """One query to one shard. Its ``call`` ends ``given_s`` after the query began."""

    call: Call
    given_s: float

    @staticmethod
    def of(call: Call, most_s: float = math.inf, *, share: float = 1.0) -> ShardQuery:
        """Return a query with a share of the call's remaining time, at most ``most_s``."""
        now_s = asyncio.get_running_loop().time()
        # A wait ends a whole margin before the deadline, and one more query follows.
        left_s = max(call.deadline_s - WAIT_MARGIN_S / 2 - now_s, 0.0)
        given_s = min(share * left_s, most_s)
        return ShardQuery(call.until(now_s + given_s), given_s)

    @staticmethod
    def of_write(call: Call) -> ShardQuery:
        """Return a query that leaves half of the call's remaining time for other shards."""
        return ShardQuery.of(call, LEASING_MAX_S, share=0.5)

    def trips_breaker(self, error: DdqError) -> bool:
        """Return whether the shard failed definitely, or was silent for a whole SHARE_S."""
        return not self.timed_out_early if self.left_s <= 0 else error.definite

    @property
    def timed_out_early(self) -> bool:
        """Return whether the query timed out on a shortened deadline."""
        return self.left_s <= 0 and self.given_s < SHARE_S

    @property
    def left_s(self) -> float:
        """Return the time until the deadline; negative afterwards."""
        return self.call.deadline_s - asyncio.get_running_loop().time()

    async def send(self, script: Callable[[], Awaitable[T]]) -> T:
        """Run an idempotent script, and run it once more if its connection breaks."""
        try:
            return await script()
        except (StoreUnreachable, WriteOutcomeUnknown) as error:
            if self.left_s <= 0 or isinstance(error, SlotMovingError):
                raise
        return await script()


async def cancel_all(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel the tasks and wait for them."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def probe_call() -> Call:
    """Return a call that finds out whether a shard answers again."""
    return Call(asyncio.get_running_loop().time() + LEASING_MAX_S, waits_for_slot=False)
