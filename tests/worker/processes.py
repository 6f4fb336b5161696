"""Virtual processes: event loops and threads that share one clock, and run one at a time."""

import asyncio
import contextlib
import math
import threading
from collections import deque

from tests.stateful.virtual import VirtualLoop

START_S = 1_800_000_000
"""The wall clock's time when the virtual clock shows 0."""


class Loop(VirtualLoop):
    """The event loop of one thread. While it is frozen, its clock moves but nothing runs."""

    def __init__(self, clock, process):
        super().__init__()
        self._shared_clock = clock
        self.process = process
        self.frozen_until_s = 0.0
        self.set_exception_handler(lambda _, context: clock.errors.append(context))
        clock.loops.append(self)

    def time(self):
        return self._shared_clock.now_s

    def next_s(self):
        """Return when the loop has something to do."""
        if not (self._ready or self._scheduled):
            return math.inf
        timer_s = 0.0 if self._ready else self.next_timer_s()
        return math.inf if timer_s is None else max(timer_s, self.frozen_until_s)


class Clock:
    """Runs all loops. It also stands in for ``time``, the client's Timing and the store's Clock."""

    def __init__(self):
        self.now_s = 0.0
        self.loops = []
        self.errors = []

    def monotonic(self):
        return self.now_s

    monotonic_s = monotonic

    def time(self):
        return START_S + self.now_s

    def now_ms(self):
        return START_S * 1_000 + math.floor(self.now_s * 1_000 + 1e-6)

    wall_ms = now_ms
    sleep = staticmethod(asyncio.sleep)

    def run(self, span_s, until=lambda: False):
        """Let time pass, but stop early once ``until`` holds."""
        end_s, turns = self.now_s + span_s, 0
        while not until():
            loop = min(self.loops, key=Loop.next_s)
            if (next_s := loop.next_s()) > end_s:
                self.now_s = end_s
                return
            turns = 0 if next_s > self.now_s else turns + 1
            assert turns < 10_000, "the loops wake each other without end"
            self.now_s = max(self.now_s, next_s)
            loop.move_to(self.now_s)

    def close(self):
        """Cancel whatever still runs, and close the loops."""
        for loop in self.loops:
            loop.frozen_until_s = 0.0

        for _ in range(100):
            if not (tasks := [task for loop in self.loops for task in asyncio.all_tasks(loop)]):
                break
            for task in tasks:
                task.cancel()
            self.run(0.1)
        for loop in self.loops:
            loop.close()


class Threads:
    """Stands in for DaemonThreads: real threads, which run only while ``loop`` waits for them."""

    def __init__(self, loop, count):
        self._loop = loop
        self._free = count
        self._queued = deque()
        self._yielded = threading.Semaphore(0)
        self._turn = None

    def submit(self, function):
        self._queued.append(function)
        self._loop.call_soon(self._start)

    def grow(self):
        self._free += 1
        self._loop.call_soon(self._start)

    def close(self):
        """Do nothing: each thread exits after one function."""

    def sleep(self, span_s):
        """Block the calling thread for a span of virtual time."""
        turn = self._turn
        self._loop.create_task(self._wake(turn, span_s))
        self._yielded.release()
        turn.acquire()

    async def _wake(self, turn, span_s):
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(span_s)
        self._resume(turn)

    def _resume(self, turn):
        self._turn = turn
        turn.release()
        self._yielded.acquire()

    def _start(self):
        while self._free and self._queued:
            self._free -= 1
            turn = threading.Semaphore(0)
            arguments = turn, self._queued.popleft()
            threading.Thread(target=self._run, args=arguments, daemon=True).start()
            self._resume(turn)

    def _run(self, turn, function):
        turn.acquire()
        try:
            if further := function():
                self._queued.append(further)
        finally:
            self.grow()
            self._yielded.release()
