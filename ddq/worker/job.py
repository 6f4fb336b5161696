"""The job that a handler receives, and the exceptions that it may raise."""

from __future__ import annotations

import asyncio
import contextlib
import enum
import math
import threading
import time
from collections.abc import Callable, Mapping
from contextvars import Context, ContextVar
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal

from ddq.client import Lease, NewTask
from ddq.client.codec.tasks import sendable_result


class Retry(Exception):  # noqa: N818 - a request, not an error
    """Raise this in a handler to fail the attempt and choose when the task is retried.

    Args:
        reason: stored as the task's last error.
        delay: the time until the next attempt. None uses the backoff of the retry policy. A
            negative delay counts as zero.
    """

    def __init__(self, reason: str = "", *, delay: timedelta | None = None) -> None:
        super().__init__(reason)
        self.delay = delay


class DeadLetter(Exception):  # noqa: N818 - a request, not an error
    """Raise this in a handler to make the task a dead letter, even if it has attempts left.

    Args:
        reason: stored as the task's last error, followed by the exception after ``from``.
    """


class KnownFailure(DeadLetter):
    """Ends a task with a failure that the log and the error hook have had already."""


class Snooze(Exception):  # noqa: N818 - a request, not an error
    """Raise this in a handler to run the task again later without using an attempt.

    After 10,000 snoozes, each further one counts as a failed attempt with the same delay.

    Args:
        delay: the time until the task is due again, at most 10 years. A delay below 1 ms, or a
            negative delay, counts as 1 ms.
        reason: stored as the task's snooze reason, or as its last error if the attempt counts.
    """

    def __init__(self, delay: timedelta, reason: str = "") -> None:
        if not isinstance(delay, timedelta):
            raise TypeError(f"delay is {delay!r}; give a timedelta")
        super().__init__(reason)
        self.delay = delay


class AttemptStopped(Exception):  # noqa: N818 - a notice, not an error
    """Raised at a middleware's ``yield`` if the function returned, but its task will not be acked.

    The function has seen a stop request, has outlasted the time to obey it, or has lost its lease.
    The middleware should roll back. The worker does not count this exception as a failure.
    """


@dataclass(frozen=True, slots=True)
class NextRun:
    """The schedule and content of a task's next run, as planned by ``Job.run_again``.

    Raises:
        TypeError: a value has the wrong type.
        ValueError: both ``delay`` and ``due`` are given, or ``due`` has no time zone.
    """

    delay: timedelta | None = None
    due: datetime | None = None
    payload: bytes | None = None
    headers: Mapping[str, str] | None = None

    def __post_init__(self) -> None:
        if not isinstance(self.delay, timedelta | None):
            raise TypeError(f"delay is {self.delay!r}; give a timedelta")
        if not isinstance(self.due, datetime | None):
            raise TypeError(f"due is {self.due!r}; give a datetime")
        if not isinstance(self.payload, bytes | None):
            raise TypeError(f"payload is {type(self.payload).__name__}; give bytes")
        if any(not isinstance(text, str) for pair in (self.headers or {}).items() for text in pair):
            raise TypeError("the keys and values of headers must be strings")
        if self.delay is not None and self.due is not None:
            raise ValueError("give a delay or a due time, not both")
        if self.due is not None and self.due.utcoffset() is None:
            raise ValueError("due has no time zone; give one, for example datetime.UTC")


class Verdict(enum.Enum):
    """The result of one delivery, as far as the worker knows it."""

    ACKED = "acked"
    """The task succeeded."""
    NACKED = "nacked"
    """The attempt failed. The task is retried, unless it was cancelled meanwhile."""
    SNOOZED = "snoozed"
    """The task is due again later, and the attempt does not count."""
    DEAD = "dead"
    """The task is a dead letter: it has no attempts left, or the handler raised DeadLetter."""
    LOST = "lost"
    """The lease expired or was revoked before the result was reported."""
    UNKNOWN = "unknown"
    """The server did not confirm the result, so the task may run again."""
    RELEASED = "released"
    """The task was returned to the queue, and the attempt does not count."""


_LOCK = threading.Lock()
"""Guards the lazily created events of all jobs."""

current_job: ContextVar[Job | None] = ContextVar("ddq job", default=None)
"""The job whose handler runs in this context."""


class _StopEvent(asyncio.Event):
    """An event that tells its job when a caller has found it set."""

    def __init__(self, job: Job) -> None:
        super().__init__()
        self._job = job

    def is_set(self) -> bool:
        found = super().is_set()
        if found:
            self._job.saw_stop = True
        return found

    async def wait(self) -> Literal[True]:
        await super().wait()
        self._job.saw_stop = True
        return True


