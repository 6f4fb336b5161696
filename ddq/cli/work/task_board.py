"""Shared memory in which each child lists its running tasks, for the parent to read after a crash.

A message for each task would wake the parent thousands of times a second.
"""

from __future__ import annotations

import mmap
import os
import struct
from collections.abc import Sequence

from ddq.worker.execution import Execution, task_label
from ddq.worker.handlers import Ended
from ddq.worker.observer import Observer

_ROW = struct.Struct("256s256s256s")
"""The topic, the id and the start of the payload. A free row begins with a zero."""
BOARD_BYTES = 1024 * _ROW.size
"""Each child's share of the file. Tasks that find no free row are not listed."""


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
            lease = execution.job.lease
            at = self._rows[execution] = self._free.pop()
            _ROW.pack_into(self._shared, at, lease.topic.encode(), lease.id.encode(), lease.payload)

    def ended(self, ends: Sequence[Ended]) -> None:
        """Remove these tasks."""
        for execution, _ in ends:
            if (at := self._rows.pop(execution, None)) is not None:
                self._shared[at] = 0
                self._free.append(at)


def take_tasks(descriptor: int, number: int) -> list[str]:
    """Return the tasks of a child that has exited, and clear its board."""
    start, labels = (number - 1) * BOARD_BYTES, []
    rows = _ROW.iter_unpack(os.pread(descriptor, BOARD_BYTES, start))
    for index, (*names, payload) in enumerate(rows):
        if names[0][0]:
            topic, task_id = (name.rstrip(b"\0").decode(errors="replace") for name in names)
            labels.append(task_label(topic, task_id, payload))
            os.pwrite(descriptor, b"\0", start + index * _ROW.size)
    return labels
