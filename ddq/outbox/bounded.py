"""Limit the time of a read. Drivers have no common timeout, so a late read is abandoned."""

import asyncio
import contextlib
import contextvars
import functools
import os
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from typing import Any, TypeVar

R = TypeVar("R")

THREADS_MAX_COUNT = 4
"""Limits the connections that wait for one database."""
LINGER_S = 1.0
"""An idle thread keeps its connection this long, so that frequent reads share that connection."""

_thread = threading.local()

_abandoned: set[asyncio.Task[Any]] = set()


def in_thread(database: str, read: Callable[[], R], timeout_s: float) -> R:
    """Call ``read`` in another thread, and raise TimeoutError if it is late."""
    with _readers(os.getpid(), database).queued(read) as future:
        return future.result(min(timeout_s, threading.TIMEOUT_MAX))


async def in_thread_async(database: str, read: Callable[[], R]) -> R:
    """Call ``read`` in a thread that, unlike asyncio's threads, does not delay the loop's end."""
    with _readers(os.getpid(), database).queued(read) as future:
        return await asyncio.wrap_future(future)


def hold_in_thread(hold: Callable[[], contextlib.AbstractContextManager[object]]) -> None:
    """Enter a context until the thread ends, unless it holds one. Only a ``read`` may call this."""
    if not _thread.is_holding:
        _thread.stack.enter_context(hold())
        _thread.is_holding = True


async def within(read: Coroutine[Any, Any, R], timeout_s: float | None) -> R:
    """Act like ``asyncio.wait_for``, but do not wait for a driver's cleanup, which may hang too."""
    task = asyncio.create_task(read)
    try:
        if (await asyncio.wait([task], timeout=timeout_s))[0]:
            return task.result()
        raise TimeoutError
    finally:
        if task.cancel():
            _abandoned.add(task)
            task.add_done_callback(_forget)


def _forget(task: asyncio.Task[Any]) -> None:
    _abandoned.discard(task)
    if not task.cancelled():
        task.exception()  # asyncio would log an error that nobody has read


class _Readers:
    """The daemon threads that read one database. They end soon after the last read."""

    def __init__(self) -> None:
        self._lock = threading.Condition()
        self._queue: dict[Future[Any], Callable[[], object]] = {}
        self._thread_count = self._idle_count = 0

    @contextlib.contextmanager
    def queued(self, read: Callable[[], R]) -> Iterator[Future[R]]:
        """Queue a read, and withdraw the read if it has not started by the end of the block."""
        future: Future[R] = Future()
        try:
            with self._lock:
                self._queue[future] = functools.partial(contextvars.copy_context().run, read)
                self._lock.notify()
                if len(self._queue) > self._idle_count and self._thread_count < THREADS_MAX_COUNT:
                    threading.Thread(target=self._run, name="ddq-lookup", daemon=True).start()
                    self._thread_count += 1
            yield future
        finally:
            with self._lock:
                self._queue.pop(future, None)

    def _run(self) -> None:
        with contextlib.ExitStack() as _thread.stack:
            _thread.is_holding = False
            self._serve()

    def _serve(self) -> None:
        while True:
            with self._lock:
                if _thread.is_holding and not self._queue:
                    self._idle_count += 1
                    self._lock.wait(LINGER_S)
                    self._idle_count -= 1
                if not self._queue:
                    self._thread_count -= 1
                    return
                future = next(iter(self._queue))
                read = self._queue.pop(future)
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(read())
                except BaseException as error:  # noqa: BLE001 - the caller raises it
                    future.set_exception(error)


@functools.cache
def _readers(_pid: int, _database: str) -> _Readers:
    """Return the readers of a database. A forked process has none of its parent's threads."""
    return _Readers()