class Job:
    """One attempt at a task: the argument of a handler.

    Attributes:
        lease: the task, and the token that lets this worker complete it.
        deadline_s: the ``time.monotonic()`` at which the lease counts as lost; each heartbeat moves
            it.
        max_run: the time limit of this attempt, from its function, its worker or its topic.
        occurrence: the time of the schedule that this run stands for, in UTC. It is the same in
            every attempt, and None for a task without a schedule.
        next_run: the next run that the handler has planned with ``run_again``, if any.
        result: the bytes from ``set_result``; None if there are none, or they were dropped. The
            worker ignores a value of another type that the program assigns.
        result_dropped: whether the result was too large or not bytes, or ``drop_result`` was
            called.
        saw_stop: whether the handler has seen a stop request. If so, returning does not
            acknowledge the task.
    """

    # Class-level defaults: most jobs never change these.
    occurrence: datetime | None = None
    next_run: NextRun | None = None
    result: bytes | None = None
    result_dropped: bool = False
    # The bytes, their size and why they are missing, whatever the program assigns to ``result``.
    _given_result: tuple[bytes | None, int, str] | None = None
    # A result, and its short form.
    _short_result: tuple[bytes | None, bytes | None] = None, None
    _encoding_problem = ""
    # The function's retry_on.
    retried_errors: tuple[type[BaseException], ...] | None = None
    # Replaces the limit of the stored retry policy.
    max_attempts: int | None = None
    # Set for a series, which goes on with next_run even after a final failure. Given the error, it
    # returns the task that keeps that failure as a dead letter.
    failed_run: Callable[[str], NewTask] | None = None
    # The task is dead unless this attempt succeeds: it is neither retried nor released.
    forbids_retry = False
    # A handler clears it while it has certainly done none of the task's work.
    has_started = True
    # Why the call does not fit this worker's code.
    misfit = ""
    _is_lost = False
    max_run: timedelta | None = None
    saw_stop = False
    # Set by the worker when the lease is lost, or the attempt was reported without its handler.
    is_given_up = False
    # The error of a request at a commit, which fails the attempt even if the handler returns.
    failure: Exception | None = None
    # Middleware sets it so that the error hook sees the attempt's context variables.
    hook_context: Context | None = None
    # Created on first use, because they would double the cost of a job.
    _lost: _StopEvent | None = None
    _lost_flag: threading.Event | None = None

    def __init__(
        self, lease: Lease, deadline_s: float, loop: asyncio.AbstractEventLoop | None = None
    ) -> None:
        self.lease = lease
        self.deadline_s = deadline_s
        self._loop = loop

    @property
    def topic(self) -> str:
        """The task's topic."""
        return self.lease.topic

    @property
    def id(self) -> str:
        """The task's id, which is the same in every attempt."""
        return self.lease.id

    @property
    def payload(self) -> bytes:
        """The bytes that were enqueued."""
        return self.lease.payload

    @property
    def headers(self) -> Mapping[str, str]:
        """The headers that were enqueued."""
        return self.lease.headers

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1. A redrive or a next run starts at 1 again."""
        return self.lease.attempt

    @property
    def is_last_attempt(self) -> bool:
        """Whether a failure is final, by the retry policy, ``at_most_once`` or ``retry_on``.

        ``retry_on`` counts only once the attempt has failed, as in an error hook.
        """
        return self.forbids_retry or self.attempt >= self._attempts_limit

    @property
    def may_be_released(self) -> bool:
        """Whether a stopped attempt may be given back: a task with one attempt starts only once."""
        return not (self.has_started and (self.forbids_retry or self._attempts_limit == 1))

    @property
    def _attempts_limit(self) -> float:
        return self.max_attempts or self.lease.max_attempts or math.inf

    @property
    def due_time(self) -> datetime | None:
        """When the task became due."""
        return self.lease.due_time

    @property
    def key(self) -> str | None:
        """The key that the task was enqueued with."""
        return self.lease.task.key

    @property
    def key_limit(self) -> int | None:
        """How many tasks with this key may be leased at once; None without a limit."""
        return self.lease.key_limit

    @property
    def last_error(self) -> str:
        """The error of the previous attempt; empty in the first."""
        return self.lease.task.last_error

    @property
    def early(self) -> bool:
        """Whether the task was delivered before its due time by the store's clock."""
        return self.lease.early

    @property
    def lost(self) -> asyncio.Event:
        """An event that is set when the handler should stop.

        That happens when the lease is lost, ``max_run`` is exceeded, or the grace period of a
        stopping worker is over. An async handler is also cancelled. A sync handler should check
        ``is_lost`` regularly, or sleep in ``wait_until_lost``. Once a handler has seen the request
        in any of these ways, returning does not acknowledge the task.
        """
        with _LOCK:
            if self._lost is None:
                self._lost = _StopEvent(self)
                if self._is_lost:
                    self._lost.set()
            return self._lost

    @property
    def is_lost(self) -> bool:
        """Whether the handler should stop (see ``lost``). Safe to read from any thread."""
        is_lost = self._is_lost
        if is_lost:
            self.saw_stop = True
        return is_lost

    def wait_until_lost(self, timeout_s: float | None = None) -> bool:
        """Block until the handler should stop (see ``lost``); return False on timeout."""
        with _LOCK:
            if self._lost_flag is None:
                self._lost_flag = threading.Event()
                if self._is_lost:
                    self._lost_flag.set()
            flag = self._lost_flag
        return flag.wait(timeout_s) and self.is_lost

    def run_again(
        self,
        *,
        delay: timedelta | None = None,
        due: datetime | None = None,
        payload: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Plan another run of this task id, to be enqueued atomically with the ack.

        Nothing is enqueued if the handler fails. The last call wins, from any thread. The arguments
        are those of ``Client.run_again``; invalid ones raise TypeError or ValueError. A negative
        delay counts as zero.

        Raises:
            RuntimeError: the task is a series, whose rule plans its runs.
        """
        if self.failed_run is not None:
            raise RuntimeError(
                f"{self.id} is a series, which plans its own runs; to change its rule, enqueue it "
                "again with on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW"
            )
        self.next_run = NextRun(delay, due, payload, headers)

    def set_result(self, data: bytes, *, short: bytes | None = None) -> None:
        """Set the task's result, to be stored atomically with the ack; ``Client.wait`` returns it.

        Nothing is stored if the attempt fails, snoozes or runs again. A result that exceeds 64 KiB
        or is not bytes is dropped with a warning, and the task still succeeds. The last call wins,
        from any thread.

        Args:
            short: ``data`` without its optional parts. It is stored instead if ``data`` is too
                large, or would leave less than half of the shard's budget for results.
        """
        try:
            short = None if short is None else sendable_result(short)
            if short is not None and sendable_result(data) is None:
                data, short = short, None
            kept, size_bytes, error = sendable_result(data), len(data), ""
        except TypeError as wrong:
            kept, size_bytes, error = None, 0, str(wrong)
        self._give_result(kept, size_bytes, error)
        self._short_result = kept, short

    def drop_result(self, problem: str = "") -> None:
        """Tell readers that the task had a result which could not be encoded.

        Args:
            problem: a description for the error of the test queue. Readers do not get it.
        """
        self._give_result(None, 0, "")
        self._encoding_problem = problem

    def short_form_of(self, result: bytes | None) -> bytes | None:
        """Return the short form that was set with a result. Only the worker calls this."""
        data, short = self._short_result
        return short if data is result and result is not None else None

    def encoding_problem(self) -> str:
        """Return why the result could not be encoded, if known. Only the test queue calls this."""
        return (self._given_result or (None, 0, ""))[2] or self._encoding_problem

    def _give_result(self, kept: bytes | None, size_bytes: int, error: str) -> None:
        self._encoding_problem = ""
        self._given_result = kept, size_bytes, error
        self.result = kept
        self.result_dropped = kept is None

    def result_to_send(self) -> tuple[bytes | None, int, str] | None:
        """Return the bytes, their size and why they are missing. Only the worker calls this."""
        assigned = self.result
        # Not isinstance, which would evaluate a lazy object.
        if assigned is not None and issubclass(type(assigned), bytes):
            return sendable_result(assigned), len(assigned), ""
        if self.result_dropped is True:
            given = self._given_result
            return given if given is not None and given[0] is None else (None, 0, "")
        return None if assigned is None else self._given_result

    def allows_retry(self, error: BaseException) -> bool:
        """Return whether ``retry_on`` permits a retry. Only the worker calls this."""
        if self.retried_errors is None or isinstance(error, (Retry, *self.retried_errors)):
            return True
        # A TaskGroup wraps the exceptions of its tasks.
        parts = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
        return bool(parts) and all(map(self.allows_retry, parts))

    def can_succeed(self) -> bool:
        """Return whether an ack would be sent within the lease. Only the worker calls this."""
        # After a pause of the process, the worker's thread may not have noticed the expiry yet.
        # A job from make_job has no loop, and nothing extends its lease.
        has_expired = self._loop is not None and time.monotonic() >= self.deadline_s
        return not (self.saw_stop or self.is_given_up or has_expired)

    def prolong(self, deadline_s: float) -> None:
        """Record that the lease was extended. Only the worker calls this."""
        self.deadline_s = max(self.deadline_s, deadline_s)

    def lose(self) -> None:
        """Ask the handler to stop, from any thread. Only the worker calls this."""
        with _LOCK:
            self._is_lost = True
            lost, flag = self._lost, self._lost_flag
        if flag is not None:
            flag.set()
        if lost is None:
            return
        if self._loop is None:
            lost.set()
            return
        # The application may have closed its loop without waiting for the worker.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(lost.set)
