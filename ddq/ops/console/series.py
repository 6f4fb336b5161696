"""What topics looked like during the last hour, in memory: depth, lateness and rates."""

from __future__ import annotations

import time
from collections import OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from ddq.client import TopicStats
from ddq.ops.diagnosis.late_causes import lateness

STEP_S = 10.0
"""Between two samples that are kept."""
SPAN_S = 3_600.0
TOPICS_MAX_COUNT = 200
"""Topics that have samples; then those go that were looked at longest ago."""


@dataclass(frozen=True, slots=True)
class Sample:
    """One look at a topic.

    Attributes:
        at_s: seconds since 1970.
        late_s: for how long the task that has waited longest has been due.
        totals: succeeded tasks, failed attempts and expired tasks since the topic was created.
    """

    at_s: float
    scheduled: int
    ready: int
    leased: int
    dead: int
    late_s: float
    totals: tuple[int, int, int] = (0, 0, 0)


def rates(samples: Sequence[Sample], total: int) -> list[float | None]:
    """Return the growth per second of one of the totals, for each sample; None where unknown."""
    found: list[float | None] = []
    for at, sample in enumerate(samples):
        before = samples[max(at - 1, 0)]
        if sample.at_s - before.at_s < STEP_S / 2:
            # The latest sample can follow within milliseconds; one task would then be a peak.
            before = samples[max(at - 2, 0)]
        span_s, growth = sample.at_s - before.at_s, sample.totals[total] - before.totals[total]
        # A total falls when the topic is created again, or when the store loses writes.
        found.append(round(growth / span_s, 3) if span_s >= 1 and growth >= 0 else None)
    return found


class Series:
    """The samples of the topics that were looked at."""

    def __init__(self) -> None:
        self._topics: OrderedDict[str, deque[Sample]] = OrderedDict()

    def add(self, topic: str, stats: TopicStats, late: timedelta | None = None) -> None:
        """Takes a sample; the latest one is replaced until it is a step after the one before.

        Args:
            late: the topic's lateness, which the statistics of a paused topic do not show.
        """
        counts = stats.counts
        sample = Sample(
            time.time(), counts.scheduled, counts.ready, counts.leased, counts.dead,
            round((late or lateness(stats)).total_seconds(), 3),
            (counts.succeeded, stats.events.failed_attempts, stats.events.expired_tasks),
        )  # fmt: skip
        samples = self._topics.setdefault(topic, deque(maxlen=round(SPAN_S / STEP_S)))
        self._topics.move_to_end(topic)
        if len(samples) > 1 and samples[-1].at_s - samples[-2].at_s < STEP_S:
            samples.pop()
        samples.append(sample)
        if len(self._topics) > TOPICS_MAX_COUNT:
            self._topics.popitem(last=False)

    def of(self, topic: str) -> Sequence[Sample]:
        """The samples of a topic, the earliest first; those of the last hour."""
        since_s = time.time() - SPAN_S
        return [sample for sample in self._topics.get(topic, ()) if sample.at_s >= since_s]
