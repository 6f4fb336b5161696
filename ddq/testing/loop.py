"""Run a worker's event loop and its sync tasks in turns, both in the test's thread."""

import asyncio
import contextlib
import contextvars
import dataclasses
import functools
import inspect
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Executor, Future
from typing import Any, ParamSpec, TypeVar

from ddq.worker import Handler, Job
from ddq.worker.handlers import MixedHandler, is_async
from ddq.worker.integrations.django import uses_django

P = ParamSpec("P")
R = TypeVar("R")


@functools.cache
def _runner() -> asyncio.Runner:
    # With a factory, the runner leaves the thread's current event loop as it is.
    return asyncio.Runner(loop_factory=asyncio.new_event_loop)


def close_loop() -> None:
    """Cancel what async tasks have left running, and close their event loop."""
    _runner().close()
    _runner.cache_clear()


class CallerThread(Executor):
    """Runs functions in the thread that calls ``run``, while the event loop is paused.

    Django rejects queries, and ``asyncio.run`` fails, in a thread whose event loop is running.
    All instances share one loop, because a connection pool outlives the test that first used it.
    """

    def __init__(self) -> None:
        self._loop = _runner().get_loop()
        self._calls: deque[tuple[Future[Any], Callable[[], Any]]] = deque()

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        """Queue a call, from any thread."""
        future: Future[R] = Future()
        self._calls.append((future, functools.partial(fn, *args, **kwargs)))
        self._loop.call_soon_threadsafe(self._loop.stop)
        return future

    def adopt(self, handler: Handler) -> Handler:
        """Return a handler whose sync part runs in this thread instead of a worker's."""
        if isinstance(handler, MixedHandler):
            return dataclasses.replace(handler, in_thread=self.adopt(handler.in_thread))
        if is_async(handler):
            return handler

        def hand_over(job: Job) -> Any:
            return self.submit(contextvars.copy_context().run, handler, job).result()

        return hand_over

    def run(self, work: Coroutine[Any, Any, R]) -> R:
        """Run a coroutine, and the calls that are submitted until it returns."""
        task = self._loop.create_task(work)
        task.add_done_callback(lambda _: self._loop.stop())
        try:
            self._serve(task)
        except BaseException:
            # Ctrl-C or the test's timeout: the worker must not resume in a later test.
            task.cancel()
            self._serve(task)
            with contextlib.suppress(asyncio.CancelledError):
                task.exception()
            raise
        finally:
            # A stop that is still queued would interrupt the loop's next user.
            self._loop.stop()
            self._loop.run_forever()
        return task.result()

    @contextlib.contextmanager
    def loop_in_background(self) -> Iterator[None]:
        """Keep the event loop running in another thread, during a call that may wait for it."""
        done = threading.Event()

        def spin() -> None:
            while not done.is_set():
                self._loop.run_forever()

        thread = threading.Thread(target=spin, name="ddq test loop", daemon=True)
        thread.start()
        try:
            yield
        finally:
            done.set()
            self._loop.call_soon_threadsafe(self._loop.stop)
            thread.join()

    def _serve(self, task: asyncio.Task[Any]) -> None:
        while not task.done():
            self._loop.run_forever()
            while self._calls:
                future, call = self._calls.popleft()
                if not future.set_running_or_notify_cancel():
                    continue
                try:
                    future.set_result(call())
                except BaseException as error:
                    future.set_exception(error)
                    if isinstance(error, KeyboardInterrupt):
                        raise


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
