"""Starts the helper process, and connects to it. Forked processes share their parent's helper."""

import contextlib
import dataclasses
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import weakref
from pathlib import Path
from typing import Any

from kombu.exceptions import KombuError, OperationalError

from ddq.celery import frames
from ddq.celery.settings import Settings

SLACK_S = 30.0
"""The time for the helper to start, beyond the timeout of a call."""
GATES_MAX_COUNT = 32
"""Each call in flight takes two file descriptors, and a gevent pool starts thousands of tasks."""
_PATH_MAX_BYTES = 64
"""A socket's whole path may have about 100 bytes."""

# A warm shutdown still needs the helper, and a service manager signals all processes at once.
_PROGRAM = """
import json, signal, sys
for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
    signal.signal(number, signal.SIG_IGN)
orders = json.loads(sys.stdin.readline())
sys.path[:] = orders.pop("path")
from ddq.celery.helper.main import main
main(**orders)
"""


class Link:
    """One connection to a helper."""

    def __init__(self, path: str) -> None:
        self.path, self.pid = path, os.getpid()
        self._buffer, self._lock = bytearray(), threading.RLock()
        self.socket = socket.socket(socket.AF_UNIX)
        # Each direction has its own timeout.
        self._writer = self.socket.dup()
        self._writer.settimeout(SLACK_S)
        _links.add(self)
        try:
            self._writer.connect(path)
        except OSError as error:
            self.close()
            raise ConnectionError(f"cannot reach ddq's helper process: {error}") from None

    def send(self, *fields: object, body: bytes = b"") -> None:
        """Send a frame."""
        with self._lock:
            try:
                self._writer.sendall(frames.pack(*fields, body=body))
            except BaseException:
                self.close()  # A part of the frame may have been sent.
                raise

    def buffered(self) -> frames.Frame | None:
        """Return a frame that has been read already, if there is one."""
        return frames.unpack(self._buffer)

    def read(self, timeout_s: float | None) -> None:
        """Read some bytes, or raise TimeoutError or ConnectionError."""
        self.socket.settimeout(timeout_s)
        try:
            data = self.socket.recv(1 << 16)
        except BlockingIOError:
            raise TimeoutError from None
        if not data:
            raise ConnectionError("ddq's helper process has exited; see its output on stderr")
        self._buffer += data

    def receive(self, timeout_s: float | None) -> frames.Frame:
        """Return the next frame."""
        while (frame := self.buffered()) is None:
            self.read(timeout_s)
        return frame

    def close(self) -> None:
        """Close this process's end of the connection."""
        self.socket.close()
        self._writer.close()


@dataclasses.dataclass
class _Shared:
    """The state of this process. A fork keeps only the helpers."""

    pid: int = dataclasses.field(default_factory=os.getpid)
    starting: Any = dataclasses.field(default_factory=lambda: threading.RLock())  # noqa: PLW0108 - gevent may patch it later
    gates: Any = dataclasses.field(default_factory=lambda: threading.Semaphore(GATES_MAX_COUNT))
    idle: dict[str, list[Link]] = dataclasses.field(default_factory=dict)


_helpers: dict[Settings, tuple[str, subprocess.Popen[bytes]]] = {}
_links = weakref.WeakSet[Link]()
_shared = _Shared()


def _own() -> _Shared:
    """Return this process's state. uWSGI can fork without running Python's hooks."""
    global _shared
    if _shared.pid != os.getpid():
        _shared = _Shared()
        # Otherwise the helper would not notice the parent's death, and keep renewing its leases.
        for link in [*_links]:
            link.close()
    return _shared


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_own)


def gates() -> Any:
    """Return the semaphore of the tasks that ask whether they may start."""
    return _own().gates


def helper_path(settings: Settings, *, check: bool = False) -> str:
    """Return the path of the helper's socket. Start a helper if there is none, or it is gone."""
    with _own().starting:
        if check and settings in _helpers:
            try:
                Link(_helpers[settings][0]).close()
            except ConnectionError:
                path, process = _helpers.pop(settings)
                with contextlib.suppress(OSError, subprocess.TimeoutExpired):
                    process.communicate(timeout=0)
                remove_socket(path)
        if settings not in _helpers:
            _helpers[settings] = _start(settings)
        return _helpers[settings][0]


def remove_socket(path: str) -> None:
    """Remove a helper's socket with its folder."""
    with contextlib.suppress(OSError):
        Path(path).unlink()
        Path(path).parent.rmdir()


def _start(settings: Settings) -> tuple[str, subprocess.Popen[bytes]]:
    if sys.platform == "win32":
        # Not an OSError, which Celery would take for an outage and retry.
        raise KombuError(
            "ddq's Celery transport does not work on Windows; run the application in WSL or in a "
            "container"
        )
    parent = None if len(os.fsencode(tempfile.gettempdir())) <= _PATH_MAX_BYTES else "/tmp"  # noqa: S108
    # Only this user can enter the folder.
    path = str(Path(tempfile.mkdtemp(prefix="ddq-celery-", dir=parent), "socket"))
    try:
        with socket.create_server(path, family=socket.AF_UNIX, backlog=1024) as listener:
            Path(path).chmod(0o600)
            # The helper exits after all processes that hold its stdin, and all its connections.
            process = subprocess.Popen(
                [_python(), "-P", "-c", _PROGRAM, "ddq-celery-helper"],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=[listener.fileno()],
                start_new_session=True,
            )
            # Not as arguments, since other users can read those, and the settings may have a token.
            orders = {"listener": listener.fileno(), "settings": dataclasses.asdict(settings)}
        assert process.stdin is not None
        process.stdin.write(json.dumps(orders | {"path": [*map(str, sys.path)]}).encode() + b"\n")
        process.stdin.flush()
    except OSError:
        remove_socket(path)
        raise
    return path, process


def _python() -> str:
    """Return the interpreter. Under uWSGI and mod_wsgi, sys.executable is the web server."""
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    if Path(sys.executable or "").name.lower().startswith("python"):
        return sys.executable
    found = (Path(prefix, "bin", name) for prefix in (sys.prefix, sys.base_prefix))
    return str(next(filter(Path.exists, found), name))


def call(path: str, timeout_s: float | None, *fields: object, body: bytes = b"") -> frames.Frame:
    """Make one call to a helper, and return the fields and the body of its reply.

    Raises:
        ConnectionError: the helper is gone.
        OperationalError: the server has not confirmed the call in time, or is full.
        KombuError: the server has rejected the call, and a retry would not help.
    """
    idle = _own().idle.setdefault(path, [])
    try:
        link = idle.pop()
    except IndexError:
        link = Link(path)
    try:
        link.send(*fields, body=body)
        (kind, *values), reply = link.receive(timeout_s and timeout_s + SLACK_S)
    except BaseException as error:
        # Also after a soft time limit: the next call must not read this call's reply.
        link.close()
        if isinstance(error, TimeoutError):
            raise OperationalError("ddq's helper process does not respond") from None
        raise
    idle.append(link)
    if kind != "ok":
        raise (OperationalError if kind == "outage" else KombuError)(*values)
    return values, reply
