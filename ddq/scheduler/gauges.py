"""The scheduler's Prometheus gauges of task counts, updated by each scan of a shard.

Prometheus reads the gauges from another thread, so a gauge's callback may only read a single number
or iterate over a copy.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

from ddq.config import MS_PER_SECOND
from ddq.scheduler.shard import Shard
from ddq.store.scheduler_api import Survey
from ddq.store.schema.keys import ShardId
from ddq.telemetry.metrics import OTHER_TOPICS, Metrics

TASK_STATES = ("scheduled", "ready", "leased", "dead")
COUNTED_STATES = ("enqueued", "succeeded", "cancelled", "purged", "set_aside")
MALFORMED_KINDS = ("set_aside", "stray")
OUTCOMES = {
    "succeeded": "succeeded",
    "failed": "failed_attempts",
    "dead": "dead_lettered",
    "expired": "expired_tasks",
}
"""The shard's counter for each value of the label ``outcome``."""


def conservation_difference(counts: Mapping[str, int]) -> int:
    """Return how far a shard's enqueued count is from the sum of its tasks in all states.

    Any result but 0 violates guarantee G11: every enqueued task is accounted for.
    """
    parts = (*TASK_STATES, *COUNTED_STATES[1:])
    return abs(counts.get("enqueued", 0) - sum(counts.get(state, 0) for state in parts))


@dataclass(eq=False, slots=True)
class TopicGroup:
    """The shards that are reported under one topic label.

    A group is either one topic, or all the topics beyond the limit on topic labels.

    Attributes:
        counts: the number of tasks in each state, summed over the group's shards.
    """

    label: str
    counts: Counter[str] = field(default_factory=Counter)
    shards: dict[ShardId, Shard] = field(default_factory=dict)

    def oldest_ready_s(self) -> float:
        """Return for how many seconds the group's oldest ready task was due at its last scan."""
        return max((s.oldest_ready_ms for s in [*self.shards.values()]), default=0) / MS_PER_SECOND

    def key_stalled_s(self) -> float:
        """Return for how many seconds tasks have waited for a key whose slots did not pass on."""
        return max((s.key_stalled_ms for s in [*self.shards.values()]), default=0) / MS_PER_SECOND


