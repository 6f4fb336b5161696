"""Gives jobs their slots, starts their handlers, and asks handlers to stop.

A handler that returns normally costs no asyncio task and no timer in the worker's loop. Only an
attempt that has to be stopped, released or reported by something other than a plain ack gets one.
It also passes its slot straight to the next prefetched job, so that a batch of short handlers runs
without a round trip to the worker's loop for each.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from ddq.client import Client
from ddq.worker.bridge import Mailbox, Outbox, Reports
from ddq.worker.completer import STOP_TIMEOUT_S, Completer, StopReason
from ddq.worker.execution import NOT_STARTED, RETURNED, Execution
from ddq.worker.handlers import Ended, Handlers
from ddq.worker.heartbeater import Heartbeater
from ddq.worker.job import Job, Verdict
from ddq.worker.observer import Observer
from ddq.worker.options import WorkerOptions
from ddq.worker.prefetch import Prefetch
from ddq.worker.primitives import BackgroundTasks, Timer, Wakeup, wait_for_any

log = logging.getLogger("ddq.worker")

CLEAN_UP_S = 5.0
"""Time for a handler to finish after a stop request; at most a third of the lease."""
HUNG_S = 10.0
"""A handler that still runs this long after a stop request is hung, and loses its slot."""
ABANDONED_MAX_COUNT = 100
"""Limits the threads and memory that hung handlers leak: any more keep their slots."""
CANCEL_S = 0.25
"""An event loop that has not delivered a cancellation within this time is blocked."""


class Executor:
    """Runs up to ``concurrency`` handlers; further jobs wait in the order of their arrival.

    Args:
        outbox: leads to the application's loop.
        on_failure: called with an unexpected exception.

    Attributes:
        changed, changed_s: set when a slot becomes free or a job is settled.
        last_ended_s: when a handler was last reported to have finished.
        unstarted_count: the jobs that were released because their handlers never began.
        observers: are told when handlers start, end or hang.
        hung: the handlers that ignore a stop request. They keep their leases.
        is_stop_wanted: set by the thread that stops the worker, before this loop hears of it.
    """

    def __init__(
        self,
        client: Client,
        handlers: Handlers,
        options: WorkerOptions,
        outbox: Outbox,
        reports: Reports,
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._handlers = handlers
        self._options = options
        self._outbox = outbox
        self._leased: dict[Execution, None] = {}
        # Those of _leased that have no slot. The handlers' threads pop from it too, so each use has
        # to be a single call.
        self._waiting: OrderedDict[Execution, bool] = OrderedDict()
        self.hung: dict[Execution, StopReason] = {}
        self._abandoned: set[Execution] = set()
        self._overtime = asyncio.Event()
        self._max_run_timer = Timer(self._stop_overruns)
        self._tasks = BackgroundTasks(on_failure)
        self.spawn = self._tasks.spawn
        self.changed = Wakeup()
        self.changed_s = self.last_ended_s = -math.inf
        self.unstarted_count = 0
        self.is_stop_wanted = False
        self.observers: Sequence[Observer] = ()
        self.prefetch = Prefetch(options, self.changed.set)

        def settled(jobs: Sequence[Job], verdict: Verdict) -> None:
            outbox.post(reports.settled, jobs, verdict)
            self._notify()

        def failed(job: Job, error: BaseException) -> None:
            outbox.post(reports.failed, job, error)

        self.completer = Completer(client, options, self._tasks, settled, failed)
        self._heartbeater = Heartbeater(
            client, options, lambda: self._leased, self._on_lost, self._on_overdue, on_failure
        )
        handlers.report_to(Mailbox(self._loop), self._on_ended, self._pass_slot)

    @property
    def held_count(self) -> int:
        """The number of jobs that have a slot or wait for one."""
        return len(self._leased) - len(self._abandoned)

    @property
    def waiting_count(self) -> int:
        """The number of jobs that wait for a slot."""
        return len(self._waiting)

    @property
    def is_busy(self) -> bool:
        """Whether any job has a slot, waits for one, or is being reported, and is not hung."""
        return len(self._leased) + self.completer.pending_count > len(self.hung)

    @property
    def _free_count(self) -> int:
        # A slot that was passed on counts twice until the end of its first handler is reported.
        return max(0, self._options.concurrency - self.held_count + len(self._waiting))

    def running(self) -> list[Execution]:
        """Return the executions that have a slot or are hung, oldest first."""
        return [each for each in self._leased if each not in self._waiting]

    def held(self) -> list[Execution]:
        """Return the executions that have a slot or wait for one. Safe in any thread."""
        return [each for each in [*self._leased] if each not in self._abandoned]

    def _notify(self) -> None:
        self.changed_s = self._loop.time()
        self.changed.set()

    # Starting

    def submit(self, jobs: Sequence[Job]) -> None:
        """Start or queue jobs whose leases expire together."""
        now_s, first = self._loop.time(), jobs[0]
        lease_s = self._options.lease_s(first.lease.remaining)
        # After a third, so that a failed heartbeat can be retried in time. A job that has a slot
        # and has not begun by then is behind a blocked loop, and is released instead.
        beat_s = max(now_s, min(now_s + lease_s / 3, first.deadline_s))
        executions = [Execution(job, beat_s, lease_s) for job in jobs]
        if self._overtime.is_set():
            for execution in executions:
                self._release_without_slot(execution)
            return
        granted = first.lease.remaining
        leased_s = first.deadline_s + self._options.margin_s(granted) - granted.total_seconds()
        _set_task_deadlines(executions, leased_s)
        self.prefetch.delivered(executions)
        for limit in {job.max_run for job in jobs}:
            if limit:
                self._max_run_timer.fire_by(now_s + limit.total_seconds())
        free, check_s = self._free_count, beat_s
        self._leased |= dict.fromkeys(executions)
        if waiting := executions[free:]:
            self.prefetch.limit_waits(waiting, leased_s, now_s)
            check_s = min(check_s, *[execution.start_by_s for execution in waiting])
            self._waiting |= dict.fromkeys(waiting, True)
        self._heartbeater.timer.fire_by(check_s)
        self._start(executions[:free])

    def _start(self, executions: Sequence[Execution]) -> None:
        if self._waiting:
            self._handlers.batch_reports()
        if executions:
            for observer in self.observers:
                observer.starting(executions)
            self._handlers.start(executions, self._outbox)

    def _fill_slots(self) -> None:
        """Give the slots that have become free to prefetched jobs."""
        if free := self._free_count:
            self.prefetch.slot_freed()
        now_s, ready = self._loop.time(), list[Execution]()
        while len(ready) < free and (execution := self._pop_waiting()):
            if now_s < execution.start_by_s:
                ready.append(execution)
            else:
                self._release_without_slot(execution)
        self._start(ready)
        if ready:
            self._outbox.flush()
        self._notify()

    def _pass_slot(self, returned: Execution) -> Execution | None:
        """Return the job that gets the slot of a handler that has returned. Safe in any thread."""
        # A handler that was asked to stop may have lost its slot.
        if self.is_stop_wanted or returned.task is not None:
            return None
        for observer in self.observers:
            if not observer.allows_passing:
                return None
        if successor := self._pop_waiting():
            if self._loop.time() >= successor.start_by_s:
                successor.withdraw()  # it ends as NOT_STARTED
            for observer in self.observers:
                observer.passed(returned, successor)
        return successor

    def _pop_waiting(self) -> Execution | None:
        try:
            return self._waiting.popitem(last=False)[0]
        except KeyError:
            return None

    # Finishing

    def _on_ended(self, ends: Sequence[Ended]) -> None:
        self.last_ended_s = self._loop.time()
        succeeded: list[Execution] = []
        with_result: set[Execution] = set()
        for execution, outcome in ends:
            if execution.ended is not None:
                # A handler that was handed over has no outcome.
                execution.outcome = None if execution.ended.is_set() else outcome
                execution.ended.set()
                self.hung.pop(execution, None)
            elif execution in self._leased:
                del self._leased[execution]
                execution.keeps_lease = False
                job = execution.job
                if outcome is RETURNED and job.next_run is None:
                    succeeded.append(execution)
                    if job.result is not None or job.result_dropped is True:
                        with_result.add(execution)
                        self.completer.complete_soon(job, outcome)
                else:
                    self.unstarted_count += outcome is NOT_STARTED
                    self.completer.complete_soon(job, outcome)
        self.prefetch.succeeded(succeeded)
        for observer in self.observers:
            observer.ended(ends)
        # First, so that the credit for the next tasks is sent ahead of the acks.
        self._fill_slots()
        self.completer.ack(
            [each.job for each in succeeded if each not in with_result],
            is_prefetching=self.prefetch.size > 0,
            may_wait=self.prefetch.may_hold_acks,
        )

    def release_prefetched(self) -> None:
        """Release the jobs that wait for a slot."""
        while execution := self._pop_waiting():
            self._release_without_slot(execution)

    def _release(self, execution: Execution) -> None:
        """Release a job that was withdrawn; its attempt does not count."""
        if self._waiting.pop(execution, False):
            self._release_without_slot(execution)
            return
        # Not left to the task: the heartbeater could release the job again before that runs.
        execution.keeps_lease = False
        self.unstarted_count += 1
        self._take_over(execution, self.completer.complete(execution.job, NOT_STARTED))

    def _release_without_slot(self, execution: Execution) -> None:
        execution.keeps_lease = False
        self.unstarted_count += 1
        self._leased.pop(execution, None)
        self.completer.complete_soon(execution.job, NOT_STARTED)

    def _on_overdue(self, execution: Execution) -> None:
        is_prefetched = execution in self._waiting
        if is_prefetched:
            self.prefetch.waited_too_long(execution.job.topic)
        log.log(
            logging.DEBUG if is_prefetched else logging.WARNING,
            "%(topic)s/%(task)s could not start in time on this worker, and is released back "
            "to the queue",
            {"topic": execution.job.topic, "task": execution.job.id},
        )
        self._release(execution)
        self.changed.set()

    def _on_lost(self, execution: Execution) -> None:
        execution.keeps_lease = False
        execution.job.is_given_up = True
        if execution.withdraw():
            self._release(execution)
        elif execution.task is None and execution in self._leased:
            self._take_over(execution, self._stop(execution, StopReason.LOST))

    def _take_over(self, execution: Execution, work: Coroutine[Any, Any, None]) -> None:
        """Leave the rest of an attempt to an asyncio task, which keeps the slot while it runs."""

        def free_slot(_: object) -> None:
            execution.keeps_lease = False
            del self._leased[execution]
            self._abandoned.discard(execution)
            self._fill_slots()

        execution.ended = asyncio.Event()
        execution.task = self._tasks.spawn(work, "ddq attempt")
        execution.task.add_done_callback(free_slot)

    # Stopping handlers

    def end_grace(self) -> None:
        """Stop all handlers now, and release their tasks as they end."""
        self.completer.is_overtime = True
        self._overtime.set()
        self.release_prefetched()
        for execution in [each for each in self._leased if each.task is None]:
            if execution.withdraw():
                self._on_overdue(execution)
            else:
                self._take_over(execution, self._stop(execution, StopReason.OVERTIME))

    async def finish(self) -> None:
        """Stop all handlers, then wait a limited time for their results to be reported."""
        self.end_grace()
        timeout_s = max(map(_clean_up_s, self._leased), default=0.0) + STOP_TIMEOUT_S
        if not await self.changed.until(lambda: not self.is_busy, timeout_s):
            self.completer.abort()
            await self.changed.until(lambda: not self.is_busy)
        self._max_run_timer.cancel()
        self.prefetch.close()
        for execution in [*self.hung]:
            self._hand_over(execution)

    async def close(self) -> None:
        """After ``finish``, keep the leases of hung handlers until their results are reported."""
        await self.changed.until(lambda: not self._leased)
        await self._heartbeater.close()

    def _stop_overruns(self) -> None:
        now_s = self._loop.time()
        for execution in self._leased:
            limit = execution.job.max_run
            if limit is None or execution.task is not None:
                continue
            ends_s = (execution.begun_s or now_s) + limit.total_seconds()
            if ends_s <= now_s:
                self._take_over(execution, self._stop(execution, StopReason.OVERRUN))
            else:
                self._max_run_timer.fire_by(ends_s)

    async def _stop(self, execution: Execution, reason: StopReason) -> None:
        """Stop a handler, and report the result once it has ended, so that no retry overlaps it."""
        job, ended = execution.job, execution.ended
        assert ended is not None
        try:
            cause = None if ended.is_set() else await self._request_stop(execution, reason, ended)
            if cause is not None and not ended.is_set():
                await self._outlast(execution, cause, ended)
        except BaseException:
            job.is_given_up = True
            self.completer.settled((job,), Verdict.UNKNOWN)
            raise
        execution.keeps_lease = False
        job.is_given_up = True
        is_handed_over = ended.is_set() and execution.outcome is None
        if not is_handed_over:
            await self.completer.complete(job, execution.outcome, cause)

    async def _outlast(self, execution: Execution, cause: StopReason, ended: asyncio.Event) -> None:
        """Wait until a hung handler has ended, or is handed over."""
        self.hung[execution] = cause
        try:
            if not self._overtime.is_set():
                self._abandon(execution)
            self._notify()
            while not await wait_for_any(ended, timeout_s=1.0):
                # A closed event loop never reports the end of its tasks.
                if (run := execution.run) is not None and run.get_loop().is_closed():
                    return
        finally:
            self.hung.pop(execution, None)

    def _abandon(self, execution: Execution) -> None:
        """Free the slot of a hung handler, unless an observer replaces the whole process."""
        for observer in self.observers:
            observer.hung(execution)
        if self._adopter is None and len(self._abandoned) < ABANDONED_MAX_COUNT:
            log.warning(
                "the handler of %(topic)s/%(task)s hangs and cannot be killed; its task stays "
                "leased, but no longer counts against the worker's concurrency",
                {"topic": execution.job.topic, "task": execution.job.id},
            )
            self._abandoned.add(execution)
            self._handlers.replace_thread()
            self._fill_slots()

    @property
    def _adopter(self) -> Observer | None:
        return next((each for each in self.observers if each.can_adopt), None)

    def _hand_over(self, execution: Execution) -> None:
        """Leave a hung handler's lease to an observer that ends the process, if there is one."""
        job, ended = execution.job, execution.ended
        assert ended is not None
        if not execution.keeps_lease:
            self.completer.settled((job,), Verdict.LOST)
        elif (adopter := self._adopter) is not None:
            adopter.adopt(execution, self.completer.hand_over(job, self.hung[execution]))
        else:
            log.warning(
                "the worker stops while the handler of %(topic)s/%(task)s still runs; the task "
                "stays leased until the handler ends, or the process exits and the lease expires",
                {"topic": job.topic, "task": job.id},
            )
            return
        job.is_given_up = True
        del self.hung[execution]
        ended.set()

    async def _request_stop(
        self, execution: Execution, reason: StopReason, ended: asyncio.Event
    ) -> StopReason:
        """Ask the handler to stop, give it a little time, and return the reason to report."""
        job = execution.job
        fields = {"topic": job.topic, "task": job.id}
        log.log(
            logging.INFO if reason is StopReason.OVERTIME else logging.WARNING,
            "the handler of %(topic)s/%(task)s is asked to stop: %(reason)s",
            fields | {"reason": reason.value},
        )
        job.lose()
        self._handlers.cancel(execution)
        if reason is StopReason.LOST:
            # The handler may finish anyway, and the server may still accept its ack.
            limit = job.max_run
            timeout_s = limit.total_seconds() if limit else None
            await wait_for_any(ended, self._overtime, timeout_s=timeout_s)
        elif reason is StopReason.OVERRUN and execution.run is not None:
            was_delivered = await wait_for_any(ended, timeout_s=CANCEL_S) or job.saw_stop
            reason = reason if was_delivered else StopReason.BLOCKED
        if not await wait_for_any(ended, timeout_s=_clean_up_s(execution)):
            log.warning(
                "the handler of %(topic)s/%(task)s still runs after it was asked to stop", fields
            )
            await wait_for_any(ended, self._overtime, timeout_s=HUNG_S - _clean_up_s(execution))
        return reason


def _set_task_deadlines(executions: Sequence[Execution], leased_s: float) -> None:
    """Convert the deadlines of tasks that were leased at the local time ``leased_s``."""
    for execution in executions:
        lease = execution.job.lease
        if (deadline := lease.deadline) and (store_time := lease.receipt.store_time):
            execution.task_deadline_s = leased_s + (deadline - store_time).total_seconds()


def _clean_up_s(execution: Execution) -> float:
    return min(CLEAN_UP_S, execution.lease_s / 3)
