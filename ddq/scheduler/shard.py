"""A scheduler's view of one shard.

Times that end in ``_s`` are seconds on the event loop's clock. Times that end in ``_ms`` are
milliseconds on the store's clock.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from ddq.base.batching import Pace
from ddq.scheduler.queue import Turn
from ddq.store.scheduler_api import Leadership, NextWakeUp, StoreOffset
from ddq.store.schema.keys import ShardId

NEVER_S = float("inf")
LONG_AGO_S = float("-inf")

# Added when a store time is converted to local time, so that a visit does not come too early. The
# estimated clock offset already errs on the late side, so this only covers rounding and drift. An
# early visit is harmless: it moves no task, and corrects the offset.
MARGIN_S = 0.0001
# A scheduler that failed to get a shard's leadership visits the shard this long after a due time,
# so that the leader can go first. If the leader has died, tasks are late by this much, once.
HOLD_BACK_S = 0.05
# The interval between the promotions of a steady flow. Its tasks wait half as long on average.
INTERVAL_S = 0.012


@dataclass(eq=False, slots=True)
class Shard:
    """A scheduler's state for one shard.

    Attributes:
        rank: this scheduler's priority for leading the shard; a higher rank can take over.
        turn: the shard's state in the queue of visits.
        leadership: this scheduler's nonce and epoch if it believes that it leads, else None.
        claim: the nonce of an unanswered request to lead, kept so that a retry reuses it.
        led_until_s: when this scheduler's leadership lease expires unless it is renewed.
        taken_until_s: when the lease of another scheduler that leads the shard expires.
        turned_away: whether another scheduler was the leader when this scheduler last asked.
        resignations: the number of hints received that a leader of the shard has resigned.
        postponed_s: the earliest due work that was put off because another scheduler leads.
        offset: the estimated offset between the local clock and that of the shard's store node.
        next_wake_up: the times of the shard's next work, from the store's last reply.
        collectable: whether the shard has expired records to delete.
        spread: whether the next periodic scan comes after a shard-specific fraction of the
            interval, so that the shards are not all scanned at once.
        failures: the number of consecutive failed visits, which sets the backoff.
        scan_due_s: when the next periodic scan is due. Only a successful scan advances this time.
        counts: the task and event counters from the last scan.
        oldest_ready_ms: how long the oldest ready task had been due at the last scan.
        held_since_ms: for each of ``Survey.key_holders``, the store's time since which it holds.
        scanned_ms: the store's time of the last scan.
        key_stalled_ms: how long the same leases had held a key's slots at the last scan.
        paused: whether the topic was paused at the last scan.
        pace: spaces out the visits for a steady flow of due tasks.
    """

    id: ShardId
    rank: int
    turn: Turn = field(default_factory=Turn)
    leadership: Leadership | None = None
    claim: bytes = b""
    led_until_s: float = LONG_AGO_S
    taken_until_s: float = LONG_AGO_S
    turned_away: bool = False
    resignations: int = 0
    postponed_s: float = NEVER_S
    offset: StoreOffset = field(default_factory=StoreOffset)
    next_wake_up: NextWakeUp | None = None
    collectable: bool = False
    spread: bool = True
    failures: int = 0
    scan_due_s: float = NEVER_S
    counts: Mapping[str, int] = field(default_factory=dict)
    oldest_ready_ms: int = 0
    held_since_ms: dict[bytes, int] = field(default_factory=dict)
    scanned_ms: int = 0
    key_stalled_ms: int = 0
    paused: bool = False
    pace: Pace = field(default_factory=lambda: Pace(INTERVAL_S, rounds_count=8))

    @property
    def more(self) -> bool:
        """Whether the store's last reply showed due tasks, expired leases or passed deadlines."""
        return self.next_wake_up is not None and (
            self.next_wake_up.promotable
            or self.next_wake_up.reapable
            or self.next_wake_up.expirable
        )

    @property
    def overdue_ms(self) -> int:
        """How long the oldest due task or expired lease had waited at the store's last reply."""
        if (wake_up := self.next_wake_up) is None:
            return 0
        known = (wake_up.store_ms, wake_up.due_ms, wake_up.expiry_ms)
        return wake_up.store_ms - min(at_ms for at_ms in known if at_ms is not None)

    def note(self, next_wake_up: NextWakeUp, asked_s: float, answered_s: float) -> None:
        """Update the clock offset and the times of the shard's next work from a store reply."""
        self.offset.note(next_wake_up.store_ms, asked_s, answered_s)
        self.next_wake_up = next_wake_up

    def local_s(self, store_ms: int) -> float:
        """Convert a time on the store's clock to the event loop's clock."""
        return self.offset.local_s(store_ms) + MARGIN_S

    def moment_s(self, store_ms: int) -> float:
        """Return when to visit the shard for work that is due at ``store_ms``.

        If another scheduler leads the shard, the visit waits until that leader's lease expires.
        """
        at_s = self.local_s(store_ms)
        if self.leadership is not None:
            return max(at_s, self.pace.next_s)
        if at_s < self.taken_until_s:
            self.postponed_s = min(self.postponed_s, at_s)
        return max(at_s + HOLD_BACK_S * self.turned_away, self.taken_until_s)

    def next_s(self) -> float:
        """Return when to visit for the next due time, lease expiry or deadline; NEVER_S if none."""
        assert self.next_wake_up is not None
        wake_up = self.next_wake_up
        known = (wake_up.due_ms, wake_up.expiry_ms, wake_up.deadline_ms)
        return min((self.moment_s(at_ms) for at_ms in known if at_ms is not None), default=NEVER_S)

    def free(self, next_ms: int) -> float:
        """Record that the shard's leader has resigned, and return when to visit the shard.

        Args:
            next_ms: the time of the shard's next work, as of the resignation.
        """
        self.resignations += 1
        self.taken_until_s, self.turned_away = LONG_AGO_S, False
        # A hint about earlier work may have arrived before the resignation, and been put off
        # because the shard had a leader.
        return min(self.moment_s(next_ms), self.postponed_s)