class ShardGauges:
    """Keeps the task counts of the whole store and of each topic.

    Args:
        shards: the scheduler's live mapping of all shards.
        topics_max_count: how many topics get their own label. Topics seen later share one label.
    """

    def __init__(
        self, metrics: Metrics, shards: Mapping[ShardId, Shard], topics_max_count: int
    ) -> None:
        self._metrics = metrics
        self._shards = shards
        self._topics_max_count = topics_max_count
        self._sums: Counter[str] = Counter()
        self._difference = 0
        self._other = TopicGroup(OTHER_TOPICS)
        self._groups: dict[str, TopicGroup] = {}
        self._topic_shards: Counter[str] = Counter()
        self._named_count = 0

    @property
    def groups(self) -> Mapping[str, TopicGroup]:
        """The live mapping from each scanned topic to the group that has its label."""
        return self._groups

    def serve(self) -> None:
        """Start exposing the scheduler's gauges to Prometheus."""
        metrics = self._metrics
        metrics.expose("scheduler")
        metrics.shards.set_function(lambda: len(self._shards))
        metrics.shards_led.set_function(self._led_count)
        for state in TASK_STATES:
            metrics.tasks.labels(state).set_function(partial(self._sums.__getitem__, state))
        for state in COUNTED_STATES:
            metrics.counted.labels(state).set_function(partial(self._sums.__getitem__, state))
        for kind in MALFORMED_KINDS:
            metrics.malformed.labels(kind).set_function(partial(self._sums.__getitem__, kind))
        for event, gauge in {
            "failed_attempts": metrics.failed_attempts,
            "dead_lettered": metrics.dead_lettered,
            "expired_tasks": metrics.expired_tasks,
            "retention_purged": metrics.retention_purged,
        }.items():
            gauge.set_function(partial(self._sums.__getitem__, event))
        metrics.conservation.set_function(lambda: self._difference)
        metrics.oldest_ready.set_function(
            lambda: max((s.oldest_ready_ms for s in self._known()), default=0) / MS_PER_SECOND
        )
        metrics.work_overdue.set_function(
            lambda: max((s.overdue_ms for s in self._known()), default=0) / MS_PER_SECOND
        )

    def note(self, shard: Shard, survey: Survey) -> None:
        """Replace the shard's previous counts in the totals with the counts of a new scan."""
        if shard.turn.gone:
            # The topic was deleted while the scan was in flight. Counts added now would stay in the
            # totals forever.
            return
        group, counts = self._group(shard), survey.counts | survey.events
        counts["waiting_for_key"] = survey.waiting_for_key
        for sums in (self._sums, group.counts):
            sums.subtract(shard.counts)
            sums.update(counts)
        self._difference += conservation_difference(survey.counts)
        self._difference -= conservation_difference(shard.counts)
        # The first scan only sets the baseline. Otherwise every restart of a scheduler would
        # report all past failures as new.
        for outcome, name in OUTCOMES.items() if shard.counts else ():
            if (growth := counts.get(name, 0) - shard.counts.get(name, 0)) > 0:
                self._metrics.topic_outcomes.labels(group.label, outcome).inc(growth)
        shard.counts = counts
        due_ms = survey.oldest_ready_due_ms
        shard.oldest_ready_ms = (
            0 if due_ms is None else max(0, survey.next_wake_up.store_ms - due_ms)
        )
        now_ms, before = survey.next_wake_up.store_ms, shard.held_since_ms
        # A slot can wait for a worker long before its lease begins, so the last scan is a limit.
        since_ms = max(survey.keys_still_ms or now_ms, shard.scanned_ms or now_ms)
        shard.held_since_ms = {each: before.get(each, since_ms) for each in survey.key_holders}
        shard.scanned_ms = now_ms
        shard.key_stalled_ms = max(0, now_ms - min(shard.held_since_ms.values(), default=now_ms))

    def note_promoted(self, shard: Shard, count: int) -> None:
        """Count the tasks that this scheduler has made ready under their topic's label."""
        if group := self._groups.get(shard.id.topic):
            self._metrics.topic_promoted.labels(group.label).inc(count)

    def forget(self, shard: Shard) -> None:
        """Remove a deleted shard's counts from the totals."""
        self._sums.subtract(shard.counts)
        self._difference -= conservation_difference(shard.counts)
        topic = shard.id.topic
        group = self._groups.get(topic)
        if group is not None and group.shards.pop(shard.id, None) is not None:
            group.counts.subtract(shard.counts)
            self._topic_shards[topic] -= 1
            if not self._topic_shards[topic]:
                del self._topic_shards[topic], self._groups[topic]
                self._named_count -= group is not self._other
            if not group.shards:
                self._hide(group)
        shard.counts = {}

    def _group(self, shard: Shard) -> TopicGroup:
        """Return the group whose topic label the shard is reported under; add a new shard to it."""
        topic = shard.id.topic
        group = self._groups.get(topic)
        if group is None:
            # A topic named "other" gets no label of its own, because "other" is the shared label of
            # the topics beyond the limit.
            own = topic != OTHER_TOPICS and self._named_count < self._topics_max_count
            self._named_count += own
            group = TopicGroup(topic) if own else self._other
            if not group.shards:
                self._show(group)
            self._groups[topic] = group
        if shard.id not in group.shards:
            self._topic_shards[topic] += 1
            group.shards[shard.id] = shard
        return group

    def _show(self, group: TopicGroup) -> None:
        for state in TASK_STATES:
            self._metrics.topic_tasks.labels(group.label, state).set_function(
                partial(group.counts.__getitem__, state)
            )
        self._metrics.topic_waiting_for_key.labels(group.label).set_function(
            partial(group.counts.__getitem__, "waiting_for_key")
        )
        self._metrics.topic_oldest_ready.labels(group.label).set_function(group.oldest_ready_s)
        self._metrics.topic_key_stalled.labels(group.label).set_function(group.key_stalled_s)
        self._metrics.topic_promoted.labels(group.label)
        for outcome in OUTCOMES:
            self._metrics.topic_outcomes.labels(group.label, outcome)

    def _hide(self, group: TopicGroup) -> None:
        for state in TASK_STATES:
            self._metrics.topic_tasks.remove(group.label, state)
        self._metrics.topic_waiting_for_key.remove(group.label)
        self._metrics.topic_oldest_ready.remove(group.label)
        self._metrics.topic_key_stalled.remove(group.label)
        self._metrics.topic_promoted.remove(group.label)
        for outcome in OUTCOMES:
            self._metrics.topic_outcomes.remove(group.label, outcome)

    def _known(self) -> list[Shard]:
        return list(self._shards.values())

    def _led_count(self) -> int:
        now_s = time.monotonic()
        return sum(s.leadership is not None and s.led_until_s > now_s for s in self._known())
