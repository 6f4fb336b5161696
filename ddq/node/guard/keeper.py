"""Runs the guard in a child process, restarts it if it dies, and ends it with the server.

The server stays the process that was started as ``ddq node``, so it gets that process's signals and
gives its exit status. The keeper is the server's child, and the guard is the keeper's child.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import signal
import stat
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, NoReturn, TypeAlias

RunGuard: TypeAlias = Callable[[bool], Coroutine[Any, Any, None]]
"""Runs a guard until cancelled. The argument is true for the node's first guard."""

_POLL_S = 0.2
_RESTART_S = 1.0
_STDERR = 2

_log = logging.getLogger(__name__)


def keep(server_pid: int, run_guard: RunGuard) -> None:
    """Keep a guard running until the server has exited."""
    # Leave the data folder, so that its disk can be unmounted as soon as the server has exited.
    os.chdir("/")
    _drop_sockets()
    # The garbage collector would otherwise copy the memory that both processes share.
    gc.freeze()
    is_first = True
    while os.getppid() == server_pid:
        try:
            pid = os.fork()
        except OSError as error:
            _log.error("cannot start the guard of this data node yet: %(error)s", {"error": error})
            time.sleep(_RESTART_S)
            continue
        if pid == 0:
            _run(server_pid, run_guard, is_first=is_first)
        while (ended := os.waitpid(pid, os.WNOHANG))[0] == 0 and os.getppid() == server_pid:
            time.sleep(_POLL_S)
        if ended[0] == 0:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
        elif os.getppid() == server_pid:
            _log.error(
                "the guard of this data node exited with status %(status)d, and is restarted",
                {"status": os.waitstatus_to_exitcode(ended[1])},
            )
            time.sleep(_RESTART_S)
        is_first = False


def _drop_sockets() -> None:
    """Close the connections that the gate accepted in its last moment, and never served.

    A Sentinel would wait on such a connection, and consider the node down.
    """
    with Path(os.devnull).open("rb") as nothing, contextlib.suppress(OSError):
        for number in [int(path.name) for path in Path("/dev/fd").iterdir()]:
            with contextlib.suppress(OSError):
                if number > _STDERR and stat.S_ISSOCK(os.fstat(number).st_mode):
                    # Keep the number in use, because the socket's object may still close it.
                    os.dup2(nothing.fileno(), number)


def _run(server_pid: int, run_guard: RunGuard, *, is_first: bool) -> NoReturn:
    async def until_exited() -> None:
        task = asyncio.create_task(run_guard(is_first))
        # Watch the server here too, in case the keeper is killed.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            while not (await asyncio.wait([task], timeout=_RESTART_S))[0]:
                os.kill(server_pid, 0)
        if task.done():
            task.result()

    try:
        asyncio.run(until_exited())
    except Exception:  # noqa: BLE001 - logged, and the keeper starts another guard
        _log.exception("the guard of this data node failed")
    finally:
        os._exit(1)
