"""Simulates Windows: the name of the platform, and the absence of what only POSIX has."""

import asyncio
import contextlib
import errno
import os
import signal
import socket
import sys

import pytest

_ABSENT = {
    os: "fork register_at_fork setsid getsid getpgid killpg getuid geteuid fchmod fchown environb "
    "pread pwrite sysconf WNOHANG O_TMPFILE",
    signal: "SIGHUP SIGKILL SIGCHLD SIGQUIT SIGUSR1 SIGUSR2 SIGALRM SIGXCPU pthread_sigmask",
    socket: "SO_REUSEPORT",
    asyncio: "open_unix_connection start_unix_server",
}

AS_ON_WINDOWS = """
import os, grpc.aio, pydantic_settings, redis.asyncio, rich.console, structlog, typer
import asyncio; asyncio.new_event_loop().close()
from tests.support.windows import act_as_windows
(windows := act_as_windows()).__enter__()
"""
"""The start of a program. Libraries choose by platform at their import, and asyncio at its first
loop, so both come first."""


@contextlib.contextmanager
def act_as_windows():
    """Behave like Windows in the block. ``os.name`` stays, because pathlib depends on it."""
    if sys.platform == "win32":
        yield
        return
    open_path = os.open

    def open_file(path, *rest, **options):
        if os.path.isdir(path):  # noqa: PTH112 - the path may be bytes
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return open_path(path, *rest, **options)

    def no_handler(*_):
        raise NotImplementedError

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        patch.setattr(os, "open", open_file)
        patch.setattr(asyncio.SelectorEventLoop, "add_signal_handler", no_handler)
        for name in ("fcntl", "resource"):
            patch.setitem(sys.modules, name, None)
        for module, names in _ABSENT.items():
            for name in names.split():
                patch.delattr(module, name, raising=False)
        yield
