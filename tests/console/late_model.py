"""A simulated topic with a backlog, its limits and its workers, as `ddq stats` would see them.

The limits follow ddq/store/lua/prelude/limits.lua, and workers report every 5 s.
"""

from __future__ import annotations

import heapq
import itertools
import math
import random
from dataclasses import dataclass, field
from datetime import timedelta

from ddq.client import Receipt, WorkerInfo, WorkerList
from ddq.ops.diagnosis.late_causes import Explanation, Reading, explain
from tests.console.test_late_causes import NOW, reading, shard, topic, worker

BURST_S = 0.1
REPORT_S = 5.0
GONE_S = 20.0
LEASE_S = 900.0
OTHER_TOPIC = -1


@dataclass
class Shard:
    has_backlog: bool
    leased: int = 0
    delivered: int = 0
    taken_until_s: float = 0.0


@dataclass
class Worker:
    """A worker. If it is shared, it also serves another topic that has a backlog."""

    slots: int
    is_shared: bool = False
    is_dead: bool = False
    is_listed: bool = True
    prefers_other: bool = False
    running: list[int] = field(default_factory=list)
    report: tuple[float, int, int] = (0.0, 0, 0)


class World:
    """A random queue. Its dead workers died at least 12 s ago, so reports can show that."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        choice = self.random.choice
        count, is_skewed = choice([1, 1, 2, 8]), choice([False, False, True])
        self.shards = [Shard(index == count - 1 or not is_skewed) for index in range(count)]
        self.max_leased = choice([0, 0, 0, count, count + 2, 4 * count])
        self.rate = choice([0, 0, 1, 2, 10, 40])
        self.task_s = choice([0.1, 0.4, 1, 4, 20])
        self.other_task_s = choice([0.5, 5])
        # A recurring task that runs again is not counted as succeeded.
        self.is_recurring = choice([False, False, False, True])
        self.workers: list[Worker] = []
        self.now_s = 0.0
        self._turns = [index for index, each in enumerate(self.shards) if each.has_backlog]
        self._events: list[tuple[float, int, int | None]] = []
        if choice([False, True]):
            doomed = self.start(Worker(choice([1, 4, 10])))
            self.run(choice([2, 7]))
            doomed.is_dead, doomed.is_listed = True, choice([True, True, False])
        for _ in range(choice([0, 1, 1, 1, 2])):
            self.start(Worker(choice([1, 2, 4, 10]), is_shared=choice([False, False, True])))
        self.run(choice([12, 30]))

    def __repr__(self) -> str:
        return repr({name: value for name, value in vars(self).items() if name[0] != "_"})

    def start(self, new: Worker) -> Worker:
        new.report = (self.now_s, 0, 0)
        first_s = self.now_s + self.random.uniform(4, REPORT_S)
        heapq.heappush(self._events, (first_s, len(self.workers), None))
        self.workers.append(new)
        return new

    def expire_abandoned_leases(self) -> None:
        for each in self.workers:
            while each.is_dead and each.running:
                self.shards[each.running.pop()].leased -= 1

    def run(self, span_s: float) -> int:
        """Let time pass, and return the number of deliveries."""
        before, end_s = sum(each.delivered for each in self.shards), self.now_s + span_s
        while self.now_s < end_s:
            self._deliver()
            paced = [each.taken_until_s - BURST_S for each in self.shards]
            event_s = self._events[0][0] if self._events else math.inf
            self.now_s = min(end_s, event_s, *(at_s for at_s in paced if at_s > self.now_s))
            if self.now_s == event_s:
                self._handle(*heapq.heappop(self._events)[1:])
        return sum(each.delivered for each in self.shards) - before

    def _handle(self, number: int, finished: int | None) -> None:
        each = self.workers[number]
        if each.is_dead:
            return
        if finished is None:
            busy = len(each.running)
            each.report = (self.now_s, busy, busy - each.running.count(OTHER_TOPIC))
            heapq.heappush(self._events, (self.now_s + REPORT_S, number, None))
            return
        each.running.remove(finished)
        if finished != OTHER_TOPIC:
            self.shards[finished].leased -= 1

    def _is_limited(self, index: int) -> bool:
        each, count = self.shards[index], len(self.shards)
        share = (self.max_leased + count - 1 - index) // count
        return 0 < share <= each.leased or each.taken_until_s - BURST_S > self.now_s

    def _deliver(self) -> None:
        for number, each in enumerate(self.workers):
            while not each.is_dead and len(each.running) < each.slots:
                index = next(itertools.filterfalse(self._is_limited, self._turns), OTHER_TOPIC)
                if each.is_shared and (each.prefers_other or index == OTHER_TOPIC):
                    index, task_s = OTHER_TOPIC, self.other_task_s
                elif index == OTHER_TOPIC:
                    break
                else:
                    task_s = self.task_s
                    self._lease(index)
                each.prefers_other = index != OTHER_TOPIC
                each.running.append(index)
                end_s = self.now_s + task_s * self.random.uniform(0.9, 1.1)
                heapq.heappush(self._events, (end_s, number, index))

    def _lease(self, index: int) -> None:
        self._turns.remove(index)
        self._turns.append(index)
        each = self.shards[index]
        each.leased += 1
        each.delivered += 1
        if self.rate:
            each.taken_until_s = max(each.taken_until_s, self.now_s) + len(self.shards) / self.rate

    def why(self) -> Explanation:
        """Take two readings, and return the explanation."""
        earlier = self._read()
        self.run(0.5)
        listed = tuple(self._info(each) for each in self.workers if each.is_listed)
        limits = {"max_leased": self.max_leased, "max_leases_per_second": self.rate}
        found = explain(
            self._read(),
            earlier=earlier,
            topic=topic(shards=len(self.shards), **limits),
            workers=WorkerList(listed, False, NOW + timedelta(seconds=self.now_s)),
        )
        assert found is not None
        return found

    def _read(self) -> Reading:
        elapsed, expiry = timedelta(seconds=self.now_s), NOW + timedelta(seconds=LEASE_S)
        shards = [
            shard(
                each.leased,
                0 if self.is_recurring else each.delivered - each.leased,
                ready=10**6 - each.delivered if each.has_backlog else 0,
                shard=index,
                oldest_ready_age=elapsed if each.has_backlog else None,
                next_lease_expire_time=expiry if each.leased else None,
                deliveries_limited=each.has_backlog and self._is_limited(index),
                receipt=Receipt(None, 0, b"", NOW + elapsed),
            )
            for index, each in enumerate(self.shards)
        ]
        return reading(*shards, at_s=self.now_s)

    def _info(self, each: Worker) -> WorkerInfo:
        at_s, busy, held = each.report
        seen, is_gone = NOW + timedelta(seconds=at_s), self.now_s > at_s + GONE_S
        info: WorkerInfo = worker(each.slots, busy, held, last_seen_time=seen, gone=is_gone)
        return info
