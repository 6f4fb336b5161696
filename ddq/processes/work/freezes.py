"""The parent kills a frozen child. No thread can do that while a task holds the GIL."""

from __future__ import annotations

import asyncio
import logging
import signal
import time
from collections.abc import Sequence

from ddq.processes.child_handle import Child
from ddq.processes.work.child import STATS_PERIOD_S, dump_signal
from ddq.processes.work.task_board import Row, read_board

log = logging.getLogger("ddq.worker")

FROZEN_S = 5.0
"""A child whose worker has sent no report for this long is frozen."""
DUMP_S = 1.0
"""The time that a child gets to print its stacks."""


def is_overdue(tasks: Sequence[Row], now_s: float, silent_s: float) -> bool:
    """Return whether a frozen child has to be killed for the sake of its tasks' max_run.

    A task that is within its limit may be the one that holds the GIL. It gets time until a lease
    may expire, since a retry could then start beside the task that is beyond its limit.
    """
    are_late = [now_s >= task.end_s + FROZEN_S for task in tasks]
    return any(are_late) and (all(are_late) or silent_s >= min(each.lease_s for each in tasks) / 2)


class FreezeWatch:
    """Follows the reports of one child.

    Attributes:
        stop_by_s: from then on, a frozen child is killed whatever its tasks are.
    """

    def __init__(self, child: Child, board_fd: int) -> None:
        self._child, self._board_fd = child, board_fd
        self._beats: object = None
        self._silent_s = 0.0
        self.stop_by_s = float("inf")

    @property
    def is_working(self) -> bool:
        """Whether the child's worker has started, has not finished, and is not frozen."""
        return self._has_worker and self._silent_s < FROZEN_S

    @property
    def _has_worker(self) -> bool:
        return "beats" in self._child.report and "drained" not in self._child.report

    def check(self) -> None:
        """Kill the child if it is frozen for too long. Call this every STATS_PERIOD_S."""
        child, now_s = self._child, time.monotonic()
        beats, self._beats = self._beats, child.report.get("beats")
        # Counted in checks, so that a pause of the container or the machine does not count.
        self._silent_s = self._silent_s + STATS_PERIOD_S if beats == self._beats else 0.0
        if self.is_working or not self._has_worker:
            return
        if now_s >= self.stop_by_s:
            reason = "the grace period is over"
        elif is_overdue(read_board(self._board_fd, child.number), now_s, self._silent_s):
            reason = "a task is beyond its max_run"
        else:
            return
        log.error(
            "killing process %(number)d (pid %(pid)d): it is frozen, and %(reason)s; look in its "
            "stacks for code that holds the GIL",
            {"number": child.number, "pid": child.pid, "reason": reason},
        )
        self._silent_s = 0.0
        child.signal(dump_signal())
        asyncio.get_running_loop().call_later(DUMP_S, child.signal, signal.SIGKILL)
