"""Finds a transaction that a crash has left unfinished at the end of an append-only file.

The file is read in blocks, because some file systems, such as virtiofs, cannot map it into memory.
"""

from __future__ import annotations

import os
from typing import BinaryIO

BLOCK_BYTES = 64 * 1024

_MULTI, _EXEC = b"*1\r\n$5\r\nMULTI\r\n", b"*1\r\n$4\r\nEXEC\r\n"
_LINE_END = b"\r\n"


def open_transaction_at(log: BinaryIO) -> int | None:
    """Return the offset of the log's last MULTI, if no EXEC follows and nothing is malformed."""
    last, log_bytes = _find_last(log, _MULTI), log.seek(0, os.SEEK_END)
    if last is None or _is_finished(log, last, log_bytes):
        return None
    # A payload can contain the same bytes, so only reading from the start shows a real command.
    log.seek(0)
    opened = None
    try:
        while True:
            head = log.read(len(_MULTI))
            begin = log.seek(-len(head), os.SEEK_CUR)
            _skip_entry(log, log_bytes)
            if head == _MULTI:
                opened = begin
            elif head.startswith(_EXEC):
                opened = None
    except EOFError:
        return opened
    except ValueError:
        # The server reports such damage itself.
        return None


def _find_last(file: BinaryIO, mark: bytes) -> int | None:
    """Return the offset of the last occurrence of ``mark`` in the file, or None."""
    for start in reversed(range(0, file.seek(0, os.SEEK_END), BLOCK_BYTES)):
        file.seek(start)
        # The mark may end in the next block.
        if (at := file.read(BLOCK_BYTES + len(mark) - 1).rfind(mark)) >= 0:
            return start + at
    return None


def _is_finished(log: BinaryIO, multi_at: int, log_bytes: int) -> bool:
    """Return whether whole commands lead from this MULTI to an EXEC that ends no payload."""
    log.seek(multi_at)
    try:
        while (head := log.read(len(_EXEC))) != _EXEC:
            log.seek(-len(head), os.SEEK_CUR)
            _skip_entry(log, log_bytes)
    except (EOFError, ValueError):
        return False
    return log.read(1) in {b"", b"*", b"#"}


def _skip_entry(log: BinaryIO, log_bytes: int) -> None:
    """Move past one command or timestamp; raise EOFError if the log ends before that."""
    line = _read_line(log)
    if line.startswith(b"#"):
        return
    for _ in range(_length(line, b"*")):
        size = _length(_read_line(log), b"$") + len(_LINE_END)
        # A damaged size may be too large for a seek.
        if size > log_bytes or log.seek(size, os.SEEK_CUR) > log_bytes:
            raise EOFError


def _read_line(log: BinaryIO) -> bytes:
    """Move past one line, and return at most its first block."""
    line = rest = log.readline(BLOCK_BYTES)
    while not rest.endswith(b"\n"):
        if not (rest := log.readline(BLOCK_BYTES)):
            raise EOFError
    return line


def _length(line: bytes, prefix: bytes) -> int:
    digits = line[1:].removesuffix(_LINE_END)
    if not line.startswith(prefix) or not digits.isdigit():
        raise ValueError(line)
    return int(digits)
