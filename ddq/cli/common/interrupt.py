"""Lets a command clean up when a signal stops it."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
from collections.abc import Awaitable

import typer

_SIGNAL_STATUS = 128


async def interruptible(work: Awaitable[None]) -> None:
    """Await ``work``; at Ctrl-C, SIGTERM or SIGHUP cancel it, and exit with 128 plus the signal.

    Unlike a handler of the event loop, this also interrupts a task that is blocked on a pipe.
    """
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    received: list[int] = []

    def cancel(number: int, _frame: object) -> None:
        received.append(number)
        if asyncio.current_task(loop) is task:
            raise asyncio.CancelledError
        loop.call_soon_threadsafe(task.cancel)

    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            for name in ("SIGINT", "SIGTERM", "SIGHUP"):
                number = getattr(signal, name, None)
                # nohup ignores SIGHUP.
                if number is not None and signal.getsignal(number) is not signal.SIG_IGN:
                    stack.callback(signal.signal, number, signal.signal(number, cancel))
        try:
            await work
        except asyncio.CancelledError:
            if not received:
                raise
            raise typer.Exit(_SIGNAL_STATUS + received[0]) from None
