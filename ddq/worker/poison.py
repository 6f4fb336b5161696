"""Runs a task that may have crashed or frozen a worker apart from other tasks.

Such a task costs every task beside it an attempt. They all get the same backoff and meet again, so
they would die together. Suspects therefore run in rounds: one at a time at first, and in growing
groups once many have proved harmless. Other topics continue, except for their tasks at risk.
See ADR 022.
"""

from __future__ import annotations

import asyncio
import logging
import math
import threading
import weakref
from collections.abc import Callable, Sequence
from datetime import timedelta

from ddq.client import Lease
from ddq.worker.bridge import call_in
from ddq.worker.execution import BLOCKED_NOTE, Execution
from ddq.worker.executor import Executor

log = logging.getLogger("ddq.worker")

FIRST_SUSPECT_ATTEMPT = 3
"""A single crash rarely has a task as its cause, and must not make all retries sequential."""
ALONE_MAX_S = 10.0
"""A round pauses its topics for this long; then it excludes only other suspects."""
HOLD_S = 3.0
"""Another topic waits this long for rounds if its next tasks are probably at risk, because a crash
uses the attempt of a task that is merely leased. Then the worker snoozes such tasks instead."""
AT_RISK_DELAY_S = 1.0
"""The snooze of a last attempt that is no suspect."""
SINGLE_COUNT = 10
"""This many suspects run one at a time. After them, each round is twice as wide as the last."""
TURN_SHARE = 0.3
"""After each ALONE_MAX_S of pauses, the tasks behind the suspects get this share of that time."""
FORGET_S = 60.0
"""A suspect that arrives this long after the last round probably comes from another crash."""
POLL_S = 0.02
"""How often a waiting worker looks at the other workers, which run in other threads."""


class _Rounds:
    """The state that the workers of one application share, since a crash ends them all.

    Attributes:
        topics: the topics of the suspects, during the pause.
        pause: held from the beginning of a round until other tasks may start again.
        owner, suspects: the executor of the latest round, and its executions until they have ended.
        cleared_count: the suspects that have ended without harming the process.
        turn_until_s: no round begins before this time.
    """

    def __init__(self) -> None:
        self.workers: dict[Executor, Isolator] = {}
        self.topics: frozenset[str] = frozenset()
        self.pause = threading.Lock()
        self.owner: Executor | None = None
        self.suspects: set[Execution] = set()
        self.cleared_count = 0
        self.turn_until_s = self._active_s = -math.inf
        self._paused_s = 0.0

    @property
    def width(self) -> int:
        """The number of suspects that may run together, unless one is on its last attempt."""
        return max(1, self.cleared_count - SINGLE_COUNT + 2)

    @property
    def is_running(self) -> bool:
        """Whether a suspect of the latest round still has a slot."""
        return self.owner is not None and not self.suspects.isdisjoint(self.owner.held())

    def protects(self, lease: Lease) -> bool:
        """Return whether the task is at risk, and so must not run during the pause."""
        if is_suspect(lease) or _is_last(lease):
            return True
        return not self.cleared_count and (lease.max_attempts == 1 or lease.topic in self.topics)

    def update(self, now_s: float, paused_s: float = 0.0) -> None:
        """Count a pause, and the suspects of a round that has ended."""
        if not self.is_running:
            self.cleared_count += sum(each.begun_s is not None for each in self.suspects)
            # A handler that had to be stopped may have blocked the event loop. One that has lost
            # its slot and still keeps its lease is hung.
            if any(each.job.is_given_up or each.keeps_lease for each in self.suspects):
                self.cleared_count = 0
            self.suspects = set()
        if now_s - self._active_s > FORGET_S:
            self.cleared_count, self._paused_s = 0, 0.0
        self._active_s = now_s
        self._paused_s += paused_s
        if self._paused_s >= ALONE_MAX_S:
            self._paused_s, self.turn_until_s = 0.0, now_s + TURN_SHARE * ALONE_MAX_S


_rounds = weakref.WeakValueDictionary[asyncio.AbstractEventLoop, _Rounds]()
_rounds_lock = threading.Lock()


