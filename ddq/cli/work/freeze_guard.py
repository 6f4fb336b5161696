"""Starts the freeze monitor of ``ddq work``, and shows it the worker's limits and signals."""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import logging
import math
import mmap
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import IO

from ddq.cli.work import freeze_monitor
from ddq.cli.work.freeze_monitor import BEAT, LIMITS
from ddq.worker.bridge import call_in
from ddq.worker.execution import Execution
from ddq.worker.handlers import Ended
from ddq.worker.observer import Observer

log = logging.getLogger("ddq.worker")

FROZEN_S = 5.0
"""A worker is frozen if it runs no Python code for this long beyond its tasks' time limits."""
BEAT_S = 0.5
MONITOR_EXIT_S = 1.0


class FreezeReporter(Observer):
    """The worker's side of ddq/cli/work/freeze_monitor.py. It is created in the main thread's loop.

    Args:
        stack: stops the monitor when it is closed.
        detaches: the monitor is not a child of the worker, so a task's ``os.wait`` ignores it.

    Raises:
        OSError: the monitor cannot be started.
    """

    def __init__(self, stack: contextlib.ExitStack, *, detaches: bool) -> None:
        self._loop = asyncio.get_running_loop()
        self._ends_s: dict[Execution, float] = {}
        self._abandoned: set[Execution] = set()
        self._running_count = 0
        self._lease_s = 0.0
        self._shows_signals = False
        self._signals, theirs = socket.socketpair()
        stack.enter_context(self._signals).setblocking(False)
        self._loop_fd = signal.set_wakeup_fd(-1)
        signal.set_wakeup_fd(self._loop_fd)
        with theirs, anonymous_file() as file:
            file.truncate(BEAT.size + LIMITS.size)
            self._shared = mmap.mmap(file.fileno(), 0)
            self._publish()
            dump_signal = stack.enter_context(_dumping_stacks())
            descriptors = file.fileno(), theirs.fileno(), self._loop_fd
            monitor = _start_monitor(descriptors, dump_signal, detaches=detaches)
        if detaches:
            monitor.wait()
            stack.callback(self._hang_up)
        else:
            stack.callback(monitor.wait)
            stack.callback(monitor.kill)

    def _hang_up(self) -> None:
        """Make a detached monitor exit, and wait briefly until it has."""
        with contextlib.suppress(OSError):
            self._signals.shutdown(socket.SHUT_WR)
            self._signals.settimeout(MONITOR_EXIT_S)
            self._signals.recv(1)

    def beat(self) -> None:
        """Show that Python code still runs. Call this every BEAT_S, from any thread."""
        self._shared[: BEAT.size] = BEAT.pack(time.monotonic())

    @contextlib.contextmanager
    def showing_signals(self) -> Iterator[None]:
        """Route signals to the event loop through the monitor, which counts them.

        Python writes each signal to its wakeup descriptor without needing the GIL.
        """
        self._shows_signals = True
        self._route_signals()
        self._loop.add_reader(self._signals, self._on_monitor_exit)
        try:
            yield
        finally:
            self._restore_signals()

    def _route_signals(self) -> None:
        if self._shows_signals:
            signal.set_wakeup_fd(self._signals.fileno(), warn_on_full_buffer=False)

    def _restore_signals(self) -> None:
        self._shows_signals = False
        self._loop.remove_reader(self._signals)
        signal.set_wakeup_fd(self._loop_fd)

    def _on_monitor_exit(self) -> None:
        self._restore_signals()
        log.warning("the freeze monitor has exited; restart the worker to start a new monitor")

    def opened(self, retire: Callable[[], None]) -> None:  # noqa: ARG002 - see Observer
        """Take the wakeup descriptor back, in case a start hook has added a signal handler."""
        call_in(self._loop, self._route_signals)

    def starting(self, executions: Sequence[Execution]) -> None:
        """Publish the limits of these handlers, since they may never release the GIL."""
        now_s = time.monotonic()
        self._running_count += len(executions)
        for execution in executions:
            self._lease_s = max(self._lease_s, execution.lease_s)
            if execution.job.max_run is not None:
                self._ends_s[execution] = now_s + execution.job.max_run.total_seconds()
        if self._ends_s:
            self._publish()

    def ended(self, ends: Sequence[Ended]) -> None:
        """Withdraw the limits of these handlers."""
        self._running_count -= len(ends)
        if self._ends_s:
            for execution, _ in ends:
                self._ends_s.pop(execution, None)
                self._abandoned.discard(execution)
            self._publish()

    def hung(self, execution: Execution) -> None:
        """Apply this handler's limit only while no task runs, since it may stay forever."""
        if execution in self._ends_s:
            self._abandoned.add(execution)
            self._publish()

    def closed(self) -> None:
        """Withdraw all limits, because the end of a handler is no longer reported."""
        self._ends_s.clear()
        self._abandoned.clear()
        self._publish()

    def _publish(self) -> None:
        ends_s = self._ends_s.values()
        last_s = max(ends_s) if 0 < len(ends_s) == self._running_count else math.inf
        first_s = min(ends_s, default=math.inf)
        if 0 < len(self._abandoned) < self._running_count:
            others = self._ends_s.keys() - self._abandoned
            first_s = min((self._ends_s[each] for each in others), default=math.inf)
        self._shared[BEAT.size :] = LIMITS.pack(first_s, last_s, self._lease_s)


def anonymous_file() -> IO[bytes]:
    """Return a file without a name, for memory that processes share."""
    # A container may have no writable folder.
    if hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create("ddq"), "r+b")
    return tempfile.TemporaryFile()


@contextlib.contextmanager
def _dumping_stacks() -> Iterator[int]:
    """Yield a signal at which this process prints the stacks of its threads, without the GIL."""
    number = int(getattr(signal, "SIGRTMAX", signal.SIGXCPU))
    # Process 1 cannot be killed from within its container, so it has to exit at that signal.
    if is_first := os.getpid() == 1:
        import ctypes  # noqa: PLC0415 - rarely needed

        libc = ctypes.CDLL(None)
        libc.signal(number, libc["_exit"])
    faulthandler.register(number, file=2, chain=is_first)
    try:
        yield number
    finally:
        faulthandler.unregister(number)


def _start_monitor(
    descriptors: Sequence[int], dump_signal: int, *, detaches: bool
) -> subprocess.Popen[bytes]:
    arguments = map(str, (os.getpid(), *descriptors, dump_signal, int(detaches), FROZEN_S))
    # The monitor inherits this mask. systemd sends its signals to all processes of a service.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM, signal.SIGHUP})
    try:
        return subprocess.Popen(
            [sys.executable, "-I", "-S", freeze_monitor.__file__, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=descriptors,
        )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
