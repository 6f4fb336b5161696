"""Where `ddq enqueue` takes payloads from: the command line, files, folders, lines, stdin."""

from __future__ import annotations

import codecs
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import BinaryIO

from ddq.cli.common.exits import CommandError, ExitCode
from ddq.config import LIMITS
from ddq.text import encoding_of

STDIN = Path("-")
# A byte order mark before the largest payload, the end of its line behind it, and one more.
_LINE_MAX_BYTES = len(codecs.BOM_UTF8) + LIMITS.payload_max_bytes + len(b"\r\n") + 1
_UNMARKED_UTF16 = re.compile(rb"\0?(?:(?:[^\0]\0){4}|(?:[^\0]\0)+\n)")


@dataclass(frozen=True, slots=True)
class Source:
    """One payload, and a name for it that is the same the next time.

    Attributes:
        payload: None if it is larger than a task may carry.
    """

    name: str
    payload: bytes | None


def from_file(path: Path, name: str | None = None) -> Source:
    """The whole of a file, or of stdin for ``-``."""
    if path == STDIN:
        return _bounded("-", sys.stdin.buffer)
    try:
        with path.open("rb") as file:
            return _bounded(name or str(path), file)
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}", ExitCode.USAGE) from None


def from_folder(folder: Path) -> Iterator[Source]:
    """Each file below a folder, in the order of their paths."""
    if not folder.is_dir():
        raise CommandError(f"{folder} is not a folder", ExitCode.USAGE)
    for path in sorted(path for path in folder.rglob("*") if path.is_file()):
        yield from_file(path, path.relative_to(folder).as_posix())


def from_lines(path: Path, *, skip_blank: bool = False) -> Iterator[Source]:
    """Each line of a file, or of stdin for ``-``, without its end.

    Args:
        skip_blank: leave out lines that hold nothing but white space.
    """
    if path == STDIN:
        yield from _lines("-", sys.stdin.buffer, skip_blank=skip_blank)
        return
    try:
        with path.open("rb") as file:
            yield from _lines(str(path), file, skip_blank=skip_blank)
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}", ExitCode.USAGE) from None


def _bounded(name: str, file: BinaryIO) -> Source:
    """Reads no more than it takes to see that it is too much."""
    payload = file.read(LIMITS.payload_max_bytes + 1)
    return Source(name, payload if len(payload) <= LIMITS.payload_max_bytes else None)


def _lines(name: str, file: BinaryIO, *, skip_blank: bool) -> Iterator[Source]:
    number = 0
    try:
        for number, line in enumerate(_split(_pieces(name, file)), 1):
            payload = line.removesuffix(b"\r")
            if len(payload) > LIMITS.payload_max_bytes:
                yield Source(f"{name}:{number}", None)
            elif payload.strip() or not skip_blank:
                yield Source(f"{name}:{number}", payload)
    except UnicodeDecodeError as error:
        raise CommandError(
            f"{name} is not valid {error.encoding.upper()} after line {number}; save it as UTF-8",
            ExitCode.USAGE,
        ) from None


def _pieces(name: str, file: BinaryIO) -> Iterator[bytes]:
    """Read a file in pieces of limited size, converting UTF-16 and UTF-32 to UTF-8."""
    pieces = iter(lambda: file.readline(_LINE_MAX_BYTES), b"")
    first = next(pieces, b"")
    if (encoding := encoding_of(first)) != "utf-8-sig":
        return map(str.encode, codecs.iterdecode(chain([first], pieces), encoding))
    if _UNMARKED_UTF16.match(first):
        raise CommandError(
            f"{name} looks like UTF-16 without a byte order mark; save it as UTF-8, or use --file "
            "for a binary payload",
            ExitCode.USAGE,
        )
    return chain([first.removeprefix(codecs.BOM_UTF8)], pieces)


def _split(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Yield each line; of one that is too large, only enough to show that."""
    start = b""
    for piece in pieces:
        start += piece
        if b"\n" in piece or len(start) >= _LINE_MAX_BYTES:
            break
    # Spreadsheets on macOS end lines with CR alone. In a file with LF, a CR within a line is data.
    end = b"\r" if b"\n" not in start and b"\r" in start[:-1] else b"\n"
    rest = b""
    for piece in chain([start], pieces):
        *lines, rest = (rest[:_LINE_MAX_BYTES] + piece).split(end)
        yield from lines
    if rest:
        yield rest
