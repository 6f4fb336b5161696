"""Signals of long-running commands.

The first Ctrl-C or SIGTERM requests a graceful stop, the second stops at once. SIGHUP stops a
command only when its terminal was closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Callable, Iterator

from ddq.base.stop_signals import StopSignals

log = logging.getLogger(__name__)

_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def _log_hangup() -> None:
    log.info("ignoring SIGHUP: tokens and certificates reload on change, settings need a restart")


@contextlib.contextmanager
def on_hangup(
    stop: Callable[[], object], reload: Callable[[], None] = _log_hangup
) -> Iterator[None]:
    """Call ``reload`` at each SIGHUP within the block, or ``stop`` if the terminal was closed."""
    if not hasattr(signal, "SIGHUP"):
        yield
        return
    loop = asyncio.get_running_loop()
    terminals = [descriptor for descriptor in range(3) if os.isatty(descriptor)]
    stopped = False

    def handle() -> None:
        nonlocal stopped
        if all(map(os.isatty, terminals)):
            reload()
        elif not stopped:
            # Both the shell and the kernel send one, and a second stop would not be graceful.
            stopped = True
            stop()

    loop.add_signal_handler(signal.SIGHUP, handle)
    try:
        yield
    finally:
        loop.remove_signal_handler(signal.SIGHUP)


@contextlib.contextmanager
def stopping(stop: Callable[[], None], *, ignores_echo: bool = False) -> Iterator[None]:
    """Calls ``stop`` at the first signal within the block, and cancels the task at the second.

    The second comes out of the block as KeyboardInterrupt.

    Args:
        ignores_echo: count a signal that a launcher forwards only once; see StopSignals.
    """
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    signals = StopSignals() if ignores_echo else StopSignals(echo_s=0)

    def on_signal(number: int) -> None:
        if not signals.add(number):
            return
        if signals.count == 1:
            stop()
        elif task is not None:
            task.cancel()

    with on_hangup(stop), contextlib.ExitStack() as stack:
        for number in _SIGNALS:
            try:
                loop.add_signal_handler(number, on_signal, number)
                stack.callback(loop.remove_signal_handler, number)
            except NotImplementedError:
                # On Windows.
                before = signal.signal(
                    number, lambda got, _: loop.call_soon_threadsafe(on_signal, got)
                )
                stack.callback(signal.signal, number, before)
        try:
            yield
        except asyncio.CancelledError:
            if signals.count < 2:
                raise
            raise KeyboardInterrupt from None
