"""The worker's main loop: gives credit on a stream of leases, and passes them to the executor."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Iterator, Sequence
from datetime import timedelta
from itertools import chain, groupby
from operator import attrgetter

from ddq.base.spawning import start_soon
from ddq.client import Client, Lease, LeaseStream
from ddq.client.rpc.status import is_route_lost
from ddq.client.stream.lease_stream import NON_RETRYABLE
from ddq.config import LIMITS, MS_PER_SECOND
from ddq.errors import DdqError, TopicNotFound
from ddq.worker.bridge import BLOCKED_MAX_S, LoopMonitor, Mailbox, Outbox, Reports
from ddq.worker.completer import STOP_TIMEOUT_S
from ddq.worker.execution import NOT_STARTED
from ddq.worker.executor import Executor
from ddq.worker.handlers import Handlers
from ddq.worker.job import Job
from ddq.worker.options import WorkerOptions
from ddq.worker.poison import Isolator
from ddq.worker.primitives import BackgroundTasks
from ddq.worker.reporter import Reporter

log = logging.getLogger("ddq.worker")

RESPONSE_VALID_S = 0.01
"""A message from the application's loop proves for this long that the loop is not blocked."""
PACE_MAX_S = 1.5
"""Longer than the interval between two deliveries at the lowest rate limit of one shard."""

_terms = attrgetter("topic", "receipt", "remaining", "max_run")
"""The fields that all leases from one script run share."""


