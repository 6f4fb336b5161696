"""The scheduler's main loop, which turns timers and wake-up hints into visits to shards.

A visit is one short piece of work on one shard. There is no polling tick: a shard is visited at its
next due time, lease expiry or task deadline, or earlier if a hint (a pub/sub message from the
store) announces earlier work. Hints can be lost, so a slow periodic scan also checks every shard.
ddq/scheduler/queue.py decides the order of the visits.

Any number of schedulers can run, and at most one leads a shard while the shard has work. Each
scheduler has a pseudo-random rank for each shard, and takes the shard over from a leader with a
lower rank. This spreads the shards over the schedulers without any of them knowing the others.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Iterator

from ddq.config import MS_PER_SECOND
from ddq.errors import DdqError, StoreMalformed, TopicNotFound
from ddq.scheduler.gauges import ShardGauges
from ddq.scheduler.queue import STEP_MAX_COUNT, Kind, VisitQueue
from ddq.scheduler.shard import LONG_AGO_S, NEVER_S, Shard
from ddq.scheduler.table import ShardTable
from ddq.scheduler.visit import Visitor
from ddq.scheduler.worker_gauges import WorkerGauges
from ddq.store.hints import DueHint, FreeHint, Hint, Reset, TopicHint
from ddq.store.pipeline.pool import SlotMovingError
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.open import Store
from ddq.store.scheduler_api import Leadership
from ddq.store.schema.keys import ShardId

log = logging.getLogger(__name__)

RETRY_MIN_S = 0.1
RETRY_MAX_S = 5.0
RETRY_PROMPT_S = 0.25
"""The longest backoff in a store with few shards. Nothing announces that writes work again."""
RETRIES_PER_S = 1_000
"""With more shards, the backoff grows until their retries keep to this rate, or to RETRY_MAX_S."""
SLOT_MOVING_RETRY_S = 0.1
"""Delay before retrying a shard whose Cluster slot is being migrated."""
SCAN_DELAY_MAX_S = 5.0
"""A scan that is this late runs at the end of the shard's next visit for due work."""
NAME_BYTES = 8
HAND_OVER_MAX_COUNT = 256
SAY_AGAIN_S = 10.0


