"""Opens the place that a backup is written to or read from: a file, a pipe or a standard stream."""

from __future__ import annotations

import asyncio
import contextlib
import io
import os
import secrets
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from ddq.errors import AlreadyExists, DdqError, InvalidArgument

STDIN, STDOUT = Path("/dev/stdin"), Path("/dev/stdout")
"""The standard streams, also on a system that does not have these paths."""


def is_stdout(path: Path) -> bool:
    """Return whether a path names the standard output."""
    return path in {STDOUT, Path("/dev/fd/1"), Path("/proc/self/fd/1")}


def is_stream(path: Path) -> bool:
    """Return whether a backup is written to ``path`` directly, instead of replacing a file."""
    return is_stdout(path) or path.is_fifo()


@contextlib.contextmanager
def output(path: Path, *, overwrite: bool) -> Iterator[IO[bytes]]:
    """Yield the standard output, a pipe, or a file as new_file does.

    Raises:
        DdqError: the path cannot hold a backup, or a write failed.
    """
    if not is_stream(path):
        with new_file(path, overwrite=overwrite) as file:
            yield file
        return
    with _writing(path), _Stream(_open_stream(path), "wb") as stream:
        yield stream
        if stat.S_ISREG(os.fstat(stream.fileno()).st_mode):
            os.fsync(stream.fileno())


@contextlib.contextmanager
def cut_off_if_cancelled(file: IO[bytes]) -> Iterator[None]:
    """Write nothing more to a stream after a cancellation: its reader may be stalled or gone."""
    try:
        yield
    except asyncio.CancelledError:
        if isinstance(file, _Stream):
            file.cut_off()
        raise


async def last_chance_to_cancel(file: IO[bytes]) -> None:
    """Sync a file, and let a cancellation arrive before the file replaces an earlier backup."""
    if not isinstance(file, _Stream):
        file.flush()
        os.fsync(file.fileno())
        await asyncio.sleep(0)


def _open_stream(path: Path) -> int:
    if not is_stdout(path):
        return os.open(path, os.O_WRONLY)
    if sys.__stdout__ is None or os.isatty(1):
        raise InvalidArgument(
            "the standard output is a terminal or closed; redirect it, or give the name of a file"
        )
    written = os.fstat(1)
    if not stat.S_ISCHR(written.st_mode) and os.path.samestat(written, os.fstat(2)):
        raise InvalidArgument("messages on stderr would damage the backup on stdout; remove `2>&1`")
    return os.dup(1)


class _Stream(io.FileIO):
    """Writes front to back, and discards everything after a failed or interrupted write."""

    _has_failed = False

    def cut_off(self) -> None:
        self._has_failed = True

    def seek(self, *_: int) -> int:
        # In a file opened with `>>`, zipfile's corrections of its headers would land at the end.
        raise io.UnsupportedOperation("seek")

    def write(self, data: Any) -> int:
        if not self._has_failed:
            # After a signal, zipfile writes its directory and would block on a full pipe again.
            self._has_failed = True
            rest = memoryview(data)
            while rest:
                rest = rest[os.write(self.fileno(), rest) :]
            self._has_failed = False
        return len(data)


@contextlib.contextmanager
def _writing(path: Path) -> Iterator[None]:
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as error:
        raise DdqError(
            f"cannot write {path}: {error.strerror or error}; the backup was not saved"
        ) from None


@contextlib.contextmanager
def new_file(path: Path, *, overwrite: bool) -> Iterator[IO[bytes]]:
    """Yield a private file that appears at ``path`` only once it is complete and synced.

    Raises:
        AlreadyExists: the path exists, and ``overwrite`` is false.
        InvalidArgument: the path cannot hold a regular file.
        DdqError: a write failed.
    """

    def require_free() -> None:
        if not overwrite and target.exists():
            raise AlreadyExists(f"{path} exists; choose another name, or give --overwrite")

    target = Path(os.path.realpath(path))
    if os.path.lexists(target) and not target.is_file():
        raise InvalidArgument(f"{path} is not a regular file; give the name of a file or a pipe")
    require_free()
    partial = target.with_name(f"{target.name[:50]}.{secrets.token_hex(4)}.partial")
    try:
        unnamed = _open_unnamed(target.parent)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0)
        descriptor = os.open(partial, flags, 0o600) if unnamed is None else unnamed
    except OSError as error:
        raise InvalidArgument(f"cannot write in {target.parent}: {error.strerror}") from None
    try:
        with _writing(path), os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
            if unnamed is not None:
                # Without src_dir_fd, Python calls link(), which does not follow the path in /proc.
                os.link(f"/proc/self/fd/{unnamed}", partial, src_dir_fd=unnamed)
        require_free()
        partial.replace(target)
    finally:
        partial.unlink(missing_ok=True)
    if sys.platform == "win32":
        return  # It cannot open a folder to sync it.
    folder = os.open(target.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


def _open_unnamed(folder: Path) -> int | None:
    """Open a file that not even SIGKILL leaves behind; return None where the system has none."""
    if hasattr(os, "O_TMPFILE") and Path("/proc/self/fd").is_dir():
        with contextlib.suppress(OSError):
            return os.open(folder, os.O_TMPFILE | os.O_RDWR, 0o600)
    return None


def open_input(path: Path) -> IO[bytes]:
    """Open a file, a pipe or the standard input.

    Raises:
        InvalidArgument: the path cannot be read, or is a terminal.
    """
    try:
        file = os.fdopen(0, "rb", closefd=False) if path == STDIN else path.open("rb")
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}") from None
    if file.isatty():
        file.close()
        raise InvalidArgument(f"{path} is a terminal; pipe the backup in, or give its file name")
    return file


@contextlib.contextmanager
def rewound(path: Path, file: IO[bytes], start: bytes) -> Iterator[IO[bytes]]:
    """Yield the input from its beginning as a seekable file; a pipe is copied to an unnamed file.

    Args:
        start: the bytes that were already read from ``file``.
    """
    if file.seekable():
        file.seek(-len(start), os.SEEK_CUR)
        yield file
        return
    with contextlib.ExitStack() as stack:
        try:
            # Closing flushes, and so fails again on a full disk.
            with contextlib.ExitStack() as filling:
                copy = filling.enter_context(tempfile.TemporaryFile())
                copy.write(start)
                shutil.copyfileobj(file, copy)
                copy.seek(0)
                stack.push(filling.pop_all())
        except OSError as error:
            raise DdqError(
                f"cannot copy {path} to a temporary file: {error.strerror}; set TMPDIR to a "
                "folder with room for the backup, or give a file instead of a pipe"
            ) from None
        yield copy
