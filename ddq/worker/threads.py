"""The pool of threads for sync handlers and hooks."""

from __future__ import annotations

import queue
import threading
from collections import deque
from collections.abc import Callable

type Work = Callable[[], Work | None]
"""A function that must not raise. It may return further work, which is queued."""


class DaemonThreads:
    """A pool of up to ``count`` threads that do not keep the process alive.

    ThreadPoolExecutor joins its threads at exit, so a handler that hangs would prevent the exit.
    Threads are reused, so that thread-local state such as a database connection is too.

    Waking a thread costs more than a short function does, so threads are woken one at a time. A
    thread that takes a function and leaves others in the queue wakes the next thread. So no
    function waits behind a slow one, while a batch of short ones needs only two wake-ups.
    """

    def __init__(self, count: int, name: str) -> None:
        self._count = count
        self._name = name
        self._work: deque[Work] = deque()
        self._wake_ups: queue.SimpleQueue[bool] = queue.SimpleQueue()  # False: exit
        self._lock = threading.Lock()
        self._started = self._unfinished = self._idle = 0
        self._is_waking = False

    def submit(self, work: Work) -> None:
        """Run a function in one of the threads."""
        with self._lock:
            self._work.append(work)
            self._unfinished += 1
            if self._unfinished > self._started and self._started < self._count:
                self._started += 1
                name = f"{self._name}-{self._started}"
                threading.Thread(target=self._run, name=name, daemon=True).start()
            self._wake_one()

    def grow(self) -> None:
        """Allow one more thread."""
        with self._lock:
            self._count += 1

    def close(self) -> None:
        """Make each thread exit once it is idle."""
        with self._lock:
            for _ in range(self._started):
                self._wake_ups.put(False)

    def _wake_one(self) -> None:
        if self._idle and self._work and not self._is_waking:
            self._idle, self._is_waking = self._idle - 1, True
            self._wake_ups.put(True)

    def _run(self) -> None:
        self._run_queued()
        while self._wake_ups.get():
            with self._lock:
                self._is_waking = False
            self._run_queued()

    def _run_queued(self) -> None:
        """Run functions until the queue is empty, and then count this thread as idle."""
        further, has_run = None, False
        while True:
            with self._lock:
                if further is not None:
                    self._work.append(further)
                elif has_run:
                    self._unfinished -= 1
                if not self._work:
                    self._idle += 1
                    return
                work = self._work.popleft()
                self._wake_one()
            further, has_run = work(), True
