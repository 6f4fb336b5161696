"""Turns the outcome of a handler into an ack, nack, snooze or release."""

from __future__ import annotations

import asyncio
import dataclasses
import enum
import math
import time
from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta

from ddq.base.batching import Batcher, BatchPolicy, Entry, Pace
from ddq.base.durations import span_text
from ddq.client import Acked, Client, ItemResult, Lease, NewTask, TaskState
from ddq.client.rpc.batch import IN_FLIGHT_MAX_COUNT
from ddq.client.rpc.call import DEFAULT_TIMEOUT_S
from ddq.config import LIMITS
from ddq.errors import (
    DdqError,
    InvalidArgument,
    LeaseLost,
    NotFound,
    OutcomeUnknown,
    SnoozeLimit,
)
from ddq.telemetry.logs import escaping_logger
from ddq.worker.execution import BLOCKED_NOTE, End, Outcome, error_report, error_text, task_label
from ddq.worker.heartbeater import REQUEST_MAX_S, StoreClock
from ddq.worker.job import DeadLetter, Job, KnownFailure, Retry, Snooze, Verdict
from ddq.worker.options import WorkerOptions
from ddq.worker.primitives import BackgroundTasks, Timer
from ddq.worker.results import ResultSender

# The other modules of the worker share this logger, and so its filter.
log = escaping_logger("ddq.worker")

STOP_TIMEOUT_S = 5.0
"""The timeout of requests that may hold up a stopping worker after its grace period."""

_BATCH = LIMITS.batch_max_items
ACKS = BatchPolicy(_BATCH, _BATCH, slots=IN_FLIGHT_MAX_COUNT, split_count=_BATCH)
"""An entry is a list of jobs, and its size is their number; an entry per job would cost more."""
PREFETCH_ACKS = dataclasses.replace(
    ACKS, slots=1, wait_max_s=0.02, linger_s=0.001, linger_max_s=0.005
)
"""With prefetch no handler waits for a request, so fewer and larger ones are cheaper."""
INTERVAL_S = 0.03
"""The interval between the acks of a steady flow."""

_STOPPED_ONCE = (
    "the attempt was stopped before it finished, for example by the worker's shutdown; the task "
    "is not run again, because it has only one attempt"
)

_UNSENDABLE = (TypeError, ValueError, AttributeError, OverflowError)
"""Raised when a value of the wrong type or size is put into a request."""


class StopReason(enum.Enum):
    """Why the worker asked a handler to stop."""

    LOST = "the lease was lost"
    OVERRUN = "it exceeded max_run"
    BLOCKED = "it exceeded max_run while the event loop was blocked"
    OVERTIME = "the worker is stopping, and the grace period is over"


