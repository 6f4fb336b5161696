"""Child processes: a command line that ends with its parent, and signals to them."""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
from collections.abc import Collection, Sequence

# The child asks Linux to be killed with its parent, before it becomes the program. The parent
# may have died in between; then the child belongs to another process, and must not start.
#
# Other systems have no such request, so the child forks a watcher, which exits with the program.
# The watcher blocks signals to the process group, and closes its files: it must not keep a pipe
# open or hold a lock. On macOS, getpgid fails for a zombie too, unlike kill with signal 0.
_LAUNCHER = """
import os, signal, sys, time
parent, program = int(sys.argv[1]), os.getpid()
if sys.platform == "linux":
    import ctypes
    ctypes.CDLL(None, use_errno=True).prctl(1, signal.SIGKILL, 0, 0, 0)
if os.getppid() != parent:
    sys.exit("its parent is gone")
os.setsid()
if sys.platform != "linux":
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    if os.fork() == 0:
        try:
            os.closerange(0, max(map(int, os.listdir("/dev/fd"))) + 1)
            while os.getppid() == program:
                try:
                    os.getpgid(parent)
                except ProcessLookupError:
                    os.kill(program, signal.SIGKILL)
                time.sleep(0.1)
        finally:
            os._exit(0)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
os.execv(sys.argv[2], sys.argv[2:])
"""


def launched(command: Sequence[str], *, private: bool = False) -> list[str]:
    """The command line that starts ``command`` as a child of this process, in its own session.

    The child is killed when this process ends. Windows cannot run this command line.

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
