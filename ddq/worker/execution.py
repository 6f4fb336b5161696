"""One run of a handler: the state that the worker's threads share, and the outcome."""

from __future__ import annotations

import asyncio
import enum
import math
import re
import threading
import time
import traceback
from dataclasses import dataclass

from ddq.config import LIMITS
from ddq.worker.job import DeadLetter, Job, Retry, Snooze

BLOCKED_NOTE = "\nthe event loop was blocked, by this task or another"
"""Ends the last error of an attempt that may not be to blame for exceeding max_run. Workers of all
versions look for this text."""

_CAUSE_MAX_LENGTH = 500

_CALL = re.compile(rb'\{\s*"function"\s*:\s*"([^"]{1,200})"')
"""The start of a payload that an App has enqueued."""

_LOCK = threading.Lock()
"""Decides the race between ``begin`` and ``withdraw``, for all executions."""


class Execution:
    """One run of a handler.

    Attributes:
        begun_s: when the handler began, in monotonic seconds.
        run: the asyncio task of an async handler; used only in the application's loop.
        task: the worker's asyncio task that stops the handler or releases the lease, if any.
        ended, outcome: tell that task when and how the handler finished.
        start_by_s: the lease is released if the handler has not begun by then.
        task_deadline_s: the deadline of the task's ``expire_after``, in monotonic seconds.
        beat_s: when the next heartbeat is due; infinite while one is in flight.
        lease_s: the duration of the lease.
        keeps_lease: whether the heartbeater still looks after the lease.
    """

    # Class-level defaults: most executions never change these, and assigning them costs time.
    begun_s: float | None = None
    run: asyncio.Task[Outcome] | None = None
    outcome: Outcome | None = None
    ended: asyncio.Event | None = None
    task: asyncio.Task[None] | None = None
    task_deadline_s = math.inf
    keeps_lease = True
    _withdrawn = False

    def __init__(self, job: Job, beat_s: float, lease_s: float) -> None:
        self.job = job
        self.beat_s = self.start_by_s = beat_s
        self.lease_s = lease_s

    @property
    def is_in_loop(self) -> bool:
        """Whether the application's loop is running this handler now. Safe in any thread."""
        return (run := self.run) is not None and asyncio.current_task(run.get_loop()) is run

    def withdraw(self) -> bool:
        """Prevent the handler from beginning; return False if it has already begun."""
        with _LOCK:
            self._withdrawn = self.begun_s is None
            return self._withdrawn

    def begin(self) -> bool:
        """Return whether the handler may run: only within its lease and its task's deadline."""
        with _LOCK:
            if self.begun_s is None and not self._withdrawn:
                now_s = time.monotonic()
                if now_s < self.job.deadline_s and now_s < self.task_deadline_s:
                    self.begun_s = now_s
                else:
                    self._withdrawn = True
            return self.begun_s is not None


class End(enum.Enum):
    """How a handler finished."""

    RETURNED = "returned"
    STOPPED = "stopped"
    """It returned after seeing a stop request."""
    INTERRUPTED = "interrupted"
    """It returned after code other than the worker had cancelled its asyncio task."""
    RAISED = "raised"
    CANCELLED = "cancelled"
    """The worker or the application cancelled its asyncio task."""
    NOT_STARTED = "not started"
    """The lease or the task expired, or the lease was released, before the handler could begin."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a handler finished, and the exception if it raised one.

    The exception travels as a value, because a future cannot carry StopIteration, SystemExit stops
    an event loop, and CancelledError would look like a cancellation of the future.
    """

    end: End
    error: BaseException | None = None


RETURNED = Outcome(End.RETURNED)
STOPPED = Outcome(End.STOPPED)
INTERRUPTED = Outcome(End.INTERRUPTED)
CANCELLED = Outcome(End.CANCELLED)
NOT_STARTED = Outcome(End.NOT_STARTED)


def raised(error: BaseException) -> Outcome:
    """Return the outcome of a handler that raised ``error``."""
    return Outcome(End.RAISED, error)


def task_label(topic: str, task_id: str, payload: bytes) -> str:
    """Name a task for the log, with its function if the payload begins like a call."""
    call = _CALL.match(payload)
    return f"{topic}/{task_id}" + (f" ({call[1].decode(errors='replace')})" if call else "")


def error_report(error: BaseException, *, is_final: bool = False) -> str:
    """Return the task's last error: ``error_text``, then the end of the traceback that fits.

    Args:
        is_final: the task has no next attempt, which could compare the reason of a Retry.
    """
    text = error_text(error)
    if not isinstance(error, Retry | DeadLetter):
        return _with_traceback(text, error, is_in_handler=False)
    if (cause := error.__cause__) is None or not (is_final or isinstance(error, DeadLetter)):
        return text
    # A long message of the cause would push out the frames.
    caused = error_text(cause)[:_CAUSE_MAX_LENGTH]
    return _with_traceback(f"{text}\n{caused}" if text else caused, cause, is_in_handler=True)


def _with_traceback(text: str, error: BaseException, *, is_in_handler: bool) -> str:
    if not (error.__traceback__ or "__notes__" in vars(error)):
        return text
    try:
        frames = error.__traceback__
        if frames and not is_in_handler:
            frames = frames.tb_next  # the first frame is the worker's
        parts = traceback.format_exception(type(error), error, frames)
    except BaseException:  # noqa: BLE001 - the handler's class may do anything
        return text
    if "__notes__" not in vars(error) and parts[-1].endswith(f"{error_text(error)}\n"):
        # A second copy of a long message would push out the frames.
        parts.pop()
    trace = "".join(parts).rstrip().encode(errors="replace")
    room = LIMITS.error_max_bytes - len(f"{text}\n...\n".encode(errors="replace"))
    if room <= 0 or not trace:
        return text
    if len(trace) > room:
        trace = b"...\n" + trace[-room:].partition(b"\n")[2]
    return f"{text}\n{trace.decode()}"


def error_text(error: BaseException) -> str:
    """Describe an error without its traceback."""
    name = type(error).__name__
    try:
        text = str(error)
    except BaseException as unreadable:  # noqa: BLE001 - the handler's class may do anything
        return f"{name}, whose text cannot be read: {type(unreadable).__name__}"
    if isinstance(error, Retry | DeadLetter | Snooze):
        return text
    if text:
        return f"{name}: {text}"
    if isinstance(error, asyncio.CancelledError):
        return f"{name}: raised within the handler; the worker had not cancelled it"
    return name
