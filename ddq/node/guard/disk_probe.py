"""Tests whether a data folder could store a promise now, without blocking the event loop."""

from __future__ import annotations

import asyncio
import errno
import os
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import TypeVar

from ddq.node.guard.settings import stored_promise
from ddq.node.local.config import NAME
from ddq.store.sickness import SLOW_S, Sickness

T = TypeVar("T")


def in_daemon_thread(function: Callable[[], T]) -> asyncio.Future[T]:
    """Run a function that may hang. A process would wait for asyncio's own threads at its exit."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 - raised where the future is awaited
            future.set_exception(error)

    threading.Thread(target=run, name="ddq disk", daemon=True).start()
    return asyncio.wrap_future(future)


class DiskProbe:
    """Repeats the steps of CONFIG REWRITE with a scratch file, one probe at a time.

    Attributes:
        promise: the promise that the folder held at the last successful probe.
        error: the operating system's reason, if the last probe failed.
    """

    def __init__(self, data: Path) -> None:
        self.promise: int | None = None
        self.error = ""
        self._data = data
        self._version: tuple[int, int] | None = None
        self._running: asyncio.Future[Sickness | None] | None = None

    async def run(self) -> Sickness | None:
        """Return the disk's sickness, after SLOW_S at the latest; None for a healthy disk."""
        if self._running is None or self._running.done():
            self._running = in_daemon_thread(self._probe)
        await asyncio.wait([self._running], timeout=SLOW_S)
        return self._running.result() if self._running.done() else Sickness.SLOW_DISK

    def _probe(self) -> Sickness | None:
        began_s = time.monotonic()
        try:
            self._write(self._read_config())
        except OSError as error:
            self.error = f"{self._data}: {error.strerror}"
            return Sickness.NO_PROMISE
        self.error = ""
        return Sickness.SLOW_DISK if time.monotonic() - began_s > SLOW_S else None

    def _read_config(self) -> int:
        """Update ``promise``, and return the size of ``node.conf``."""
        try:
            found = (self._data / NAME).stat()
        except FileNotFoundError:
            self.promise = self._version = None
            return 0
        if (version := (found.st_ino, found.st_mtime_ns)) != self._version:
            self.promise, self._version = stored_promise(self._data), version
        return found.st_size

    def _write(self, size_bytes: int) -> None:
        # The file has no name, because a file that vanishes makes `tar` and `cp -r` fail.
        with tempfile.TemporaryFile(dir=self._data) as file:
            file.write(b"#" * max(1, size_bytes))
            file.flush()
            os.fsync(file.fileno())
        folder = os.open(self._data, os.O_RDONLY)
        try:
            os.fsync(folder)
        except OSError as error:
            # Like the server, accept a file system that cannot sync folders.
            if error.errno not in {errno.EINVAL, errno.EBADF}:
                raise
        finally:
            os.close(folder)