class Completer:
    """Reports the results of attempts to the server.

    A result is sent even if the worker believes that the lease is lost: only the server knows. It
    is retried while the lease lasts, so a shorter outage does not make the task run again.

    Args:
        settled: called with jobs and their verdict, once for each job.
        on_error: called with the cause of each failed attempt.

    Attributes:
        pending_count: jobs that have no slot and whose result is not confirmed yet.
        is_overtime: whether the grace period of a stopping worker is over.
    """

    def __init__(
        self,
        client: Client,
        options: WorkerOptions,
        tasks: BackgroundTasks,
        settled: Callable[[Sequence[Job], Verdict], None],
        on_error: Callable[[Job, BaseException], None],
    ) -> None:
        self._client = client
        self._options = options
        self._tasks = tasks
        self._on_error = on_error
        self._acks = Batcher(self._send_acks, ACKS)
        self._prefetch_acks = Batcher(self._send_acks, PREFETCH_ACKS)
        self._results = ResultSender(client)
        self._loop = asyncio.get_running_loop()
        self._is_aborted = self._is_prefetching = False
        self._held: list[Job] = []
        self._pace, self._timer = Pace(INTERVAL_S), Timer(self._ack_held)
        self.settled = settled
        self.store_clock = StoreClock()
        self.pending_count = 0
        self.is_overtime = False

    def abort(self) -> None:
        """Cancel all requests; the verdict of their jobs is UNKNOWN."""
        self._is_aborted = True
        self._tasks.cancel()

    # Plain acks, which share requests

    def ack(
        self, jobs: Sequence[Job], *, is_prefetching: bool = False, may_wait: bool = False
    ) -> None:
        """Acknowledge jobs in the background. With ``may_wait``, a steady flow forms batches."""
        if not jobs:
            return
        self.pending_count += len(jobs)
        self._held += jobs
        self._is_prefetching = is_prefetching
        # More pending acks would reduce the worker's credit.
        is_full = len(self._held) >= self._options.concurrency
        is_early = may_wait and not is_full and self._pace.must_wait(self._loop.time())
        # The next task of a limited key waits for this ack.
        if is_early and not any(job.lease.key_limit for job in jobs):
            self._timer.fire_by(self._pace.next_s)
        else:
            self._timer.fire()

    def _ack_held(self) -> None:
        """Queue the acks by topic: a shard that hangs delays only its own."""
        jobs, self._held = self._held, []
        self._pace.note(len(jobs), self._loop.time())
        acks = self._prefetch_acks if self._is_prefetching else self._acks
        by_topic: dict[str, list[Job]] = {}
        for job in jobs:
            by_topic.setdefault(job.lease.topic, []).append(job)
        for topic, group in by_topic.items():
            for at in range(0, len(group), _BATCH):
                some, taken = group[at : at + _BATCH], self._loop.create_future()
                acks.add(topic, Entry(some, some[0].lease.id, len(some), math.inf, taken))

    async def _send_acks(self, topic: str, batch: list[Entry[list[Job]]]) -> None:
        jobs = [job for entry in batch for job in entry.item]
        unsettled, task = dict(enumerate(jobs)), asyncio.current_task()
        assert task is not None
        for entry in batch:
            entry.result.set_result(None)

        def on_result(index: int, result: ItemResult[Acked]) -> None:
            # The acks that have to be retried must not hold up later ones.
            self._acks.free_slot(topic, task)
            self._prefetch_acks.free_slot(topic, task)
            job, error = unsettled.pop(index), result.error
            self._confirm((job,), Verdict.ACKED if error is None else failed_verdict(job, error))

        self._tasks.running.add(task)
        try:
            # Yield so that the fetcher requests more tasks before these acks are sent.
            await asyncio.sleep(0)
            if self._is_aborted:
                return
            leases, timeout_s = [job.lease for job in jobs], retry_timeout_s(jobs)
            if await self._client.ack_all(leases, on_result, timeout_s=timeout_s):
                unsettled.clear()
                self._confirm(jobs, Verdict.ACKED)
        except DdqError as error:
            while unsettled:
                _, job = unsettled.popitem()
                self._confirm((job,), failed_verdict(job, error))
        except Exception as error:  # noqa: BLE001 - run() raises it
            self._tasks.on_failure(error)
        finally:
            self._tasks.running.discard(task)
            if unsettled:
                self._confirm([*unsettled.values()], Verdict.UNKNOWN)

    def _confirm(self, jobs: Sequence[Job], verdict: Verdict) -> None:
        self.pending_count -= len(jobs)
        self.settled(jobs, verdict)

    # All other results

    async def release_all(self, leases: Sequence[Lease]) -> None:
        """Release leases that have no job. After a short time this continues in the background."""

        async def release(lease: Lease, until_s: float) -> None:
            try:
                await self._release(lease, until_s)
            finally:
                self.pending_count -= 1
                # No job is settled, but the worker may wait for this count.
                self.settled((), Verdict.RELEASED)

        now_s, expiry_s = self._loop.time(), self.store_clock.local_expiry_s
        self.pending_count += len(leases)
        releases = [release(lease, expiry_s(lease, now_s)) for lease in leases]
        if tasks := [self._tasks.spawn(each, "ddq release") for each in releases]:
            await asyncio.wait(tasks, timeout=STOP_TIMEOUT_S)

    async def postpone(self, lease: Lease, delay: timedelta) -> bool:
        """Snooze a lease that has no job. Return False if the worker certainly still holds it."""
        try:
            await self._client.snooze(lease, delay, timeout_s=STOP_TIMEOUT_S)
        except OutcomeUnknown:
            # Another worker may get the task, so it must not start here.
            await self.release_all([lease])
        except DdqError as error:
            return isinstance(error, LeaseLost | NotFound)
        return True

    def complete_soon(self, job: Job, outcome: Outcome) -> None:
        """Report the result of a job that has no slot, in the background."""

        async def complete() -> None:
            try:
                await self.complete(job, outcome)
            finally:
                self.pending_count -= 1

        self.pending_count += 1
        self._tasks.spawn(complete(), "ddq attempt")

    async def complete(
        self, job: Job, outcome: Outcome | None, reason: StopReason | None = None
    ) -> None:
        """Report a result. A handler that has not finished after a stop request has no outcome."""
        verdict = Verdict.UNKNOWN
        try:
            verdict = await self._send_result(job, outcome, reason)
        except (InvalidArgument, *_UNSENDABLE) as error:
            # The handler's mistake must fail its own task, not the worker.
            log.warning(
                "the handler of %(topic)s/%(task)s gave an invalid retry, snooze or next run; "
                "the attempt fails: %(error)s",
                {"topic": job.topic, "task": job.id, "error": error},
            )
            failure = outcome.error if outcome is not None else None
            if not isinstance(failure, Retry):
                self._on_error(job, error)
            text = f"{error_text(failure)}; " if failure is not None else ""
            verdict = await self._nack(job, f"{text}the handler's request was rejected: {error}")
        finally:
            self.settled((job,), verdict)

    def hand_over(self, job: Job, reason: StopReason) -> str | None:
        """Settle a job whose result an observer will send, and return the error to send.

        None releases the task; see ``Observer.adopt``.
        """
        failure: Exception
        if reason is not StopReason.OVERTIME:
            failure = TimeoutError(overrun_text(job, reason))
        elif job.may_be_released:
            self.settled((job,), Verdict.RELEASED)
            return None
        else:
            failure = DeadLetter(_STOPPED_ONCE)
        self._on_error(job, failure)
        is_dead = job.is_last_attempt and job.failed_run is None
        self.settled((job,), _dead(job) if is_dead else Verdict.NACKED)
        return str(failure)

    async def _send_result(
        self, job: Job, outcome: Outcome | None, reason: StopReason | None
    ) -> Verdict:
        end, error = (outcome.end, outcome.error) if outcome is not None else (None, None)
        if end is End.NOT_STARTED:
            return await self._release(job.lease, job.deadline_s)
        # An application that exits cancels its asyncio tasks. At other times the cancellation may
        # be a leftover of the handler's own TaskGroup.
        if end is End.RETURNED or (end is End.INTERRUPTED and not self.is_overtime):
            return await self._succeed(job)
        if isinstance(error, Snooze):
            return await self._snooze(job, error)
        if isinstance(error, Retry | DeadLetter) or (error is not None and reason is None):
            job.forbids_retry |= not (isinstance(error, DeadLetter) or job.allows_retry(error))
            report = error_report(error, is_final=job.is_last_attempt)
            return await self._fail(job, error, report)
        # The handler was asked to stop, or other code cancelled it.
        if error is not None:
            _log_failure(job, error)
        if reason is StopReason.LOST:
            return Verdict.LOST
        if reason in {StopReason.OVERRUN, StopReason.BLOCKED}:
            text = overrun_text(job, reason)
            self._on_error(job, TimeoutError(text))
            return await self._nack(job, text)
        if reason is StopReason.OVERTIME or end is End.STOPPED or self.is_overtime:
            if not job.may_be_released:
                return await self._fail(job, DeadLetter(_STOPPED_ONCE), _STOPPED_ONCE)
            return await self._release(job.lease, job.deadline_s)
        cancelled = asyncio.CancelledError()
        return await self._fail(job, cancelled, error_report(cancelled))

    async def _release(self, lease: Lease, until_s: float) -> Verdict:
        """Release a lease, and retry while it lasts: its expiry would use an attempt."""
        unknown: DdqError | None = None
        while True:
            sent_s = time.monotonic()
            timeout_s = STOP_TIMEOUT_S if self.is_overtime else _timeout_s(until_s - sent_s)
            try:
                released = await self._client.release(lease, timeout_s=timeout_s)
            except DdqError as error:
                if unknown is None and isinstance(error, LeaseLost | NotFound):
                    log.info(
                        "%(topic)s/%(task)s needs no release, because its lease has ended",
                        {"topic": lease.topic, "task": lease.id},
                    )
                    return Verdict.LOST
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
                # A lease may outlast the longest timeout. An early error would only come again.
                has_timed_out = time.monotonic() - sent_s > REQUEST_MAX_S / 2
                if not (has_timed_out and until_s - sent_s > timeout_s):
                    return failed_verdict(lease, unknown or error)
            else:
                self.store_clock.answered(sent_s, released.receipt.store_time)
                return Verdict.RELEASED

    async def _succeed(self, job: Job) -> Verdict:
        planned, timeout_s = job.next_run, retry_timeout_s([job])
        try:
            if planned is None:
                await self._results.ack(job, timeout_s)
            else:
                await self._client.run_again(
                    job.lease,
                    delay=planned.delay,
                    due=planned.due,
                    payload=planned.payload,
                    headers=planned.headers,
                    timeout_s=timeout_s,
                )
        except InvalidArgument as error:
            # An ack without the next run would silently stop the series.
            return await self._fail(job, error, f"the next run was rejected: {error}")
        except DdqError as error:
            return failed_verdict(job, error)
        return Verdict.ACKED

    async def _snooze(self, job: Job, snooze: Snooze) -> Verdict:
        try:
            await self._client.snooze(
                job.lease, snooze.delay, reason=str(snooze), timeout_s=retry_timeout_s([job])
            )
        except SnoozeLimit as error:
            return await self._fail(job, error, str(snooze) or str(error), snooze.delay)
        except InvalidArgument as error:
            return await self._fail(job, error, f"the snooze was rejected: {error}")
        except DdqError as error:
            return failed_verdict(job, error)
        return Verdict.SNOOZED

    async def _fail(
        self, job: Job, error: BaseException, text: str, delay: timedelta | None = None
    ) -> Verdict:
        if not isinstance(error, KnownFailure):
            _log_failure(job, error)
            self._on_error(job, error)
        delay = error.delay if isinstance(error, Retry) else delay
        return await self._nack(job, text, delay, dead_letter=isinstance(error, DeadLetter))

    async def _nack(
        self, job: Job, text: str, delay: timedelta | None = None, *, dead_letter: bool = False
    ) -> Verdict:
        if job.failed_run is not None and (dead_letter or job.is_last_attempt):
            return await self._go_on_after(job, job.failed_run(text))
        timeout_s = retry_timeout_s([job])
        if job.forbids_retry or (job.max_attempts and job.is_last_attempt):
            delay, dead_letter = None, True
        try:
            result = await self._client.nack(
                job.lease,
                error=text,
                delay=delay,
                dead_letter=dead_letter,
                max_attempts=job.max_attempts,
                timeout_s=timeout_s,
            )
        except DdqError as error:
            # If the handler's delay is invalid, `complete` tries again without it.
            if delay is not None and isinstance(error, InvalidArgument):
                raise
            return failed_verdict(job, error)
        return _dead(job) if result.state is TaskState.DEAD else Verdict.NACKED

    async def _go_on_after(self, job: Job, failed_run: NewTask) -> Verdict:
        """Plan the next run of a series, and keep its final failure as a task of its own."""
        assert job.next_run is not None
        verdict = Verdict.NACKED
        try:
            planned = await self._client.run_again(
                job.lease, due=job.next_run.due, timeout_s=retry_timeout_s([job])
            )
        except DdqError as error:
            if (verdict := failed_verdict(job, error)) is Verdict.LOST:
                return verdict
        else:
            if planned.cancelled:
                return verdict
        try:
            (kept,) = await self._client.enqueue_batch(job.topic, [failed_run])
            kept.unwrap()
        except DdqError as error:
            log.error(  # noqa: TRY400 - the traceback says nothing
                "%(topic)s/%(task)s goes on, but its failed run could not be kept as a dead task: "
                "%(error)s",
                {"topic": job.topic, "task": job.id, "error": error},
            )
        return verdict


