"""An event loop whose clock jumps to the next timer, and whose callbacks belong to processes."""

from __future__ import annotations

import asyncio
import contextvars
import heapq
import itertools
import math
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")

LATE_S = 1e-6
"""A timer rings this late. Code that sleeps for the rest of a period would else sleep again."""
INSTANT_STEPS_MAX_COUNT = 50_000


class SpinError(Exception):
    """A process keeps running although no time passes."""


class Process:
    """A set of tasks and callbacks that is paused or killed as a whole.

    Attributes:
        host: the IP address of its machine.
        held_until_s: until when it is paused, or blocked by its disk.
        on_exit: called when it is killed.
    """

    def __init__(self, loop: Loop, name: str, host: str = "") -> None:
        self.loop, self.name, self.host = loop, name, host
        self.is_alive, self.held_until_s = True, 0.0
        self.on_exit: list[Callable[[], object]] = []
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self.backlog: list[Step] = []

    @property
    def is_held(self) -> bool:
        """Return whether the process is paused or blocked."""
        return self.loop.now_s < self.held_until_s

    @property
    def runs(self) -> bool:
        """Return whether the process is alive and not held."""
        return self.is_alive and not self.is_held

    def soon(self, callback: Callable[..., object], *args: object) -> None:
        """Run a callback in this process, once the process is not held."""
        self.loop.ready.append(Step(self, callback, args))

    def later(self, delay_s: float, callback: Callable[..., object], *args: object) -> Step:
        """Run a callback in this process after a delay, unless the process is killed."""
        return self.loop.schedule(self.loop.now_s + delay_s, Step(self, callback, args))

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task in this process. An exception in the task ends ``Loop.run``."""
        loop = self.loop
        before, loop.current = loop.current, self
        task = loop.create_task(work)
        task.add_done_callback(lambda _: task.cancelled() or not self.is_alive or task.result())
        loop.current = before
        return task

    def hold(self, until_s: float) -> None:
        """Pause the process until this time at least."""
        if self.is_alive and until_s > max(self.held_until_s, self.loop.now_s):
            self.held_until_s = until_s
            self.loop.schedule(until_s, Step(self.loop.system, self._wake, ()))

    def resume(self) -> None:
        """End a pause now."""
        self.held_until_s = 0.0
        self._wake()

    def _wake(self) -> None:
        if not self.is_held:
            # A real event loop reads its sockets before it runs the overdue timers.
            backlog, self.backlog = sorted(self.backlog, key=lambda step: step.is_timer), []
            self.loop.ready.extendleft(reversed(backlog))

    def kill(self) -> None:
        """End the process. Its tasks are cancelled, and can no longer reach any other process."""
        if self.is_alive:
            self.is_alive = False
            for callback in self.on_exit:
                callback()
            self.resume()
            self._cancel_tasks()

    def _cancel_tasks(self) -> None:
        # Cancel repeatedly: a task may swallow a cancellation, or wait for a timer in its cleanup.
        # A task resumes in the process that has cancelled it, and must not resume in a live one.
        before, self.loop.current = self.loop.current, self
        for task in list(self.tasks):
            task.cancel()
        self.loop.current = before
        if self.tasks:
            self.loop.system.later(0.001, self._cancel_tasks)


class Step:
    """A callback that waits for its turn. Stands for asyncio's Handle and TimerHandle."""

    __slots__ = ("args", "callback", "context", "is_cancelled", "is_timer", "process", "when_s")

    def __init__(
        self,
        process: Process,
        callback: Callable[..., object],
        args: tuple[object, ...],
        context: contextvars.Context | None = None,
    ) -> None:
        self.process, self.callback, self.args, self.context = process, callback, args, context
        self.is_cancelled = self.is_timer = False
        self.when_s = 0.0

    def cancel(self) -> None:
        """See asyncio.Handle."""
        self.is_cancelled = True

    def cancelled(self) -> bool:
        """See asyncio.Handle."""
        return self.is_cancelled

    def when(self) -> float:
        """See asyncio.TimerHandle."""
        return self.when_s


