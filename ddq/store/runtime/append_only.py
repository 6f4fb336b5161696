"""Repairs the end of an append-only file after a power loss, before a server loads it.

The file is read in blocks, because some file systems, such as virtiofs, cannot map it into memory.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import BinaryIO

from ddq.store.runtime.privacy import LOG_FOLDER
from ddq.store.runtime.server_words import split_words
from ddq.store.runtime.stored_files import NO_TOPICS, last_write_ms

BLOCK_BYTES = 64 * 1024

_MULTI, _EXEC = b"*1\r\n$5\r\nMULTI\r\n", b"*1\r\n$4\r\nEXEC\r\n"
_LINE_END = b"\r\n"

_log = logging.getLogger(__name__)


class AllZerosError(Exception):
    """Removing the zeros would leave an empty store; the message says what to do."""


def trim_zeros(
    data: Path,
    server: Path,
    dirname: str | None = None,
    filename: str | None = None,
    *,
    may_empty: bool = False,
) -> None:
    """Remove the zeros at the end of the file that the server last appended to.

    A file system can persist a file's new size without its new contents. The server rejects such a
    file, although it loads a file that is cut short. Every command ends with a line break, so the
    zeros are never part of a complete command.

    Args:
        data: the data folder, which no running server may be using.
        server: the path of the Valkey or Redis binary.
        dirname, filename: the server's ``appenddirname`` and ``appendfilename``, if they are set.
        may_empty: whether another node has the data, so that none needs to remain.

    Raises:
        OSError: the file cannot be read or shortened.
        AllZerosError: the file has only zeros, and no earlier file has data. Nothing is changed.
    """
    manifest = manifest_of(data, dirname, filename)
    # Only an increment is trimmed. A base file is binary, and may end in zeros when intact.
    increments = _listed(manifest, "i")
    if not increments or not (path := increments.pop()).exists():
        return
    with path.open("r+b") as file:
        size = file.seek(0, os.SEEK_END)
        end = _end_of_contents(file, size)
        if end == size:
            return
        if not (end or may_empty or _has_data(server, _listed(manifest, "b"), increments)):
            raise AllZerosError(
                f"the append-only file {path} holds only zeros ({size} bytes), so its data is "
                f"lost; check the disk. To start empty, for example to restore a backup, move "
                f"{manifest.parent} away and start again"
            )
        file.truncate(end)
        os.fsync(file.fileno())
    _log.warning(
        "removed %(count)d zero bytes from the end of the append-only file %(path)s; its last "
        "writes did not reach the disk, as happens in a power loss",
        {"count": size - end, "path": str(path)},
    )


def trim_transaction(data: Path, dirname: str | None = None, filename: str | None = None) -> None:
    """Remove an unfinished transaction from the end of the log; see ``trim_zeros``.

    No server applies that transaction when it starts. But if the log ends within a command, most
    servers remove only that command, and append to the rest. The start after that would then apply
    the first half of a script.
    """
    increments = _listed(manifest_of(data, dirname, filename), "i")
    if not increments or not (path := increments[-1]).exists() or not path.stat().st_size:
        return
    with path.open("r+b") as file:
        size, end = file.seek(0, os.SEEK_END), open_transaction_at(file)
        if end is None:
            return
        file.truncate(end)
        os.fsync(file.fileno())
    _log.warning(
        "removed an unfinished transaction of %(count)d bytes from the end of the append-only file "
        "%(path)s; the rest of it did not reach the disk, as happens in a power loss",
        {"count": size - end, "path": str(path)},
    )


def manifest_of(data: Path, dirname: str | None, filename: str | None) -> Path:
    """Return the file that lists the parts of the log; see ``trim_zeros``."""
    return data / (dirname or LOG_FOLDER) / f"{filename or 'appendonly.aof'}.manifest"


def _has_data(server: Path, bases: list[Path], increments: list[Path]) -> bool:
    """Return whether the earlier files hold data. The real start reports an unreadable file."""
    return any(each.stat().st_size for each in increments) or any(
        last_write_ms(server, base) != NO_TOPICS for base in bases
    )


def _listed(manifest: Path, kind: str) -> list[Path]:
    """Return the manifest's base files ("b") or incremental files ("i"), oldest first."""
    try:
        rows = map(split_words, manifest.read_text(encoding="utf-8").split("\n"))
        entries = [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]
        names = [entry["file"] for entry in entries if entry.get("type") == kind]
    except (FileNotFoundError, KeyError, ValueError):
        # A new folder has no manifest, and the server reports a damaged manifest itself.
        return []
    return [manifest.parent / name for name in names]


def _end_of_contents(file: BinaryIO, end: int) -> int:
    while end:
        start = file.seek(max(0, end - BLOCK_BYTES))
        if contents := file.read(end - start).rstrip(b"\0"):
            return start + len(contents)
        end = start
    return 0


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
