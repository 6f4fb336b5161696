"""Moves a worker out of process 1 of a container, which stays behind as a minimal init.

Process 1 inherits every orphan, including the worker's detached freeze monitor. A task that waits
for all of its children would then wait for the monitor forever.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from typing import NoReturn

_SIGNAL_STATUS = 128
_SI_KERNEL = 0x80


def leave_process_1() -> None:
    """In process 1, fork and return only in the child. Elsewhere, do nothing.

    A process with threads, such as those of a tracing agent, cannot fork safely and is left alone.
    """
    if os.getpid() != 1 or len(list(Path("/proc/self/task").glob("*"))) != 1:
        return
    # The kernel sends no SIGCHLD to a process that ignores it.
    if signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:
        return
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        if worker := os.fork():
            _act_as_init(worker)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _act_as_init(worker: int) -> NoReturn:
    """Pass signals on to the worker, reap orphans, and exit with the worker's status."""
    assert sys.platform == "linux"
    while True:
        info = signal.sigwaitinfo(signal.valid_signals())
        # A terminal sends Ctrl-C to the worker too, and a second signal would end the grace period.
        is_ctrl_c = info.si_signo == signal.SIGINT and info.si_code == _SI_KERNEL
        if info.si_signo != signal.SIGCHLD and not is_ctrl_c:
            os.kill(worker, info.si_signo)
        while (exited := os.waitpid(-1, os.WNOHANG))[0]:
            if exited[0] == worker:
                status = os.waitstatus_to_exitcode(exited[1])
                os._exit(status if status >= 0 else _SIGNAL_STATUS - status)
