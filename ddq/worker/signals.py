"""Handles SIGTERM and SIGINT: the first signal stops the workers, the second ends their grace."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from ddq.base.stop_signals import StopSignals
from ddq.worker.job import current_job

log = logging.getLogger("ddq.worker")

_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@dataclass(eq=False)
class _Registration:
    stop: Callable[[], None]
    stop_now: Callable[[], None]
    signals: StopSignals = field(default_factory=StopSignals)


# Global, like signal handlers: one signal has to stop all workers of the process.
_registrations: list[_Registration] = []
_replaced: dict[signal.Signals, tuple[Any, asyncio.AbstractEventLoop]] = {}


@contextlib.contextmanager
def stop_on_signals(stop: Callable[[], None], stop_now: Callable[[], None]) -> Iterator[None]:
    """Call ``stop`` at the first signal and ``stop_now`` at later ones.

    Both run in the main thread, even while a handler blocks its event loop. Signals that the
    application handles or ignores are left alone, and so are all signals outside the main thread.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    registration = _Registration(stop, stop_now)
    _registrations.append(registration)
    for number in _SIGNALS:
        _replace(number)
    try:
        yield
    finally:
        _registrations.remove(registration)
        if not _registrations:
            for number in list(_replaced):
                _restore(number)


@contextlib.contextmanager
def also_on_signals(stop: Callable[[], None], stop_now: Callable[[], None]) -> Iterator[None]:
    """Call the functions as ``stop_on_signals`` does, besides the event loop's signal handlers.

    Those keep working, because the loop learns of a signal through a file descriptor. On Windows,
    where it does not, this has no effect.
    """
    registration = _Registration(stop, stop_now)
    _registrations.append(registration)
    with contextlib.ExitStack() as stack:
        stack.callback(_registrations.remove, registration)
        for number in _SIGNALS if os.name == "posix" else ():
            stack.callback(signal.signal, number, signal.signal(number, _on_signal))
        yield


def sigint_cannot_raise() -> bool:
    """Return whether Ctrl-C cannot raise KeyboardInterrupt in this thread.

    Python raises it only in the main thread, and not if SIGINT is handled here or ignored, as it is
    in a shell script's background jobs.
    """
    if threading.current_thread() is not threading.main_thread():
        return True
    return signal.getsignal(signal.SIGINT) in (_on_signal, signal.SIG_IGN)


def _on_signal(number: int, _frame: object) -> None:
    for registration in tuple(_registrations):
        if not registration.signals.add(number):
            continue
        if registration.signals.count == 1:
            registration.stop()
        else:
            registration.stop_now()


def _replace(number: signal.Signals) -> None:
    before = signal.getsignal(number)
    if number in _replaced or not _is_default(before):
        return
    loop = asyncio.get_running_loop()
    try:
        # Only to wake the loop: its callback would come too late if a handler blocks the loop.
        # On Windows, loops lack this call and wake up without it.
        with contextlib.suppress(NotImplementedError):
            loop.add_signal_handler(number, _nothing)
    except (RuntimeError, ValueError) as error:
        log.info(
            "%(signal)s will not stop the worker; its handler cannot be installed: %(error)s",
            {"signal": number.name, "error": error},
        )
        return
    signal.signal(number, _on_signal)
    _replaced[number] = before, loop


def _restore(number: signal.Signals) -> None:
    before, loop = _replaced.pop(number)
    with contextlib.suppress(NotImplementedError):
        loop.remove_signal_handler(number)
    signal.signal(number, before)


def _block_for_fork() -> None:
    # Python drops a signal that reaches a child before its after-fork hooks have run.
    _forking.mask = (
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS) if current_job.get() else None
    )


def _unblock_after_fork() -> None:
    if _forking.mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _reset_in_child() -> None:
    """Let terminate() end a handler's child, instead of being ignored or stopping the worker."""
    for number in _SIGNALS:
        handler = signal.getsignal(number)
        is_of_loop = getattr(handler, "__module__", "").startswith(("asyncio", "uvloop"))
        if handler is _on_signal or (is_of_loop and _forking.mask is not None):
            signal.set_wakeup_fd(-1)
            # Ctrl-C reaches the whole process group, and the handler may finish its task.
            signal.signal(number, signal.SIG_DFL if number == signal.SIGTERM else _nothing)
    _unblock_after_fork()


_forking = threading.local()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_block_for_fork, after_in_parent=_unblock_after_fork, after_in_child=_reset_in_child
    )


def _is_default(handler: Any) -> bool:
    if handler in (signal.SIG_DFL, signal.default_int_handler):
        return True
    # asyncio.run() sets this one, which cancels the main task.
    return getattr(getattr(handler, "func", None), "__module__", None) == "asyncio.runners"


def _nothing(*_: object) -> None:
    pass