class Fetcher:
    """Leases tasks for the free slots, plus ``prefetch`` more.

    Args:
        client: belongs to the worker's event loop.
        mailbox: leads to the application's loop.
        monitor: watches that loop; None if no handler needs it.

    Attributes:
        stopping: whether the fetcher takes no more tasks.
    """

    def __init__(
        self,
        client: Client,
        handlers: Handlers,
        options: WorkerOptions,
        reports: Reports,
        mailbox: Mailbox,
        monitor: LoopMonitor | None,
    ) -> None:
        self._client = client
        self._options = options
        self._max_run_of = handlers.max_run_of
        self._reports = reports
        self._monitor = monitor
        self._loop = asyncio.get_running_loop()
        self._app_loop = mailbox.loop
        self._outbox = Outbox(mailbox, self.fail)
        self.executor = Executor(client, handlers, options, self._outbox, reports, self.fail)
        self._completer, self._changed = self.executor.completer, self.executor.changed
        self._prefetch = self.executor.prefetch
        self._isolator = Isolator(
            self.executor,
            self.deliver,
            self.release,
            lambda: self.stopping,
            self._app_loop,
            options.topics,
        )
        self._grace: asyncio.TimerHandle | None = None
        self._failure: BaseException | None = None
        self._taken_count = 0
        self._active_s = self._loop.time()
        self._idle_s = options.idle_s
        self._unreadable: set[str] = set()
        self.stopping = self._is_idle = False

    async def run(self) -> None:
        """Work until stopped. Raises a non-retryable error, or the first one passed to ``fail``."""
        log.info("starting the worker")
        executor, background = self.executor, BackgroundTasks(self.fail)
        if self._monitor is not None:
            watch = self._monitor.watch(lambda: executor.held_count > 0, self._changed.set)
            background.spawn(watch, "ddq watch")
        reporter = Reporter(self._client, self._options, executor.running, lambda: self.stopping)
        self._isolator.open()
        try:
            while not self.stopping:
                await (self._fetch() if self._jobs_left > 0 else self._finish_last_jobs())
        except NON_RETRYABLE as error:
            self._failure = self._failure or error
            self.stop()
        except BaseException:
            self.stop_now()
            raise
        finally:
            await self._isolator.join()
            await self._changed.until(lambda: not executor.is_busy or self._completer.is_overtime)
            if self._grace is not None:
                self._grace.cancel()
            await asyncio.gather(executor.finish(), reporter.close())
            self._isolator.close()
            background.cancel()
            self._outbox.flush()
        if self._failure is not None:
            raise self._failure

    def stop(self) -> None:
        """Take no more tasks, and let running handlers finish within the grace period."""
        if self._grace is None:
            # Counted from now: closing the stream takes up to 10 s if the server hangs.
            self._grace = self._loop.call_later(self._options.grace_s, self.stop_now)
        self.retire()

    def retire(self) -> None:
        """Take no more tasks, and let running handlers finish, however long they take."""
        self.stopping = True
        self.executor.release_prefetched()
        self._changed.set()

    def stop_now(self) -> None:
        """Stop without a grace period."""
        self.stop()
        self.executor.end_grace()

    def fail(self, error: BaseException) -> None:
        """Stop without a grace period, and make ``run`` raise the error."""
        self._failure = self._failure or error
        self.stop_now()

    @property
    def has_all_jobs(self) -> bool:
        """Whether ``max_jobs`` tasks have got a slot. Safe to read from any thread."""
        return self._jobs_left <= 0 and not self.executor.waiting_count

    @property
    def _jobs_left(self) -> float:
        if self._options.max_jobs is None:
            return math.inf
        return self._options.max_jobs - self._taken_count + self.executor.unstarted_count

    async def _finish_last_jobs(self) -> None:
        """Stop after the last of ``max_jobs``, unless one is released unstarted and is replaced."""
        await self._changed.until(
            lambda: self.stopping or self._jobs_left > 0 or not self.executor.held_count
        )
        # No grace period applies to max_jobs: the results may take their time.
        self.stopping |= self._jobs_left <= 0

    async def _fetch(self) -> None:
        """Open one stream of leases, and consume it until it has to be closed."""
        if self._is_blocked:
            await self._changed.until(lambda: self.stopping or not self._is_blocked)
            return
        # All topics first, or a round in another thread could miss the new stream.
        self._isolator.fetching = self._options.topics
        topics = self._isolator.fetching = self._isolator.open_topics
        if not topics:
            await self._isolator.park()
            return
        self._is_idle = False
        stream = self._client.stream_retrieve(
            topics,
            lease=self._options.lease,
            poll=timedelta(seconds=min(self._options.poll_s, self._idle_s or math.inf)),
            on_change=self._changed.set,
        )
        leases: list[Lease] = []
        try:
            leases += await self._consume(stream)
        finally:
            leases += await stream.close()
            if leases and not self.stopping and self._is_age_unknown(leases):
                await self._check_store_clock(leases[0])
            if self.stopping:
                self.release(leases)
            elif self._isolator.intercepts(leases):
                await self._isolator.isolate(leases)
            else:
                self.deliver(leases)
            self._isolator.fetching = ()
        if stream.failures or self._isolator.awaits_suspects or topics != self._options.topics:
            # An outage is not idleness: no reply has said that nothing is due. Nor is a snooze that
            # the worker itself has asked for, or a paused topic.
            self._active_s = self._loop.time()
        elif self._is_idle and not leases:
            if await self._may_have_ready_tasks():
                self._idle_s = max(self._idle_s or 0.0, PACE_MAX_S)
            else:
                self.stop()

    async def _consume(self, stream: LeaseStream) -> list[Lease]:
        """Deliver leases and give credit. Return the undelivered ones if the stream must close."""
        ping: asyncio.Task[None] | None = None
        try:
            while not self.stopping:
                self._changed.clear()
                if leases := stream.take():
                    if self._isolator.intercepts(leases) or self._is_age_unknown(leases):
                        return leases
                    self.deliver(leases)
                has_other_topics = self._isolator.open_topics != self._isolator.fetching
                if self._jobs_left <= 0 or self._is_blocked or has_other_topics:
                    break
                self._withdraw_excess_credit(stream)
                credit = self._missing_credit(stream.credit)
                # Tasks leased for a blocked loop would only be kept from other workers.
                if ping is not None and ping.done():
                    ping.result()
                    ping = None
                    self._add_credit(stream, credit)
                elif ping is None and credit:
                    if self._monitor is None or self._app_loop_just_responded():
                        self._add_credit(stream, credit)
                    else:
                        ping = start_soon(self._monitor.ping())
                        ping.add_done_callback(lambda _: self._changed.set())
                if self._idle_s is None:
                    await self._changed.wait()
                elif await self._becomes_idle(stream, self._idle_s):
                    self._is_idle = True
                    break
        finally:
            if ping is not None:
                ping.cancel()
        return []

    # Credit

    def _withdraw_excess_credit(self, stream: LeaseStream) -> None:
        """Take back the credit for a prefetch that is no longer wanted."""
        if stream.is_prefetch_refused:
            self._prefetch.refused()
        free = self._options.concurrency - self.executor.held_count
        if stream.credit > max(0, free) and not self._prefetch.is_on:
            stream.withdraw_credit()

    def _missing_credit(self, open_credit: int) -> int:
        """Return how many more tasks to ask for now."""
        options, held_count, prefetch = self._options, self.executor.held_count, self._prefetch.size
        if reserved := self._isolator.reserved_count:
            held_count, prefetch = held_count + reserved, 0
        capacity = options.concurrency + prefetch
        # At most as many again may wait for their results to be confirmed.
        free = min(capacity, 2 * capacity - self._completer.pending_count) - held_count
        free = int(min(free, self._jobs_left - reserved, self._isolator.credit_limit))
        missing = max(0, free - open_credit)
        # A request costs the same for one task as for many, so prefetch is refilled in halves.
        can_wait = held_count + open_credit >= options.concurrency
        return 0 if can_wait and 2 * missing < prefetch else missing

    def _add_credit(self, stream: LeaseStream, tasks: int) -> None:
        if tasks:
            if not stream.credit:
                # Time without credit is not idle time.
                self._active_s = self._loop.time()
            free = self._options.concurrency - self.executor.held_count
            stream.add_credit(tasks, prefetch=stream.credit + tasks > free)
            self._prefetch.asked()

    @property
    def _is_blocked(self) -> bool:
        return self._monitor is not None and self._monitor.is_blocked

    def _app_loop_just_responded(self) -> bool:
        """Return whether the last handler has just finished; a ping would then only add delay."""
        since_s = self._loop.time() - self.executor.last_ended_s
        return since_s < RESPONSE_VALID_S and not self.executor.held_count

    # Leases

    def deliver(self, leases: Sequence[Lease]) -> None:
        """Pass leases to the executor."""
        for jobs in self._make_jobs(leases):
            self.executor.submit(jobs)
            self._isolator.credit_limit = math.inf
        # Ahead of the next ping, which has to show whether these handlers block the loop.
        self._outbox.flush()

    def release(self, leases: Sequence[Lease]) -> None:
        """Release leases that arrived after the stop; they count as deliveries."""
        for job in chain.from_iterable(self._make_jobs(leases)):
            self._completer.complete_soon(job, NOT_STARTED)

    def _is_age_unknown(self, leases: Sequence[Lease]) -> bool:
        return self._completer.store_clock.doubts(leases, self._loop.time())

    async def _check_store_clock(self, lease: Lease) -> None:
        """Learn the store's time from a heartbeat, which needs no further scope of the token."""
        clock, sent_s = self._completer.store_clock, self._loop.time()
        try:
            extended = await self._client.extend(
                lease, self._options.lease, timeout_s=STOP_TIMEOUT_S
            )
        except DdqError:
            # If the wall clock is wrong, the leases are released, and that reply corrects it.
            clock.trust_wall_clock(self._loop.time())
        else:
            if (store_time := extended.receipt.store_time) is not None:
                clock.correct_wall_clock(sent_s, store_time, self._loop.time())
                clock.trust_wall_clock(self._loop.time())

    def _make_jobs(self, leases: Sequence[Lease]) -> Iterator[list[Job]]:
        """Count leases as delivered, and yield their jobs in groups that expire together."""
        for _, group in groupby(leases, _terms):
            together = [*group]
            expiry_s = self._completer.store_clock.local_expiry_s(together[0], self._loop.time())
            granted = together[0].remaining
            deadline_s = expiry_s - self._options.margin_s(granted)
            if self._monitor is not None and self._options.lease is None:
                # A reply that was recovered late has only the rest of its lease.
                lease_s = max(granted.total_seconds(), LIMITS.lease_min_ms / MS_PER_SECOND)
                self._monitor.limit_s = min(lease_s / 3, BLOCKED_MAX_S)
            jobs = [Job(lease, deadline_s, self._app_loop) for lease in together]
            self._set_max_run(jobs)
            self._taken_count += len(jobs)
            self._outbox.post(self._reports.delivered, jobs)
            yield jobs

    def _set_max_run(self, jobs: Sequence[Job]) -> None:
        """Set the time limits of jobs from one script run."""
        of_topic, of_worker = jobs[0].lease.max_run, self._options.max_run
        if of_topic or of_worker or self._max_run_of:
            for job in jobs:
                own = (self._max_run_of(job) if self._max_run_of else None) or of_worker
                job.max_run = min(own, of_topic) if own and of_topic else own or of_topic

    # Idleness

    async def _becomes_idle(self, stream: LeaseStream, idle_s: float) -> bool:
        """Wait for a change; return True if nothing was due for ``idle_s`` instead."""
        # A running task may still be retried, and without credit no task can arrive.
        if self.executor.is_busy or not stream.credit:
            await self._changed.wait()
            return False
        if stream.failures:
            self._active_s = self._loop.time()
        try:
            async with asyncio.timeout_at(max(self._active_s, self.executor.changed_s) + idle_s):
                await self._changed.wait()
        except TimeoutError:
            return not stream.failures
        return False

    async def _may_have_ready_tasks(self) -> bool:
        """Check for tasks that a topic's limits hold back; the stream is silent about them."""
        is_unknown = False
        for name in self._options.topics:
            if name in self._unreadable or self.stopping:
                continue
            try:
                stats = await self._client.stats(name, timeout_s=STOP_TIMEOUT_S)
                if stats.counts.ready:
                    topic = await self._client.get_topic(name, timeout_s=STOP_TIMEOUT_S)
                    if not (topic.paused or topic.deleting):
                        return True
            except TopicNotFound:
                continue
            except DdqError as error:
                log.warning(
                    "the idle worker cannot check whether %(topic)s still has ready tasks that "
                    "its rate or concurrency limit delays: %(error)s",
                    {"topic": name, "error": error},
                )
                is_unknown = True
                if isinstance(error, NON_RETRYABLE) and not is_route_lost(error):
                    self._unreadable.add(name)
        return is_unknown
