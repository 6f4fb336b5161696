"""Measures how much of a late topic's limits and of its workers' slots is in use.

A limit can be reached, have room, or neither: two readings do not always show which is true.
late_causes.py gives advice only if one constraint is reached and the others have room.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from ddq.client import ShardStats, Topic, WorkerInfo, WorkerList

SILENT_MIN = timedelta(seconds=10)
"""Workers report every 5 s, and servers usually pass that on within 3 s. Older reports may be those
of dead workers."""
_FULL_SHARE = 0.9
"""Even under a backlog, slots and limits are not quite used up between two tasks."""
_ROOM_SHARE = 0.7
"""A limit has room if less than this share of it is in use."""
_SAMPLE_MIN_COUNT = 10
"""Fewer deliveries between two readings do not give a reliable rate."""
_LISTED_TASKS_MAX_COUNT = 5


@dataclass(frozen=True, slots=True)
class ShardUse:
    """Two readings of a shard. A single reading can fall between two tasks of a worker."""

    topic: Topic
    before: ShardStats
    after: ShardStats
    apart_s: float

    @property
    def delivered(self) -> int:
        """The deliveries between the readings, except those that were snoozed or run again."""

        def total(shard: ShardStats) -> int:
            return shard.counts.leased + shard.counts.succeeded + shard.events.failed_attempts

        return max(total(self.after) - total(self.before), 0)

    @property
    def leased(self) -> int:
        """The larger number of leased tasks in the two readings."""
        return max(self.before.counts.leased, self.after.counts.leased)

    @property
    def max_leased(self) -> int:
        """The shard's share of the lease limit; 0 without a limit."""
        limit, shards = self.topic.settings.max_leased or 0, self.topic.shards
        return (limit + shards - 1 - self.after.shard) // shards

    @property
    def allowed(self) -> float:
        """The deliveries that the rate limit allowed between the readings; 0 without a limit."""
        first, last = self.before.receipt.store_time, self.after.receipt.store_time
        # The store's clock is not affected by slow responses.
        apart_s = (last - first).total_seconds() if first and last and first < last else None
        rate = self.topic.settings.max_leases_per_second or 0
        return rate / self.topic.shards * (apart_s or self.apart_s)

    @property
    def is_at_lease_limit(self) -> bool:
        """Whether the shard had used up its share of the lease limit in either reading."""
        return 0 < self.max_leased <= self.leased

    @property
    def is_near_lease_limit(self) -> bool:
        """Whether tasks are so short that the gaps between their leases can hide the limit."""
        is_quick = 0 < _SAMPLE_MIN_COUNT * self.max_leased <= self.delivered
        return self.is_at_lease_limit or (is_quick and self.leased >= self.max_leased // 2)

    @property
    def has_lease_room(self) -> bool:
        """Whether the lease limit would allow more deliveries."""
        return not self.is_near_lease_limit

    @property
    def has_rate_room(self) -> bool:
        """Whether the rate limit would have allowed more deliveries."""
        if not self.topic.settings.max_leases_per_second:
            return True
        taken = max(self.delivered, self.before.counts.ready - self.after.counts.ready)
        if not self.delivered and _first_due_time(self.before) != _first_due_time(self.after):
            # Tasks were taken, but no counter says how many.
            return False
        is_limited = self.before.deliveries_limited or self.after.deliveries_limited
        return not (taken or is_limited) or taken + 1 < _ROOM_SHARE * self.allowed


def _first_due_time(shard: ShardStats) -> datetime | None:
    now, age = shard.receipt.store_time, shard.oldest_ready_age
    return now - age if now and age is not None else None


def is_at_rate_limit(shards: list[ShardUse]) -> bool:
    """Return whether these shards deliver as many tasks as the rate limit allows.

    One limited shard proves nothing, because a shard is limited for a while after every delivery.
    """
    if not shards or not shards[0].topic.settings.max_leases_per_second:
        return False
    allowed = sum(shard.allowed for shard in shards)
    if min(shard.allowed for shard in shards) >= _SAMPLE_MIN_COUNT and (
        sum(shard.delivered for shard in shards) >= _FULL_SHARE * allowed
    ):
        # At a high rate a lease is allowed at almost any moment, so a shard is seldom limited.
        return True
    limited = [
        each.deliveries_limited and not 0 < shard.max_leased <= each.counts.leased
        for shard in shards
        for each in (shard.before, shard.after)
    ]
    return sum(limited) >= _FULL_SHARE * len(limited)


@dataclass(frozen=True, slots=True)
class SlotUse:
    """The reports of a topic's workers, beside the topic's own counts.

    Attributes:
        leased: the topic's leased tasks, including those of dead workers.
        delivered: the topic's deliveries between the readings.
    """

    listed: WorkerList
    leased: int
    delivered: int

    @property
    def recent(self) -> list[WorkerInfo]:
        """The workers that were seen within SILENT_MIN."""
        since = self.listed.list_time - SILENT_MIN
        return [worker for worker in self.listed.live if worker.last_seen_time >= since]

    @property
    def has_silent_worker(self) -> bool:
        """Whether a listed worker is gone, or was not seen within SILENT_MIN."""
        return len(self.recent) < len(self.listed.workers)

    @property
    def active(self) -> list[WorkerInfo]:
        """The recently seen workers that are not stopping."""
        return [worker for worker in self.recent if not worker.draining]

    @property
    def slots(self) -> int | None:
        """The slots of the active workers; None unless each of them states its slots."""
        stated = [worker.slots or 0 for worker in self.active]
        return sum(stated) if stated and all(stated) else None

    @property
    def busy(self) -> int:
        """The slots that the active workers reported as busy, for any topic."""
        return sum(worker.busy_slots or 0 for worker in self.active)

    @property
    def elsewhere(self) -> int:
        """The slots that are known to be busy with other topics."""
        return sum(max((each.busy_slots or 0) - _most_held(each), 0) for each in self.active)

    @property
    def is_full(self) -> bool:
        """Whether the active workers have no slot to spare."""
        if self.listed.truncated or not self.active:
            return False
        if self.slots is None:
            return all(worker.full for worker in self.active)
        return self.busy >= (_FULL_SHARE * self.slots if self.delivered else self.slots)

    @property
    def has_filled_up(self) -> bool:
        """Whether the leases suggest that the workers have become full since their reports."""
        has_others = self.listed.truncated or len(self.active) < len(self.listed.workers)
        return not has_others and self.leased == self.slots

    @property
    def has_room(self) -> bool:
        """Whether an active worker could take another task."""
        # At a high rate, many leases are those of finished tasks whose acks are in flight.
        if self.is_full or (self.has_filled_up and self.delivered < _SAMPLE_MIN_COUNT):
            return False
        return any(not worker.full for worker in self.active)

    @property
    def may_have_abandoned_leases(self) -> bool:
        """Whether some of the leases may belong to no running worker."""
        if self.leased <= sum(map(_most_held, self.recent)):
            return False
        if self.has_silent_worker:
            return True
        # A dead worker leaves the list after 5 minutes, and its leases can last longer.
        return not self.delivered and self.slots is not None


def _most_held(worker: WorkerInfo) -> int:
    """Return the most tasks of this topic that the worker can have been running at its report."""
    count = len(worker.tasks)
    return count if count < _LISTED_TASKS_MAX_COUNT else max(worker.busy_slots or 0, count)