class Scheduler:
    """Makes due tasks ready and ends expired leases, on every shard that it can lead.

    Args:
        store: the store to schedule. The scheduler listens to its wake-up hints from now on.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._settings = store.settings
        self._topology = store.pool.topology
        self._table = ShardTable(
            store.topics,
            store.entropy.token(NAME_BYTES),
            self,
            call=self._call,
            interval_s=lambda: self._topics_interval_s,
        )
        self._queue: VisitQueue[Shard] = VisitQueue(
            lambda shard: self._topology.known_node(shard.id.key("control"))
        )
        self._gauges = ShardGauges(
            store.metrics, self._table.shards, self._settings.metrics_topics_max_count
        )
        self.worker_gauges = WorkerGauges(store, self._gauges.groups)
        self._visitor = Visitor(
            store,
            self._gauges,
            call=self._visit_call,
            scan_interval_s=lambda: self._sweep_s,
            challenges=self._may_take_over,
        )
        self._nudge = asyncio.Event()
        self._round: Iterator[Shard] = iter(())
        self._round_s = LONG_AGO_S
        self._modest_until_s = LONG_AGO_S
        self._said: dict[str, float] = {}
        store.hints.listen(self.on_hint)

    # Being woken ---------------------------------------------------------------------------

    def on_hint(self, hint: Hint) -> None:
        """Schedule a shard visit or a topic lookup in response to a wake-up hint from the store."""
        if isinstance(hint, DueHint | FreeHint):
            shard = self._table.shards.get(hint.shard)
            if shard is None:
                self._table.check(hint.shard.topic)
            elif not shard.offset.known:
                self._queue.at(shard, Kind.SCAN, LONG_AGO_S)
            elif isinstance(hint, FreeHint):
                self._queue.at(shard, Kind.DUE, shard.free(hint.at_ms))
            else:
                self._queue.at(shard, Kind.DUE, shard.moment_s(hint.at_ms))
        elif isinstance(hint, TopicHint):
            self._table.check(hint.topic)
        elif isinstance(hint, Reset):
            self._table.reread()
            self._round, self._round_s = iter([*self._table.shards.values()]), _now_s()
        else:
            return
        self._nudge.set()

    def on_new(self, shard: Shard, *, urgent: bool) -> None:
        """Schedule the first scan of a new shard, ahead of other scans if it is urgent."""
        shard.scan_due_s = _now_s()
        self._queue.at(shard, Kind.SCAN, LONG_AGO_S if urgent else _now_s())
        self._nudge.set()

    def on_gone(self, shard: Shard) -> None:
        """Stop visiting a deleted shard, and remove its tasks from the metrics."""
        self._queue.forget(shard)
        self._gauges.forget(shard)

    # The loop ------------------------------------------------------------------------------

    async def run(self, stop: asyncio.Event) -> None:
        """Schedule tasks until ``stop`` is set, then give up the leadership of all shards."""
        stopping = asyncio.create_task(stop.wait(), name="ddq scheduler stop")
        stopping.add_done_callback(lambda _: self._nudge.set())
        self._delay_takeovers()
        self._gauges.serve()
        # Prometheus's thread computes this value, so it also grows while the event loop hangs.
        clock = asyncio.get_running_loop().time
        self._store.metrics.sweep_overdue.set_function(lambda: self._table.overdue_s(clock()))
        try:
            async with asyncio.TaskGroup() as group:
                table = group.create_task(self._table.run(), name="ddq topics")
                while not stop.is_set():
                    self._nudge.clear()
                    more = self._go_round()
                    for shard, kind in self._queue.take(_now_s()):
                        group.create_task(
                            self._visit(shard, kind), name=f"ddq visit {shard.id.tag}"
                        )
                    await (asyncio.sleep(0) if more else self._sleep())
                table.cancel()
            await self._resign_all()
        finally:
            stopping.cancel()

    def _go_round(self) -> bool:
        """Queue the next batch of the shard scans that make up for lost hints.

        The scans are queued in batches so that work which becomes due meanwhile is not delayed.

        Returns:
            Whether more shards may be left to queue.
        """
        step = [*itertools.islice(self._round, STEP_MAX_COUNT)]
        for shard in step:
            # The store is back, so the backoff that its outage has built up no longer applies.
            shard.taken_until_s, shard.spread, shard.failures = LONG_AGO_S, True, 0
            self._queue.at(shard, Kind.SCAN, self._round_s)
        return len(step) == STEP_MAX_COUNT

    async def _sleep(self) -> None:
        """Sleep until the next timer fires, a visit ends or a hint arrives."""
        timer = asyncio.get_running_loop().call_at(self._queue.next_s(), self._nudge.set)
        try:
            await self._nudge.wait()
        finally:
            timer.cancel()

    def _delay_takeovers(self) -> None:
        """Take no shard from an active leader for the length of one leadership lease.

        A scheduler that has just started, had a store error or lost a shard may be about to fail.
        Without this delay, a scheduler in a crash loop would take over its share of the shards on
        each start, and then leave them unattended.
        """
        lease_s = self._settings.leader_lease_ms / MS_PER_SECOND
        self._modest_until_s = _now_s() + lease_s

    def _may_take_over(self) -> bool:
        """Return whether to take shards from active leaders. Without hints, tasks would be late."""
        return _now_s() >= self._modest_until_s and not self._store.hints.is_interrupted

    @property
    def _backoff_max_s(self) -> float:
        return min(RETRY_MAX_S, max(RETRY_PROMPT_S, len(self._table.shards) / RETRIES_PER_S))

    @property
    def _sweep_s(self) -> float:
        return self._settings.sweep_interval_ms / MS_PER_SECOND

    @property
    def _topics_interval_s(self) -> float:
        # Missing the hint for a new topic is rarer than missing the hint for a due task, so the
        # topics are checked half as often as the shards.
        return 2 * self._sweep_s

    def _call(self, *, waits_for_slot: bool = True) -> Call:
        timeout_s = self._settings.store_timeout_ms / MS_PER_SECOND
        return Call(_now_s() + timeout_s, durable=False, waits_for_slot=waits_for_slot)

    def _visit_call(self) -> Call:
        """Return options for a store call that fails at once if its Cluster slot is migrating.

        A call that waited for the migration would occupy one of the node's concurrent visits, so 16
        migrating shards could delay every other shard on that node.
        """
        return self._call(waits_for_slot=False)

    # Visits --------------------------------------------------------------------------------

    async def _visit(self, shard: Shard, kind: Kind) -> None:
        """Visit a shard, and schedule a retry if the visit fails."""
        shard.postponed_s = NEVER_S
        try:
            await self._work(shard, kind)
            shard.failures = 0
        except TopicNotFound:
            self._table.check(shard.id.topic)
            self._queue.at(shard, Kind.SCAN, _now_s() + self._sweep_s)
        except SlotMovingError as error:
            # A Cluster slot migration ends quickly and is no sign of trouble in this scheduler, so
            # retry without backoff and without delaying takeovers.
            self._complain(shard, error, SLOT_MOVING_RETRY_S)
            self._again(shard, kind, SLOT_MOVING_RETRY_S)
        except StoreMalformed as error:
            # Damaged data affects only this shard. Keep retrying slowly, so that scheduling resumes
            # once an operator has repaired it.
            log.error(  # noqa: TRY400 - no bug of ours
                "shard %(shard)s is left out of scheduling until it is repaired: %(error)s",
                {"shard": shard.id.tag, "error": error},
            )
            self._again(shard, kind, self._sweep_s)
        except DdqError as error:
            delay_s = min(self._backoff_max_s, RETRY_MIN_S * 2**shard.failures)
            shard.failures = min(shard.failures + 1, 10)
            self._delay_takeovers()
            self._complain(shard, error, delay_s)
            self._again(shard, kind, delay_s)
        finally:
            self._queue.done(shard)
            self._nudge.set()

    async def _work(self, shard: Shard, kind: Kind) -> None:
        topic = await self._store.topics.require(shard.id.topic, self._visit_call())
        if kind is Kind.SCAN:
            shard.scan_due_s = await self._visitor.scan(topic, shard)
            self._queue.at(shard, Kind.SCAN, shard.scan_due_s)
        elif kind is Kind.COLLECT:
            await self._visitor.collect(topic, shard)
        elif await self._visitor.move(topic, shard, first=kind is Kind.DUE):
            self._delay_takeovers()
        if kind is Kind.DUE and _now_s() > shard.scan_due_s + SCAN_DELAY_MAX_S:
            # Due work goes first, so a steady flow of tasks could postpone the scan forever, and
            # freeze the shard's metrics.
            shard.scan_due_s = await self._visitor.scan(topic, shard)
        if kind in {Kind.SCAN, Kind.COLLECT}:
            self._queue.at(shard, Kind.DUE, shard.next_s())
            if shard.collectable:
                self._queue.at(shard, Kind.COLLECT, _now_s())
        elif shard.more and shard.leadership is not None:
            self._queue.at(shard, Kind.BACKLOG, _now_s())
        else:
            self._queue.at(shard, Kind.DUE, shard.next_s())

    def _again(self, shard: Shard, kind: Kind, in_s: float) -> None:
        """Schedule a retry of a failed visit after ``in_s`` seconds."""
        self._queue.at(shard, Kind.DUE if kind is Kind.BACKLOG else kind, _now_s() + in_s)

    def _complain(self, shard: Shard, error: DdqError, delay_s: float) -> None:
        """Log a failed visit, rate-limited per error reason: an outage fails every shard."""
        now_s = _now_s()
        if now_s >= self._said.get(error.reason, LONG_AGO_S) + SAY_AGAIN_S:
            self._said[error.reason] = now_s
            log.warning(
                "could not schedule shard %(shard)s: %(error)s; retrying in %(delay_s).1f s",
                {"shard": shard.id.tag, "error": error, "delay_s": delay_s},
            )

    # Handing over --------------------------------------------------------------------------

    async def _resign_all(self) -> None:
        """Resign from all shards, so that other schedulers can take over without waiting."""
        call = self._call()
        led = iter([shard for shard in self._table.shards.values() if shard.leadership is not None])
        async with asyncio.TaskGroup() as group:
            for _ in range(HAND_OVER_MAX_COUNT):
                group.create_task(self._resign_some(led, call))

    async def _resign_some(self, led: Iterator[Shard], call: Call) -> None:
        for shard in led:
            held, shard.leadership = shard.leadership, None
            assert held is not None
            await self._resign(shard.id, held, call)

    async def _resign(self, shard: ShardId, held: Leadership, call: Call) -> None:
        try:
            topic = await self._store.topics.require(shard.topic, call)
            await self._store.scheduler_api.resign(topic, shard, held, call)
        except DdqError as error:
            log.warning(
                "could not resign as leader of shard %(shard)s; another scheduler takes over "
                "when the lease expires: %(error)s",
                {"shard": shard.tag, "error": error},
            )


def _now_s() -> float:
    return asyncio.get_running_loop().time()