def _or_current(context: contextvars.Context | None) -> contextvars.Context:
    # An empty context is false, but a task must keep it from step to step.
    return contextvars.copy_context() if context is None else context


class _Task(asyncio.Task[T]):
    """A task whose place in a set does not depend on its address in memory."""

    number = 0

    def __init__(self, work: Coroutine[Any, Any, T], number: int, **options: Any) -> None:
        self.number = number
        super().__init__(work, **options)

    def __hash__(self) -> int:
        return self.number


class Loop(asyncio.SelectorEventLoop):
    """Runs code that uses no real sockets and no threads. A callback takes no time.

    Attributes:
        system: the process of the simulation itself, which is never held.
        current: the running process. It owns the callbacks and tasks that it creates.
    """

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0
        self.system = self.current = Process(self, "simulation")
        self.ready: deque[Step] = deque()
        self._timers: list[tuple[float, int, Step]] = []
        self._numbers = itertools.count()

    def time(self) -> float:
        """Return the virtual time in seconds."""
        return self.now_s

    def schedule(self, when_s: float, step: Step, *, is_timer: bool = True) -> Step:
        """Run a step at a time. Steps of the same time run in the order of these calls."""
        step.when_s, step.is_timer = when_s, is_timer
        heapq.heappush(self._timers, (when_s, next(self._numbers), step))
        return step

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        """See asyncio.AbstractEventLoop."""
        step = Step(self.current, callback, args, _or_current(context))
        self.ready.append(step)
        return step

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        """See asyncio.AbstractEventLoop."""
        step = Step(self.current, callback, args, _or_current(context))
        return self.schedule(max(when, self.now_s) + LATE_S, step)

    def call_later(self, delay: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        """See asyncio.AbstractEventLoop."""
        return self.call_at(self.now_s + delay, callback, *args, context=context)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """See asyncio.AbstractEventLoop."""
        task, tasks = _Task(coro, next(self._numbers), loop=self, **options), self.current.tasks
        tasks[task] = None
        task.add_done_callback(tasks.pop)
        return task

    def run(self, until_s: float = math.inf, is_done: Callable[[], object] = lambda: False) -> None:
        """Run until a time, or until a condition holds and nothing else can happen at once.

        Raises:
            SpinError: a process lets no time pass.
            Exception: whatever a callback, or a task of ``Process.start``, has raised.
        """
        errors = []

        def drive() -> None:
            try:
                self._drive(until_s, is_done)
            except BaseException as error:  # noqa: BLE001 - raised below; asyncio would log it
                errors.append(error)
            self.current = self.system
            self.stop()

        # Inside a callback of the real loop, asyncio knows this object as the running loop.
        super().call_soon(drive)
        self.run_forever()
        if errors:
            raise errors.pop()

    def finish(self, work: Coroutine[Any, Any, T], process: Process | None = None) -> T:
        """Run a coroutine to its end, and return its result."""
        task = (process or self.system).start(work)
        self.run(is_done=task.done)
        assert task.done(), "every task waits, and no timer is set"
        return task.result()

    def _drive(self, until_s: float, is_done: Callable[[], object]) -> None:
        ready, timers, steps_count = self.ready, self._timers, 0
        while True:
            if ready:
                step = ready.popleft()
            elif is_done():
                return
            elif timers and timers[0][0] <= until_s and timers[0][0] < math.inf:
                when_s, _, step = heapq.heappop(timers)
                if step.is_cancelled or not step.process.is_alive:
                    continue
                if when_s > self.now_s + 2 * LATE_S:
                    steps_count = 0
                self.now_s = max(self.now_s, when_s)
            else:
                self.now_s = max(self.now_s, until_s) if until_s < math.inf else self.now_s
                return
            process = self.current = step.process
            if step.is_cancelled:
                continue
            if process.backlog or self.now_s < process.held_until_s:
                process.backlog.append(step)
                continue
            steps_count += 1
            if steps_count > INSTANT_STEPS_MAX_COUNT:
                ready.appendleft(step)
                raise SpinError(f"{process.name} spins without letting time pass")
            if step.context is None:
                step.callback(*step.args)
            else:
                step.context.run(step.callback, *step.args)