class Isolator:
    """Runs the suspects of a fetcher, and tells the fetcher which topics are paused.

    Args:
        deliver: counts leases as deliveries, and passes them to the executor.
        release: counts leases as deliveries, and releases them.
        is_stopping: returns whether the worker takes no more tasks.
        app_loop: the application's event loop, whose workers share their rounds.
        topics: the worker's topics.

    Attributes:
        fetching: the topics whose leases may be on their way; set by the fetcher.
        reserved_count: the slots to keep free for suspects that are about to start.
        credit_limit: the width of the next round, while more suspects are likely to follow.
    """

    def __init__(
        self,
        executor: Executor,
        deliver: Callable[[Sequence[Lease]], None],
        release: Callable[[Sequence[Lease]], None],
        is_stopping: Callable[[], bool],
        app_loop: asyncio.AbstractEventLoop,
        topics: tuple[str, ...],
    ) -> None:
        self._executor = executor
        self._deliver = deliver
        self._release = release
        self._is_stopping = is_stopping
        self.loop = asyncio.get_running_loop()
        with _rounds_lock:
            self._rounds = _rounds.setdefault(app_loop, _Rounds())
        self._postponed_until_s = -math.inf
        self._topics = topics
        # The topics whose latest delivery had a task at risk.
        self._involved: set[str] = set()
        # The topics without a delivery yet. After a restart, they may begin with suspects.
        self._unseen = {*topics}
        self._opened_s = self.loop.time()
        self._held_until_s = dict.fromkeys(topics, self._opened_s + HOLD_S)
        self._round: asyncio.Task[None] | None = None
        self._owns_pause = self._is_giving_back = False
        self.fetching: tuple[str, ...] = ()
        self.reserved_count = 0
        self.credit_limit = math.inf

    def open(self) -> None:
        """Make the rounds of all workers wait for this worker's tasks."""
        self._rounds.workers[self._executor] = self
        self.loop.call_later(HOLD_S + POLL_S, self._executor.changed.set)

    def close(self) -> None:
        """Undo ``open``."""
        del self._rounds.workers[self._executor]

    @property
    def open_topics(self) -> tuple[str, ...]:
        """The topics from which the worker may take tasks now."""
        if not self._rounds.topics:
            return self._topics
        return tuple(topic for topic in self._topics if not self._pauses(topic))

    def _pauses(self, topic: str) -> bool:
        rounds = self._rounds
        if topic in rounds.topics:
            return self._owns_pause or not rounds.cleared_count or topic in self._involved
        is_risky = topic in self._involved or (topic in self._unseen and not rounds.cleared_count)
        return is_risky and self.loop.time() < self._held_until_s.get(topic, -math.inf)

    @property
    def is_exposed(self) -> bool:
        """Whether a task at risk may be on its way to or from the worker. Safe in any thread."""
        return self._is_giving_back or any(map(self._pauses, self.fetching))

    async def park(self) -> None:
        """Wait while a round pauses all topics of this worker."""
        await self._until(lambda: bool(self.open_topics), ALONE_MAX_S)

    async def join(self) -> None:
        """Wait until the pause of this worker's round is over."""
        if self._round is not None:
            await asyncio.wait([self._round])

    @property
    def awaits_suspects(self) -> bool:
        """Whether suspects that this worker has snoozed are not due yet."""
        return self.loop.time() < self._postponed_until_s

    def intercepts(self, leases: Sequence[Lease]) -> bool:
        """Return whether the leases must go to ``isolate`` instead of the executor."""
        rounds = self._rounds
        if not (rounds.topics or self._involved or self._unseen or any(map(is_suspect, leases))):
            return False
        is_at_risk = rounds.protects if rounds.topics else is_suspect
        at_risk = {lease.topic for lease in leases if is_at_risk(lease)}
        topics, now_s = {lease.topic for lease in leases}, self.loop.time()
        self._unseen = self._unseen - topics if now_s < self._opened_s + HOLD_S else set()
        self._involved = (self._involved - topics) | at_risk
        for topic in at_risk:
            if now_s > self._held_until_s.get(topic, -math.inf) + ALONE_MAX_S:
                self._held_until_s[topic] = now_s + HOLD_S
                self.loop.call_later(HOLD_S + POLL_S, self._executor.changed.set)
        return bool(at_risk)

    async def isolate(self, leases: list[Lease]) -> None:
        """Start a round, if one may begin. Leases that go back do not count as deliveries."""
        rounds, began_s = self._rounds, self.loop.time()
        suspects = [*filter(is_suspect, leases)]
        if not (suspects and rounds.pause.acquire(blocking=False)):
            await self._keep_apart(leases)
            return
        rounds.update(began_s)
        if not rounds.is_running and began_s >= rounds.turn_until_s:
            group = suspects[:1]
            # A crash would make dead letters of all last attempts in a group.
            if not _is_last(suspects[0]):
                group = [lease for lease in suspects if not _is_last(lease)][: rounds.width]
            self._owns_pause, self.reserved_count, self.fetching = True, len(group), ()
            self.credit_limit = math.inf
            rounds.topics = frozenset(lease.topic for lease in group)
            self._round = self._executor.spawn(self._pause_for(leases, group), "ddq round")
            if rounds.topics.issuperset(self._topics):
                await self.join()
            return
        delay_s = ALONE_MAX_S * (1 if rounds.is_running else TURN_SHARE)
        rounds.pause.release()
        self.credit_limit = math.inf
        self._deliver([lease for lease in leases if not is_suspect(lease)])
        await asyncio.gather(*[self._postpone(lease, delay_s) for lease in suspects])

    async def _keep_apart(self, leases: list[Lease]) -> None:
        """Give back the tasks that must not run during the current pause, and start the others."""
        rounds, healthy, released, snoozes = self._rounds, [], [], []
        for lease in leases:
            if not rounds.protects(lease):
                healthy.append(lease)
            elif not rounds.topics or self._pauses(lease.topic):
                released.append(lease)
            else:
                delay_s = ALONE_MAX_S if is_suspect(lease) else AT_RISK_DELAY_S
                snoozes.append(self._postpone(lease, delay_s))
        self._deliver(healthy)
        self._is_giving_back = True
        try:
            await asyncio.gather(self._executor.completer.release_all(released), *snoozes)
        finally:
            self._is_giving_back = False

    async def _pause_for(self, leases: list[Lease], group: list[Lease]) -> None:
        """Run a round, and then end its pause."""
        rounds, began_s = self._rounds, self.loop.time()
        try:
            await self._run_round(leases, group)
            rounds.update(self.loop.time(), self.loop.time() - began_s)
            self.credit_limit = 1 if _is_last(group[0]) else rounds.width
        finally:
            for topic in rounds.topics:
                self._held_until_s.pop(topic, None)
            self._owns_pause, self.reserved_count, rounds.topics = False, 0, frozenset()
            rounds.pause.release()
            for executor, worker in rounds.workers.copy().items():
                call_in(worker.loop, executor.changed.set)

    async def _run_round(self, leases: list[Lease], group: list[Lease]) -> None:
        """Start a group of suspects, and return when other tasks may start again."""
        executor, rounds = self._executor, self._rounds
        # Sampled now: a reply that has waited would distort the estimate of the store's clock.
        executor.completer.store_clock.local_expiry_s(group[0], self.loop.time())
        executor.release_prefetched()
        chosen = {*map(id, group)}
        await executor.completer.release_all([each for each in leases if id(each) not in chosen])
        lease_s = min(lease.remaining for lease in group).total_seconds()
        await self._wait_for_neighbours(min(lease_s / 6, ALONE_MAX_S))
        if self._is_stopping():
            self._release(group)
            return
        for suspect in group:
            log.warning(
                "%(topic)s/%(task)s is isolated (run apart from other tasks), because a worker "
                "crashed or froze during its previous attempt",
                {"topic": suspect.topic, "task": suspect.id},
            )
        self.reserved_count = 0
        self._deliver(group)
        rounds.owner = executor
        rounds.suspects = {each for each in executor.held() if id(each.job.lease) in chosen}
        await self._until(lambda: not rounds.is_running, ALONE_MAX_S)

    async def _wait_for_neighbours(self, timeout_s: float) -> None:
        """Wait until the tasks at risk are settled."""
        rounds, workers = self._rounds, self._rounds.workers.copy()
        # Another thread may be delivering tasks that it checked just before the pause began.
        unaware = workers.keys() - {self._executor}
        reporting = {self._executor, rounds.owner or self._executor}
        if not rounds.cleared_count:
            reporting.update(workers)

        def notice(executor: Executor) -> None:
            executor.release_prefetched()
            executor.changed.set()
            unaware.remove(executor)

        def are_settled() -> bool:
            # A lease that is still on its way to a worker would lose an attempt too.
            if any(worker.is_exposed for worker in rounds.workers.copy().values()):
                return False
            at_risk = [
                executor
                for executor in workers
                if any(rounds.protects(each.job.lease) for each in executor.held())
            ]
            reporting.update(at_risk)
            # A worker that continues with other topics soon has new results to report.
            reporting.difference_update(
                [
                    each
                    for each in reporting
                    if not (each in at_risk or each.completer.pending_count)
                ]
            )
            return not reporting

        for executor in [*unaware]:
            call_in(workers[executor].loop, notice, executor)
        await self._until(lambda: not unaware and are_settled(), timeout_s)

    async def _until(self, condition: Callable[[], bool], timeout_s: float) -> None:
        """Wait for the condition, a stop or the timeout."""
        end_s = self.loop.time() + timeout_s
        for _ in range(math.ceil(timeout_s / POLL_S)):
            is_alone = len(self._rounds.workers) == len(self._topics) == 1
            step_s = end_s - self.loop.time() if is_alone else POLL_S
            is_met = await self._executor.changed.until(
                lambda: self._is_stopping() or condition(), step_s
            )
            if is_met or is_alone or self.loop.time() >= end_s:
                return

    async def _postpone(self, lease: Lease, delay_s: float) -> None:
        # If released, the task would come back at once, ahead of the tasks that can run.
        if await self._executor.completer.postpone(lease, timedelta(seconds=delay_s)):
            self._postponed_until_s = max(self._postponed_until_s, self.loop.time() + delay_s)
        elif self._rounds.is_running:
            # Better to run beside a suspect than to lose the attempt without running.
            self._deliver([lease])
        else:
            self._rounds.turn_until_s = -math.inf
            await self._executor.completer.release_all([lease])


def _is_last(lease: Lease) -> bool:
    """Return whether this is a last retry. Holding back first attempts could stall a topic."""
    return lease.attempt >= max(2, lease.max_attempts or math.inf)


def is_suspect(lease: Lease) -> bool:
    """Return whether the task must run apart from other suspects."""
    if lease.attempt < 2:
        return False
    task = lease.task
    # The text is written by reap.lua.
    expired = task.last_error == f"the lease of attempt {task.attempt - 1} expired"
    return (_is_last(lease) or task.attempt >= FIRST_SUSPECT_ATTEMPT) and (
        expired or task.last_error.endswith(BLOCKED_NOTE)
    )
