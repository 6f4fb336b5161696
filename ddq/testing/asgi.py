"""Run the ``sync_to_async`` calls of async tasks in the test's thread."""

import asyncio
import contextlib
import inspect
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import Any, ParamSpec, TypeVar

from ddq.testing.loop import CallerThread
from ddq.worker.integrations.django import uses_django

P = ParamSpec("P")
R = TypeVar("R")


def django_queries_in(thread: CallerThread) -> contextlib.AbstractAsyncContextManager[object]:
    """Send the queries of async tasks to the thread whose connection has the test's transaction."""
    if uses_django():
        from asgiref.sync import ThreadSensitiveContext  # noqa: PLC0415 - not a dependency of ddq

        if "executor" in inspect.signature(ThreadSensitiveContext).parameters:
            return ThreadSensitiveContext(executor=_SyncCalls(thread))
    return contextlib.nullcontext()


class _SyncCalls(Executor):
    """Passes calls to the test's thread, in a way that keeps ``async_to_sync`` working there.

    ``async_to_sync`` waits for the event loop of the thread's latest ``sync_to_async`` call, unless
    that loop is closed. It would wait forever for a loop that is paused.
    """

    def __init__(self, thread: CallerThread) -> None:
        self._thread = thread

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        def call() -> R:
            try:
                with self._thread.loop_in_background():
                    return fn(*args, **kwargs)
            finally:
                _leave_closed_loop()

        return self._thread.submit(call)


class _Inline(Executor):
    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        future: Future[R] = Future()
        future.set_result(fn(*args, **kwargs))
        return future


def _leave_closed_loop() -> None:
    """Make this thread's latest ``sync_to_async`` call one from a loop that is closed."""
    from asgiref.sync import sync_to_async  # noqa: PLC0415 - not a dependency of ddq

    inline: Any = _Inline()
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        nothing = sync_to_async(lambda: None, thread_sensitive=False, executor=inline)
        loop.run_until_complete(nothing())
