"""Lets a command clean up when a signal stops it."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sys
import threading
from collections.abc import Awaitable, Callable

import typer

from ddq.base.stop_signals import StopSignals

_SIGNAL_STATUS = 128
_BLOCKED_S = 0.5
"""A task that reaches no ``await`` for so long after a signal is interrupted where it is."""


async def interruptible(work: Awaitable[None], finish: Callable[[], None] | None = None) -> None:
    """Await ``work``; at Ctrl-C, SIGTERM or SIGHUP cancel it, and exit with 128 plus the signal.

    Unlike a handler of the event loop, this also interrupts a task that is blocked on a pipe.

    Args:
        finish: asks ``work`` to finish at the first signal, so that only the second cancels it.
    """
    with contextlib.ExitStack() as stack:
        stop = _Stop(stack, finish)
        if threading.current_thread() is threading.main_thread():
            for name in ("SIGINT", "SIGTERM", "SIGHUP"):
                number = getattr(signal, name, None)
                # nohup ignores SIGHUP.
                if number is not None and signal.getsignal(number) is not signal.SIG_IGN:
                    stack.callback(signal.signal, number, signal.signal(number, stop.request))
        try:
            await work
        except asyncio.CancelledError:
            if not stop.signals:
                raise
        except Exception:
            # Ctrl-C also stops the program at the other end of a pipe.
            if not stop.is_pending:
                raise
    if stop.signals:
        raise typer.Exit(_SIGNAL_STATUS + stop.signals[0])


class _Stop:
    """Cancels the current task at its next ``await``, or by force if the task stays blocked.

    Force is the last resort: an exception at an arbitrary point can leave zipfile unable to close,
    and Python discards an exception in a finalizer.

    Attributes:
        is_pending: whether a signal has arrived that has not cancelled the task yet.
    """

    def __init__(self, stack: contextlib.ExitStack, finish: Callable[[], None] | None) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._finish = finish
        self._distinct = StopSignals()
        self.signals: list[int] = []
        self.is_pending = False
        self._alarm = stack.enter_context(contextlib.ExitStack())
        stack.callback(self._take)

    def request(self, number: int, _frame: object) -> None:
        self.signals.append(number)
        self._distinct.add(number)
        if self._finish and self._distinct.count == 1:
            if len(self.signals) == 1:
                self._finish()
            return
        if self.is_pending:
            return
        self.is_pending = True
        self._task.get_loop().call_soon_threadsafe(self._cancel)
        # On Windows, no signal interrupts a blocked call.
        if sys.platform != "win32":
            before = signal.signal(signal.SIGALRM, self._force)
            self._alarm.callback(signal.signal, signal.SIGALRM, before)
            self._alarm.callback(signal.setitimer, signal.ITIMER_REAL, 0)
            signal.setitimer(signal.ITIMER_REAL, _BLOCKED_S, _BLOCKED_S)

    def _cancel(self) -> None:
        if self._take():
            self._task.cancel()

    def _force(self, _number: int, _frame: object) -> None:
        if asyncio.current_task(self._task.get_loop()) is self._task and self._take():
            raise asyncio.CancelledError

    def _take(self) -> bool:
        """Return whether a signal was pending. A second cancellation would cut off the cleanup."""
        self._alarm.close()
        was_pending, self.is_pending = self.is_pending, False
        return was_pending
