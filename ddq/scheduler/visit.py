"""The work of one visit to a shard: a scan, a batch of due work, or a batch of cleanup.

Correctness does not depend on the scheduler's local state, which may be stale: each script that
promotes, reaps or expires tasks checks the caller's leadership in the store first.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable

from ddq.config import MS_PER_SECOND
from ddq.scheduler.gauges import ShardGauges
from ddq.scheduler.shard import Shard
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.open import Store
from ddq.store.scheduler_api import NONCE_BYTES, Moved
from ddq.task import Topic

log = logging.getLogger(__name__)

RANK_BYTES = 4
# Periodic scans are rounded up to this many points in time per interval. Scans at the same point
# share one round trip, which is far cheaper than waking up for each shard.
SCAN_STEPS = 64
# A shard's first batch is the full batch size divided by this. When many shards become due at once,
# each of them gets some tasks out before any of them gets a full batch.
FIRST_BATCH_SHARE = 8


class Visitor:
    """Runs the store scripts of a visit, and records their results in the Shard.

    Args:
        call: returns the options, with a fresh deadline, for one store call.
        scan_interval_s: returns the time between two periodic scans of a shard.
        challenges: returns whether this scheduler may now take a shard from a lower-ranked leader.
    """

    def __init__(
        self,
        store: Store,
        gauges: ShardGauges,
        *,
        call: Callable[[], Call],
        scan_interval_s: Callable[[], float],
        challenges: Callable[[], bool],
    ) -> None:
        self._scheduler_api = store.scheduler_api
        self._entropy = store.entropy
        self._settings = store.settings
        self._metrics = store.metrics
        self._gauges = gauges
        self._call = call
        self._scan_interval_s = scan_interval_s
        self._challenges = challenges

    async def scan(self, topic: Topic, shard: Shard) -> float:
        """Read a shard's counters and next due times, and return when to scan it again."""
        asked_s = _now_s()
        survey = await self._scheduler_api.survey(topic, shard.id, self._call())
        shard.note(survey.next_wake_up, asked_s, _now_s())
        self._metrics.swept.inc()
        self._gauges.note(shard, survey)
        shard.paused = topic.paused
        shard.collectable = survey.next_wake_up.collectable
        interval_s = self._scan_interval_s()
        in_s = interval_s * (1 - shard.rank / 256**RANK_BYTES if shard.spread else 1)
        if survey.key_holders and shard.key_stalled_ms < interval_s / 3 * MS_PER_SECOND:
            # Only a second scan tells a stuck key from a busy one.
            in_s = min(in_s, interval_s / 3)
        shard.spread = False
        step_s = interval_s / SCAN_STEPS
        return math.ceil((_now_s() + in_s) / step_s) * step_s

    async def move(self, topic: Topic, shard: Shard, *, first: bool) -> bool:
        """Process one batch each of due tasks, expired leases and tasks past their deadline.

        Acquires the shard's leadership first if necessary, and does nothing if that fails.

        Args:
            first: whether the work has only just become due; the batches are then smaller.

        Returns:
            Whether this scheduler was the leader, and another scheduler has taken over.
        """
        limit = self._settings.promote_batch_count
        if first:
            limit = max(1, limit // FIRST_BATCH_SHARE)
        promotes = True
        if shard.leadership is None:
            if not await self._acquire(topic, shard):
                return False
            assert shard.next_wake_up is not None
            promotes = shard.next_wake_up.promotable
        api = self._scheduler_api
        if promotes:
            asked_s = _now_s()
            moved = await self._as_leader(api.promote, topic, shard, limit)
            if moved.deposed:
                return True
            shard.pace.note(moved.count, asked_s)
            shard.pace.round_s = _now_s() - asked_s
            self._metrics.promoted.inc(moved.count)
            self._gauges.note_promoted(shard, moved.count)
            if moved.late_ms is not None:
                self._metrics.lateness.observe(moved.late_ms / MS_PER_SECOND)
        # Reap after every batch of promotions, so that a flood of due tasks cannot delay the retry
        # of tasks whose leases have expired.
        if shard.next_wake_up is not None and shard.next_wake_up.reapable:
            if (moved := await self._as_leader(api.reap, topic, shard, limit)).deposed:
                return True
            self._metrics.reaped.inc(moved.count)
        if shard.next_wake_up is not None and shard.next_wake_up.expirable:
            if (moved := await self._as_leader(api.expire, topic, shard, limit)).deposed:
                return True
            self._metrics.expired.inc(moved.count)
        return False

    async def _acquire(self, topic: Topic, shard: Shard) -> bool:
        asked_s, resignations = _now_s(), shard.resignations
        shard.claim = shard.claim or self._entropy.token(NONCE_BYTES)
        acquired = await self._scheduler_api.acquire(
            topic,
            shard.id,
            None,
            self._call(),
            nonce=shard.claim,
            rank=shard.rank,
            challenge=self._challenges(),
        )
        shard.claim = b""
        shard.note(acquired.next_wake_up, asked_s, _now_s())
        shard.leadership = acquired.leadership
        shard.turned_away = acquired.leadership is None
        if acquired.leadership is None and shard.resignations != resignations:
            # The leader named in this reply may be gone: a hint of a resignation arrived while the
            # request was in flight. Do not wait for that leader's lease to expire.
            shard.turned_away = False
            return False
        if acquired.leadership is None:
            over_ms = acquired.next_wake_up.store_ms + max(acquired.remaining_ms, 1)
            shard.taken_until_s = shard.local_s(over_ms)
            return False
        self._metrics.acquired.inc()
        self._prolong(shard)
        log.debug(
            "this scheduler now leads shard %(shard)s, identified by epoch %(epoch)d",
            {"shard": shard.id.tag, "epoch": acquired.leadership.epoch},
        )
        return True

    async def _as_leader(
        self, script: Callable[..., Awaitable[Moved]], topic: Topic, shard: Shard, limit: int
    ) -> Moved:
        """Run a script that rejects a deposed scheduler; see is_leader in hints.lua."""
        asked_s = _now_s()
        moved = await script(topic, shard.id, shard.leadership, self._call(), limit)
        shard.note(moved.next_wake_up, asked_s, _now_s())
        if moved.deposed:
            log.info(
                "shard %(shard)s is led by another scheduler now; this scheduler stops scheduling "
                "its tasks",
                {"shard": shard.id.tag},
            )
            self._metrics.deposed.inc()
            shard.leadership = None
        else:
            self._prolong(shard)
        return moved

    def _prolong(self, shard: Shard) -> None:
        shard.led_until_s = _now_s() + self._settings.leader_lease_ms / MS_PER_SECOND

    async def collect(self, topic: Topic, shard: Shard) -> None:
        """Delete one batch of expired records."""
        if not shard.collectable:
            return
        asked_s = _now_s()
        collected, next_wake_up = await self._scheduler_api.collect(topic, shard.id, self._call())
        shard.note(next_wake_up, asked_s, _now_s())
        self._metrics.collected.inc(collected)
        # If this cleanup deleted nothing, wait for the next periodic scan. Trying again at once
        # could loop forever.
        shard.collectable = collected > 0 and next_wake_up.collectable


def _now_s() -> float:
    return asyncio.get_running_loop().time()
