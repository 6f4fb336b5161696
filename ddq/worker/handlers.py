"""Calls handlers: async ones in the application's loop, sync ones in threads."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import inspect
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, TypeAlias

from ddq import tracing
from ddq.base.spawning import start_soon
from ddq.client.codec.arguments import wrong_type
from ddq.client.rpc.batch import urgent_until_s
from ddq.worker.bridge import Mailbox, Outbox, call_in
from ddq.worker.execution import (
    CANCELLED,
    INTERRUPTED,
    NOT_STARTED,
    RETURNED,
    STOPPED,
    Execution,
    Outcome,
    raised,
)
from ddq.worker.forks import Forks, end_fork
from ddq.worker.job import Job, Snooze, current_job
from ddq.worker.threads import DaemonThreads, Work

Handler = Callable[[Job], Awaitable[Any]] | Callable[[Job], Any]
Ended: TypeAlias = tuple[Execution, Outcome]

REPORT_DELAY_S = 0.002
"""The end of a handler that has passed its slot on is reported within this time."""


@dataclass(frozen=True, slots=True)
class MixedHandler:
    """A sync handler, and an async one for the jobs that ``is_async`` selects.

    Attributes:
        max_run_of: returns the time limit that replaces the worker's for a job, if there is one.
    """

    in_thread: Callable[[Job], Any]
    in_loop: Handler
    is_async: Callable[[Job], bool]
    max_run_of: Callable[[Job], timedelta | None]

    def __call__(self, job: Job) -> Any:
        return self.in_thread(job)


class Handlers:
    """Starts and cancels runs of a handler. Created in the application's loop.

    Args:
        mailbox: leads to the application's loop.
        owns_interrupts: Ctrl-C cannot raise KeyboardInterrupt in this thread, so one that an async
            handler raises is a failure of its task.
    """

    def __init__(
        self, handler: Handler, mailbox: Mailbox, concurrency: int, *, owns_interrupts: bool
    ) -> None:
        self._mixed = handler if isinstance(handler, MixedHandler) else None
        self.max_run_of = self._mixed.max_run_of if self._mixed else None
        self._in_loop: Handler = self._mixed.in_loop if self._mixed else handler
        if tracing.current is not None:
            handler = tracing.current.handler(handler, (Snooze,))
            self._in_loop = tracing.current.handler(self._in_loop, (Snooze,))
        self._handler = handler
        self._owns_interrupts = owns_interrupts
        self._process = Forks.count
        self._mailbox = mailbox
        self._app_loop = mailbox.loop
        # Each run of the handler gets a copy, like an asyncio task of the application.
        self._context = contextvars.copy_context()
        self._context.run(urgent_until_s.set, math.inf)
        self._runs: dict[asyncio.Task[Any], Execution] = {}
        self._ended: list[Ended] = []
        self._reported: deque[Ended] = deque()
        self._worker: Mailbox | None = None
        self._on_end: Callable[[Sequence[Ended]], None] = lambda _: None
        self._pass_slot: Callable[[Execution], Execution | None] = lambda _: None
        self._has_report_timer = False
        self.is_async = is_async(self._in_loop)
        self._threads = None if is_async(handler) else DaemonThreads(concurrency, "ddq-worker")

    def report_to(
        self,
        worker: Mailbox,
        on_end: Callable[[Sequence[Ended]], None],
        pass_slot: Callable[[Execution], Execution | None],
    ) -> None:
        """Pass the outcomes to ``on_end``, through the mailbox of the worker's loop.

        Args:
            pass_slot: called in the thread of a handler that has returned. It may return an
                execution to start in that slot.
        """
        self._worker, self._on_end, self._pass_slot = worker, on_end, pass_slot

    def start(self, executions: Sequence[Execution], outbox: Outbox) -> None:
        """Run the handler for each execution."""
        if in_loop := self._start_sync(executions):
            outbox.post(self._run_in_loop, in_loop, self._in_loop, self._context)

    def batch_reports(self) -> None:
        """Fetch the next outcomes by a timer, so that handlers need not wake the worker's loop."""

        def fire() -> None:
            # Cleared first: a thread that finds it set has queued its outcome already.
            self._has_report_timer = False
            self._take_reported()

        if not self._has_report_timer:
            self._has_report_timer = True
            asyncio.get_running_loop().call_later(REPORT_DELAY_S, fire)

    def cancel(self, execution: Execution) -> None:
        """Cancel an async handler; a sync handler has to check its job."""
        call_in(self._app_loop, self._cancel_in_loop, execution)

    def replace_thread(self) -> None:
        """Make up for the thread of a handler that hangs."""
        if self._threads is not None:
            self._threads.grow()

    def describe(self, task: asyncio.Task[Any]) -> str | None:
        """Name the handler and job that an asyncio task runs, if any."""
        execution = self._runs.get(task)
        if execution is None:
            return None
        name = getattr(self._handler, "__qualname__", type(self._handler).__qualname__)
        return f"{name} of {execution.job.topic}/{execution.job.id}"

    async def join(self, reported: asyncio.Future[Any], timeout_s: float) -> None:
        """Let cancelled async handlers clean up, and be reported, before the application exits."""
        if self._runs:
            await asyncio.wait({*self._runs, reported}, timeout=timeout_s)

    def close(self) -> None:
        """Stop the threads once they are idle."""
        if self._threads is not None:
            self._threads.close()

    def _start_sync(self, executions: Sequence[Execution]) -> Sequence[Execution]:
        """Give the sync handlers among these to the threads, and return the async ones."""
        if self._threads is None:
            return executions
        in_loop = []
        for execution in executions:
            if self._mixed is not None and self._mixed.is_async(execution.job):
                in_loop.append(execution)
            else:
                self._threads.submit(functools.partial(self._run_in_thread, execution))
        return in_loop

    def _report(self, ended: Sequence[Ended], *, frees_slot: bool = True) -> None:
        assert self._worker is not None
        self._reported.extend(ended)
        if self._has_report_timer and not frees_slot:
            return
        # A hung handler may finish after the worker's loop was closed.
        with contextlib.suppress(RuntimeError):
            self._worker.post(self._take_reported)

    def _take_reported(self) -> None:
        """Pass on the outcomes of all threads together. This runs in the worker's loop."""
        if count := len(self._reported):
            self._on_end([self._reported.popleft() for _ in range(count)])

    # In a handler's thread

    def _run_in_thread(self, execution: Execution) -> Work | None:
        """Run a handler, and return the run that follows in its slot, if that needs a thread."""
        if (outcome := self._call(execution)) is None:
            return None
        successor = self._pass_slot(execution) if outcome is RETURNED else None
        self._report([(execution, outcome)], frees_slot=successor is None)
        if successor is None:
            return None
        if self._mixed is not None and self._mixed.is_async(successor.job):
            self._move_to_loop(successor, self._in_loop, self._context)
            return None
        return functools.partial(self._run_in_thread, successor)

    def _call(self, execution: Execution) -> Outcome | None:
        """Return the outcome of a sync handler, or None if it continues in the event loop."""
        if not execution.begin():
            return NOT_STARTED
        job, context = execution.job, self._context.copy()
        context.run(current_job.set, job)
        try:
            result = context.run(self._handler, job)
        except BaseException as error:  # noqa: BLE001 - SystemExit too is a failure of its task
            end_fork(self._process, error)
            return raised(error)
        end_fork(self._process, None)
        if result is not None and inspect.isawaitable(result):
            # A sync wrapper of an async function returns a coroutine, which has not run yet.
            self._move_to_loop(execution, lambda _: result, context)
            return None
        if job.saw_stop:
            return STOPPED
        return RETURNED if job.failure is None else raised(job.failure)

    def _move_to_loop(
        self, execution: Execution, handler: Handler, context: contextvars.Context
    ) -> None:
        try:
            self._mailbox.post(self._run_in_loop, (execution,), handler, context)
        except RuntimeError:
            self._report([(execution, CANCELLED if execution.begun_s else NOT_STARTED)])

    # In the application's loop

    def _run_in_loop(
        self, executions: Iterable[Execution], handler: Handler, context: contextvars.Context
    ) -> None:
        # One asyncio task each, so that runs share no context variables and no cancellation.
        for execution in executions:
            task = start_soon(
                self._guarded(handler, execution),
                self._app_loop,
                name="ddq job",
                context=context.copy(),
            )
            self._runs[task] = execution
            execution.run = task
            task.add_done_callback(self._ended_in_loop)

    async def _guarded(self, handler: Handler, execution: Execution) -> Outcome:
        # Checked only now, because an earlier handler may have blocked the loop for long.
        if not execution.begin():
            return NOT_STARTED
        current_job.set(execution.job)
        try:
            await handler(execution.job)
        except BaseException as error:
            # SystemExit too is a failure of its task.
            end_fork(self._process, error)
            if isinstance(error, KeyboardInterrupt) and not self._owns_interrupts:
                raise
            return _failed(error)
        if Forks.count != self._process:
            end_fork(self._process, None)
        if execution.job.saw_stop:
            return STOPPED
        if execution.job.failure is not None:
            return raised(execution.job.failure)
        if (task := execution.run) is not None:
            if task.cancelling():
                return INTERRUPTED
            # The common case. The callback would cost another turn of the event loop.
            task.remove_done_callback(self._ended_in_loop)
            self._note_end(task, RETURNED)
        return RETURNED

    def _ended_in_loop(self, task: asyncio.Task[Outcome]) -> None:
        stopped = task.cancelled() or task.exception() is not None
        self._note_end(task, CANCELLED if stopped else task.result())

    def _note_end(self, task: asyncio.Task[Outcome], outcome: Outcome) -> None:
        execution = self._runs.pop(task)
        # Otherwise a reference cycle through the traceback would keep the payload in memory.
        execution.run = None
        self._ended.append((execution, outcome))
        if len(self._ended) == 1:
            # An application that exits cancels all its asyncio tasks at once. One turn later the
            # worker has been told to stop, and does not count the cancellation as a failure.
            self._app_loop.call_soon(self._report_ended, context=self._context.copy())

    def _report_ended(self) -> None:
        ended, self._ended = self._ended, []
        passed = [self._pass_slot(each) for each, outcome in ended if outcome is RETURNED]
        successors = [*filter(None, passed)]
        self._report(ended, frees_slot=len(successors) < len(ended))
        self._run_in_loop(self._start_sync(successors), self._in_loop, self._context)

    def _cancel_in_loop(self, execution: Execution) -> None:
        if execution.run is not None:
            execution.job.saw_stop = True
            execution.run.cancel()


def _failed(error: BaseException) -> Outcome:
    """Return the outcome of the current asyncio task, whose handler has raised."""
    task = asyncio.current_task()
    # A handler may also raise CancelledError itself, or get it from a task of its own.
    if isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling():
        return CANCELLED
    return raised(error)


def check_handler(handler: object) -> None:
    """Raise TypeError if the handler is not callable, or is a generator function."""
    if not callable(handler):
        raise wrong_type("handler", handler, "a function")
    for function in (handler, handler.__call__):
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            # Calling it would run none of its code, and the task would be acknowledged.
            raise wrong_type("handler", handler, "a function without yield")


def is_async(handler: Handler) -> bool:
    """Return whether a handler runs in the event loop."""
    return inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(
        getattr(handler, "__call__", None)  # noqa: B004 - an object whose __call__ is async
    )
