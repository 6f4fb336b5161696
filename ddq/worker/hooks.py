"""Call an application's hooks with the same care for threads and connections as its handlers."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import inspect
import logging
import time
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import ParamSpec, TypeVar

from ddq.base.spawning import start_soon
from ddq.worker import integrations
from ddq.worker.job import Job
from ddq.worker.threads import DaemonThreads

log = logging.getLogger("ddq.worker")

_POLL_S = 0.1
ERROR_THREADS_MIN_COUNT = 10
"""Sync error hooks that may run at once, or the worker's concurrency if that is more."""

P = ParamSpec("P")
R = TypeVar("R")


class HookThreads(Executor):
    """Runs sync hooks in a thread that does not keep the process alive."""

    def __init__(self) -> None:
        self._threads = DaemonThreads(1, "ddq-hook")

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        """Queue a call."""
        future: Future[R] = Future()

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(fn(*args, **kwargs))
                except BaseException as error:  # noqa: BLE001 - the caller raises it
                    future.set_exception(error)

        self._threads.submit(run)
        return future

    def replace(self) -> None:
        """Make up for the thread of a hook that nobody waits for any longer."""
        self._threads.grow()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002
        """Stop the threads once they are idle, without waiting, since a hook may hang."""
        self._threads.close()


async def call_hook(hook: Callable[[], object], thread: Executor | None) -> None:
    """Call a hook, and close the database connections that it has opened.

    Args:
        thread: runs a sync hook; None calls the hook in the event loop.
    """
    if thread is None or inspect.iscoroutinefunction(hook):
        result = hook()
    else:
        context = contextvars.copy_context()
        try:
            result = await asyncio.wrap_future(thread.submit(context.run, _call_and_close, hook))
        except asyncio.CancelledError:
            if isinstance(thread, HookThreads):
                thread.replace()
            raise
        # Tasks inherit the variables that a start hook sets, whichever kind it is.
        for variable, value in context.items():
            variable.set(value)
    if inspect.isawaitable(result):
        async with integrations.around_async_hook():
            await result


class ErrorHooks:
    """Calls a worker's ``on_error`` hook, and tracks the unfinished calls."""

    def __init__(self, hook: Callable[[Job, BaseException], object] | None, slots: int) -> None:
        self._hook = hook
        # Each thread may open a database connection.
        self._threads = asyncio.Semaphore(max(slots, ERROR_THREADS_MIN_COUNT))
        self._running: dict[asyncio.Task[None], Job] = {}

    def start(self, job: Job, error: BaseException) -> None:
        """Call the hook for a failed attempt."""
        if self._hook is not None:
            hook = integrations.around_error_hook(functools.partial(self._hook, job, error))
            turn = contextlib.nullcontext() if inspect.iscoroutinefunction(hook) else self._threads
            call = _call_and_log(hook, job, turn)
            task = start_soon(call, name="ddq on_error", context=job.hook_context)
            self._running[task] = job
            task.add_done_callback(self._running.pop)

    async def join(self, min_s: float, max_s: float, grace_end_s: Callable[[], float]) -> None:
        """Wait for the running calls until the grace period ends, and name the unfinished ones.

        Args:
            min_s, max_s: limits of the wait; ``min_s`` wins.
            grace_end_s: returns the monotonic time of that end, which a signal can bring forward.
        """
        started_s = time.monotonic()
        while self._running:
            await asyncio.wait(self._running, timeout=_POLL_S)
            if time.monotonic() >= max(started_s + min_s, min(started_s + max_s, grace_end_s())):
                break
        if jobs := [job for task, job in self._running.items() if not task.done()]:
            log.warning(
                "the worker stops although its on_error hook has not finished for %(tasks)s",
                {"tasks": ", ".join(f"{job.topic}/{job.id}" for job in jobs)},
            )


async def _call_and_log(
    hook: Callable[[], object], job: Job, turn: contextlib.AbstractAsyncContextManager[None]
) -> None:
    try:
        async with turn:
            with HookThreads() as thread:
                await call_hook(hook, thread)
    except Exception:
        log.exception(
            "the on_error hook failed for %(topic)s/%(task)s", {"topic": job.topic, "task": job.id}
        )


def _call_and_close(hook: Callable[[], object]) -> object:
    try:
        return hook()
    except StopIteration as error:
        # An asyncio future cannot carry it, and would never finish.
        raise RuntimeError("the hook raised StopIteration") from error
    finally:
        integrations.after_sync_hook()
