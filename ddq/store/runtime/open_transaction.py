"""Finds a transaction that a crash has left unfinished at the end of an append-only file."""

from __future__ import annotations

import mmap

_MULTI, _EXEC = b"*1\r\n$5\r\nMULTI\r\n", b"*1\r\n$4\r\nEXEC\r\n"
_LINE_END = b"\r\n"


def open_transaction_at(log: mmap.mmap) -> int | None:
    """Return the offset of the log's last MULTI, if no EXEC follows and nothing is malformed."""
    last = log.rfind(_MULTI)
    if last < 0 or _is_finished(log, last):
        return None
    # A payload can contain the same bytes, so only reading from the start shows a real command.
    log.seek(0)
    opened = None
    try:
        while True:
            begin = log.tell()
            _skip_entry(log)
            head = log[begin : begin + len(_MULTI)]
            if head == _MULTI:
                opened = begin
            elif head.startswith(_EXEC):
                opened = None
    except EOFError:
        return opened
    except ValueError:
        # The server reports such damage itself.
        return None


def _is_finished(log: mmap.mmap, multi_at: int) -> bool:
    """Return whether whole commands lead from this MULTI to an EXEC that ends no payload."""
    log.seek(multi_at)
    try:
        while log[log.tell() : log.tell() + len(_EXEC)] != _EXEC:
            _skip_entry(log)
    except (EOFError, ValueError):
        return False
    return log.read(len(_EXEC) + 1).removeprefix(_EXEC) in {b"", b"*", b"#"}


def _skip_entry(log: mmap.mmap) -> None:
    """Move past one command or timestamp; raise EOFError if the log ends before that."""
    line = _read_line(log)
    if line.startswith(b"#"):
        return
    for _ in range(_length(line, b"*")):
        size = _length(_read_line(log), b"$") + len(_LINE_END)
        if log.tell() + size > len(log):
            raise EOFError
        log.seek(log.tell() + size)


def _read_line(log: mmap.mmap) -> bytes:
    line = log.readline()
    if not line.endswith(b"\n"):
        raise EOFError
    return line


def _length(line: bytes, prefix: bytes) -> int:
    digits = line[1:].removesuffix(_LINE_END)
    if not line.startswith(prefix) or not digits.isdigit():
        raise ValueError(line)
    return int(digits)
