"""Small asyncio building blocks that the parts of the worker share."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable, Coroutine
from typing import Any

from ddq.base.spawning import start_soon


class Wakeup(asyncio.Event):
    """An event that tells a single waiting task to check its condition again."""

    async def until(self, condition: Callable[[], bool], timeout_s: float | None = None) -> bool:
        """Wait for the condition, and return whether it was met before the timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    self.clear()
                    await self.wait()
        return condition()


class Timer:
    """One timer for many deadlines. Its callback has to schedule those that remain."""

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._handle: asyncio.TimerHandle | None = None
        self._at_s = math.inf

    def fire_by(self, at_s: float) -> None:
        """Make the timer fire no later than this time of the event loop."""
        if at_s < self._at_s:
            self.cancel()
            self._at_s = at_s
            self._handle = asyncio.get_running_loop().call_at(at_s, self.fire)

    def fire(self) -> None:
        """Run the callback now."""
        self.cancel()
        self._callback()

    def cancel(self) -> None:
        """Stop the timer."""
        if self._handle is not None:
            self._handle.cancel()
        self._handle, self._at_s = None, math.inf


class BackgroundTasks:
    """Keeps asyncio tasks until they finish, and passes their exceptions to ``on_failure``."""

    def __init__(self, on_failure: Callable[[BaseException], None]) -> None:
        self.on_failure = on_failure
        self.running: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Run a coroutine as a task."""
        task = start_soon(work, name=name)
        self.running.add(task)
        task.add_done_callback(self._finished)
        return task

    def cancel(self) -> None:
        """Cancel all tasks."""
        for task in self.running:
            # In the next turn: a task that is cancelled before its first step skips its `finally`.
            task.get_loop().call_soon(task.cancel)

    def _finished(self, task: asyncio.Task[None]) -> None:
        self.running.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self.on_failure(error)


async def wait_for_any(*events: asyncio.Event, timeout_s: float | None = None) -> bool:
    """Wait until one of the events is set, and return whether that happened before the timeout."""
    if not any(event.is_set() for event in events):
        waits = [start_soon(event.wait()) for event in events]
        try:
            await asyncio.wait(waits, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
    return any(event.is_set() for event in events)
