"""The rows of the topic list, with topics in trouble first."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import batched

from ddq.client import Client, Topic
from ddq.errors import DdqError, NotFound
from ddq.ops.diagnosis.diagnosis import diagnose_topics, read_topics
from ddq.ops.diagnosis.late_causes import Explanation, Reading

SHARDS_PER_SECOND = 50
"""The average rate at which shards are read for the order: each costs the store one script."""
SCAN_MAX_S = 4.0
"""A page starts no further read for the order after this time. The next update continues."""
OUTDATED_S = 30.0
"""A page says that its order may be wrong if a read is overdue by this long."""
_BATCH_COUNT = 200
UNLISTED_MAX_S = 3_600.0


@dataclass(frozen=True, slots=True)
class Row:
    """A topic in the list. Without a reading, ``error`` says why it could not be read."""

    topic: Topic
    reading: Reading | None
    why: Explanation | None = None
    error: str = ""


@dataclass(frozen=True, slots=True)
class _Rank:
    """The position of a topic when it was last read; lower values come first."""

    value: tuple[int, float]
    at_s: float


_UNREAD = _Rank((3, 0.0), -math.inf)


def _rank(found: Reading | DdqError) -> tuple[int, float]:
    """Rank unreadable topics first, then late topics, then those with dead tasks."""
    if isinstance(found, DdqError):
        return _UNREAD.value if isinstance(found, NotFound) else (0, 0.0)
    if found.is_late:
        # The time at which the wait began does not depend on when each topic was read.
        now = found.stats.shards[0].receipt.store_time
        return 1, (now - found.late).timestamp() if now else 0.0
    return (2, 0.0) if found.stats.counts.dead else _UNREAD.value


class Overview:
    """Remembers which topics are in trouble, so that an update need not read all of them.

    Browsers share the ranks. A token may read the statistics of the topics that it can list.
    """

    def __init__(self) -> None:
        self._ranks: dict[str, _Rank] = {}

    def keep_only(self, topics: Sequence[Topic]) -> None:
        """Forget the old ranks of other topics. Recent ones may be in use with another token."""
        for name in self._ranks.keys() - {topic.name for topic in topics}:
            if self._ranks[name].at_s < time.monotonic() - UNLISTED_MAX_S:
                del self._ranks[name]

    async def rows(
        self, client: Client, topics: Sequence[Topic], part: slice
    ) -> tuple[list[Row], int]:
        """Return a part of the ordered list, and the number of topics that are yet to be ranked."""
        found: dict[str, Reading | DdqError] = {}

        async def read(some: Sequence[Topic]) -> None:
            for name, result in (await read_topics(client, [each.name for each in some])).items():
                found[name] = result
                self._ranks[name] = _Rank(_rank(result), time.monotonic())

        def rank(topic: Topic) -> _Rank:
            return self._ranks.get(topic.name, _UNREAD)

        start_s = time.monotonic()
        since_s = start_s - sum(topic.shards for topic in topics) / SHARDS_PER_SECOND
        stale = [topic for topic in topics if rank(topic).at_s < since_s]
        for some in batched(sorted(stale, key=lambda topic: rank(topic).at_s), _BATCH_COUNT):
            if time.monotonic() < start_s + SCAN_MAX_S:
                await read(some)
        shown = sorted(topics, key=lambda topic: rank(topic).value)[part]
        await read([topic for topic in shown if topic.name not in found])
        shown.sort(key=lambda topic: (rank(topic).value, topic.name))
        results = await diagnose_topics(client, shown, found)
        rows = [_row(topic, *result) for topic, result in zip(shown, results, strict=True)]
        return rows, sum(rank(topic).at_s < since_s - OUTDATED_S for topic in stale)


def _row(topic: Topic, found: Reading | DdqError, why: Explanation | None) -> Row:
    if isinstance(found, DdqError):
        return Row(topic, None, why, found.message)
    return Row(topic, found, why)
