"""Shared memory in which each child lists its running tasks, for after a crash or a freeze.

A message for each task would wake the parent thousands of times a second.
"""

from __future__ import annotations

import math
import mmap
import os
import struct
import tempfile
import time
from collections.abc import Sequence
from typing import IO, NamedTuple

from ddq.worker.execution import Execution, task_label
from ddq.worker.handlers import Ended
from ddq.worker.observer import Observer

_ROW = struct.Struct("256s256s240sdd")
"""The topic, the id, the payload's start, and the times of a Row. A free row begins with a zero."""
BOARD_BYTES = 1024 * _ROW.size
"""Each child's share of the file. Tasks that find no free row are not listed."""


class Row(NamedTuple):
    """A running task.

    Attributes:
        end_s: when it exceeds its max_run, by the machine's monotonic clock.
    """

    label: str
    end_s: float
    lease_s: float


class TaskBoard(Observer):
    """The part of the parent's file that belongs to the child with this number."""

    def __init__(self, descriptor: int, number: int) -> None:
        os.set_inheritable(descriptor, False)
        self._shared = mmap.mmap(descriptor, BOARD_BYTES, offset=(number - 1) * BOARD_BYTES)
        self._free = [*reversed(range(0, BOARD_BYTES, _ROW.size))]
        self._rows: dict[Execution, int] = {}

    def starting(self, executions: Sequence[Execution]) -> None:
        """List these tasks."""
        for execution in executions[: len(self._free)]:
            self._write(execution, self._free.pop())

    def passed(self, returned: Execution, successor: Execution) -> None:
        """List a task in the row of its predecessor."""
        if (at := self._rows.pop(returned, None)) is not None:
            self._write(successor, at)

    def _write(self, execution: Execution, at: int) -> None:
        lease, limit = execution.job.lease, execution.job.max_run
        end_s = time.monotonic() + limit.total_seconds() if limit else math.inf
        self._rows[execution] = at
        names = lease.topic.encode(), lease.id.encode()
        _ROW.pack_into(self._shared, at, *names, lease.payload, end_s, execution.lease_s)

    def ended(self, ends: Sequence[Ended]) -> None:
        """Remove these tasks."""
        for execution, _ in ends:
            if (at := self._rows.pop(execution, None)) is not None:
                self._shared[at] = 0
                self._free.append(at)


def board_file(children_count: int) -> IO[bytes]:
    """Return a file without a name that has a board for each child."""
    # A container may have no writable folder.
    has_memfd = hasattr(os, "memfd_create")
    file = os.fdopen(os.memfd_create("ddq"), "r+b") if has_memfd else tempfile.TemporaryFile()  # noqa: SIM115 - the caller closes it
    file.truncate(children_count * BOARD_BYTES)
    return file


def read_board(descriptor: int, number: int) -> list[Row]:
    """Return the tasks of a child that is frozen or has exited."""
    rows = _ROW.iter_unpack(os.pread(descriptor, BOARD_BYTES, (number - 1) * BOARD_BYTES))
    return [
        Row(task_label(_text(topic), _text(task_id), payload), *times_s)
        for topic, task_id, payload, *times_s in rows
        if topic[0]
    ]


def clear_board(descriptor: int, number: int) -> None:
    """Empty the board of a child that has exited."""
    os.pwrite(descriptor, bytes(BOARD_BYTES), (number - 1) * BOARD_BYTES)


def _text(field: bytes) -> str:
    return field.rstrip(b"\0").decode(errors="replace")
