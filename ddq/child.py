"""Child processes: a command line that ends with its parent, and signals to them."""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
from collections.abc import Collection, Sequence

# The child asks the kernel to be killed with its parent, before it becomes the program. The parent
# may have died in between; then the child belongs to another process, and must not start.
_LAUNCHER = """
import ctypes, os, signal, sys
parent = int(sys.argv[1])
if sys.platform == "linux":
    ctypes.CDLL(None, use_errno=True).prctl(1, signal.SIGKILL, 0, 0, 0)
if os.getppid() != parent:
    sys.exit("its parent is gone")
os.setsid()
os.execv(sys.argv[2], sys.argv[2:])
"""


def launched(command: Sequence[str], *, private: bool = False) -> list[str]:
    """The command line that starts ``command`` as a child of this process, in its own session.

    Args:
        command: the path of a program, and its arguments.
        private: whether only this user may use the files that the program creates.
    """
    script = f"import os; os.umask(0o077){_LAUNCHER}" if private else _LAUNCHER
    return [sys.executable, "-I", "-S", "-c", script, str(os.getpid()), *command]


def reap_orphans(own: Collection[int]) -> None:
    """In process 1 of a container, remove the zombies that it has inherited.

    Args:
        own: the ids of the children that other code waits for.
    """
    if sys.platform == "linux" and os.getpid() == 1:
        with contextlib.suppress(ChildProcessError):
            flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
            while (zombie := os.waitid(os.P_ALL, 0, flags)) and zombie.si_pid not in own:
                os.waitpid(zombie.si_pid, 0)


def send_signal(process: asyncio.subprocess.Process, number: int) -> None:
    """Send a signal, unless the process has ended.

    Process.send_signal may reap a child that is exiting. asyncio then reports the exit status 255.
    """
    with contextlib.suppress(ProcessLookupError):
        if process.returncode is None:
            os.kill(process.pid, number)
