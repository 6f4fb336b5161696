"""Where `ddq enqueue` takes payloads from: the command line, files, folders, lines, stdin.

Each reader takes an event that a signal sets. It then reads once more, and raises Stopped.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from io import FileIO
from itertools import chain
from pathlib import Path
from threading import Event

from ddq.base.text import check_text, decoder
from ddq.cli.common.exits import UsageError
from ddq.config import LIMITS

STDIN = Path("-")
_LINE_MAX_MIB = 16
"""A longer line ends the input, because it may be endless. A shorter one can fail separately."""
_PIECE_BYTES = 64 * 1024
"""The capacity of a pipe, so that the last read empties it."""
_SIGNAL_LAG_S = 0.1
"""Ctrl-C also stops a pipe's writer, and the end of the pipe can arrive before the signal."""


class Stopped(Exception):  # noqa: N818 - not an error
    """A signal has ended the input. An incomplete line or file is not a payload."""


@dataclass(frozen=True, slots=True)
class Source:
    """One payload, and a name for it that is the same the next time.

    Attributes:
        payload: None if it is larger than a task may carry.
    """

    name: str
    payload: bytes | None


def from_file(path: Path, stop: Event, name: str | None = None) -> Source:
    """Return the bytes of a file, or of stdin for ``-``."""
    payload = b""
    with _opened(path) as file:
        for piece in _pieces(file, stop):
            payload += piece
            if len(payload) > LIMITS.payload_max_bytes:
                break
    return _source(name or str(path), payload)


def from_folder(folder: Path, stop: Event) -> Iterator[Source]:
    """Yield each file below a folder, in the order of their paths."""
    if not folder.is_dir():
        raise UsageError(f"{folder} is not a folder")
    for path in sorted(path for path in folder.rglob("*") if path.is_file()):
        yield from_file(path, stop, path.relative_to(folder).as_posix())


def from_lines(path: Path, stop: Event, *, skip_blank: bool = False) -> Iterator[Source]:
    """Yield each line of a text file, or of stdin for ``-``, without its end.

    Args:
        skip_blank: leave out lines that hold nothing but white space.
    """
    with _opened(path) as file:
        if _is_regular(file):
            # Check all lines first, so that the corrected file can be enqueued without duplicates.
            start = file.tell()
            for _ in _lines(path, _pieces(file, stop)):
                pass
            file.seek(start)
        for number, line in enumerate(_lines(path, _pieces(file, stop)), 1):
            payload = line.encode()
            if payload.strip() or not skip_blank:
                yield _source(f"{path}:{number}", payload)


def _source(name: str, payload: bytes) -> Source:
    return Source(name, payload if len(payload) <= LIMITS.payload_max_bytes else None)


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[FileIO]:
    if path == STDIN and sys.stdin is None:
        raise UsageError("cannot read stdin: it is closed")
    try:
        # Unbuffered: Python cannot exit while a thread waits in sys.stdin.buffer.
        target = sys.stdin.fileno() if path == STDIN else path
        with open(target, "rb", buffering=0, closefd=path != STDIN) as file:
            yield file
    except OSError as error:
        name = "stdin" if path == STDIN else path
        raise UsageError(f"cannot read {name}: {error.strerror or error}") from None


def _is_regular(file: FileIO) -> bool:
    return stat.S_ISREG(os.fstat(file.fileno()).st_mode)


def _pieces(file: FileIO, stop: Event) -> Iterator[bytes]:
    """Yield the bytes of a file as they arrive."""
    is_last = stop.is_set()
    while piece := file.read(_PIECE_BYTES):
        yield piece
        if is_last:
            raise Stopped
        is_last = stop.is_set()
    if piece is None:
        raise OSError(errno.EAGAIN, "it is in non-blocking mode; pipe it through cat")
    if stop.wait(0 if _is_regular(file) else _SIGNAL_LAG_S):
        raise Stopped


def _lines(path: Path, pieces: Iterator[bytes]) -> Iterator[str]:
    decode = decoder().decode
    number, line = 1, ""
    for piece in chain(pieces, [b""]):
        for index, part in enumerate(decode(piece, final=not piece).split("\n")):
            if index:
                yield line
                number, line = number + 1, ""
            check_text(part, path, number)
            line += part
        if len(line) > _LINE_MAX_MIB * 2**20:
            problem = f"line {number} is longer than {_LINE_MAX_MIB} MiB; give one task per line"
            raise OSError(errno.EFBIG, problem)
    if line:
        yield line
