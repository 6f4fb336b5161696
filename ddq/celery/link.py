"""Connects to the helper process."""

import dataclasses
import os
import socket
import threading
import weakref
from typing import Any

from kombu.exceptions import KombuError, OperationalError

from ddq.celery import frames

SLACK_S = 30.0
"""The time for the helper to start, beyond the timeout of a call."""
GATES_MAX_COUNT = 32
"""Each call in flight takes two file descriptors, and a gevent pool starts thousands of tasks."""


class FullError(OperationalError):  # type: ignore[misc]
    """The store or the topic has no room for a message."""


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

    def read(self, timeout_s: float | None, *, one_frame: bool = False) -> None:
        """Read some bytes, or raise TimeoutError or ConnectionError.

        With ``one_frame``, the socket stays readable while further frames wait.
        """
        self.socket.settimeout(timeout_s)
        try:
            data = self.socket.recv(frames.missing_bytes(self._buffer) if one_frame else 1 << 16)
        except BlockingIOError:
            raise TimeoutError from None
        if not data:
            raise ConnectionError("ddq's helper process has exited; see its output on stderr")
        self._buffer += data
        if one_frame and len(self._buffer) == frames.HEAD.size:
            self.read(timeout_s, one_frame=True)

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


_links = weakref.WeakSet[Link]()
_shared = _Shared()


def _own() -> _Shared:
    """Return this process's state. uWSGI can fork without running Python's hooks."""
    global _shared
    if _shared.pid != os.getpid():
        _shared = _Shared()
        # Otherwise the helper would not notice the parent's death, and keep renewing its leases.
        close_all()
    return _shared


def close_all() -> None:
    """Close this process's connections to all helpers."""
    for link in [*_links]:
        link.close()


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_own)


def gates() -> Any:
    """Return the semaphore of the tasks that ask whether they may start."""
    return _own().gates


def starting() -> Any:
    """Return the lock of the thread that starts a helper."""
    return _own().starting


def _idle_link(path: str) -> Link:
    try:
        return _own().idle.setdefault(path, []).pop()
    except IndexError:
        return Link(path)


def tell(path: str, *fields: object) -> None:
    """Make a call that has no reply, or raise OSError."""
    link = _idle_link(path)
    link.send(*fields)
    _own().idle[path].append(link)


def call(path: str, timeout_s: float | None, *fields: object, body: bytes = b"") -> frames.Frame:
    """Make one call to a helper, and return the fields and the body of its reply.

    Raises:
        ConnectionError: the helper is gone.
        OperationalError: the server has not confirmed the call in time, or is full.
        KombuError: the server has rejected the call, and a retry would not help.
    """
    link = _idle_link(path)
    try:
        link.send(*fields, body=body)
        try:
            (kind, *values), reply = link.receive(timeout_s and timeout_s + SLACK_S)
        except TimeoutError:
            # After a task has blocked it, eventlet fires its timeouts before it reads any socket.
            (kind, *values), reply = link.receive(0)
    except BaseException as error:
        # Also after a soft time limit: the next call must not read this call's reply.
        link.close()
        if isinstance(error, TimeoutError):
            raise OperationalError("ddq's helper process does not respond") from None
        raise
    _own().idle[path].append(link)
    if kind != "ok":
        raise {"outage": OperationalError, "full": FullError}.get(kind, KombuError)(*values)
    return values, reply