def overrun_text(job: Job, reason: StopReason) -> str:
    """Return the last error of an attempt that has exceeded max_run."""
    limit = span_text(job.max_run) if job.max_run else "none"
    note = BLOCKED_NOTE if reason is StopReason.BLOCKED else ""
    return f"the handler ran longer than max_run ({limit}){note}"


def _dead(job: Job) -> Verdict:
    """Log that a failure was the task's last, and return the verdict."""
    log.warning(
        "%(label)s is dead after attempt %(attempt)d, and will not be retried; see `ddq dead`",
        {
            "label": task_label(job.topic, job.id, job.payload),
            "topic": job.topic,
            "task": job.id,
            "attempt": job.attempt,
        },
    )
    return Verdict.DEAD


def _log_failure(job: Job, error: BaseException) -> None:
    is_deliberate = isinstance(error, Retry | DeadLetter)
    log.warning(
        "%(topic)s/%(task)s failed in attempt %(attempt)d: %(error)r",
        {"topic": job.topic, "task": job.id, "attempt": job.attempt, "error": error_text(error)},
        exc_info=error.__cause__ if is_deliberate else error,
    )


def retry_timeout_s(jobs: Iterable[Job]) -> float:
    """Return how long to retry a request that reports these jobs: while any of the leases lasts."""
    return _timeout_s(max([job.deadline_s for job in jobs]) - time.monotonic())


def _timeout_s(left_s: float) -> float:
    return min(max(left_s, DEFAULT_TIMEOUT_S), REQUEST_MAX_S)


def failed_verdict(job: Job | Lease, error: DdqError) -> Verdict:
    """Log that a result could not be reported, and return the verdict."""
    log.warning(
        "could not report the result of %(topic)s/%(task)s; it may run again: %(error)s",
        {"topic": job.topic, "task": job.id, "error": error},
    )
    return verdict_of(error)


def verdict_of(error: DdqError) -> Verdict:
    """Return the verdict of a delivery whose last request failed."""
    return Verdict.UNKNOWN if isinstance(error, OutcomeUnknown) else Verdict.LOST
