"""Computes the default prefetch: the tasks that the slots will start in 20 ms and a round trip."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence

from ddq.worker.execution import Execution
from ddq.worker.primitives import Timer

HORIZON_S = 0.02
"""A worker holds the tasks for this much work. A handler that takes longer is slow, and a task that
was due for longer before its lease shows a backlog."""
ROUND_TRIP_MAX_S = 0.04
"""Credit that is in flight supplies no slot, so the prefetch also covers a round trip of up to
this length. Otherwise a slow disk under the store leaves the slots idle, and the pace falls."""
PACE_MEMORY_S = 0.1
"""The time constant of the moving average of the pace."""
BACKLOG_S = 0.05
"""A backlog is assumed for this long after the last sign of it."""
CREDIT_S = 0.1
"""Unused credit is taken back this long after the last sign of a backlog. That costs a new call,
and a steady flow of tasks uses the credit up sooner."""
NEAR_DEADLINE_S = 60.0
"""A deadline is near if it is less than this after the end of the lease. If the worker crashed, its
waiting tasks could then expire before their retry."""
CAUTION_S = 10.0
"""Nothing is prefetched for this long after a task that a crash would have left dead."""


class Sizing:
    """Measures the pace of the handlers, and notices a backlog.

    Args:
        on_change: called when ``is_on`` has become False by itself.

    Attributes:
        is_on: whether there was a backlog just now, and no recent task forbids prefetch.
    """

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._timer = Timer(self._check_backlog)
        self._per_s = self._round_trip_s = 0.0
        self._asked_s: float | None = None
        self._measured_s = self._backlog_s = self._cautious_until_s = -math.inf
        self.is_on = False

    @property
    def size(self) -> int:
        """The number of tasks to hold beyond the slots, if ``is_on``."""
        now_s = self._loop.time()
        if now_s >= self._backlog_s + BACKLOG_S:
            return 0
        return int(self._pace(now_s) * (HORIZON_S + self._round_trip_s))

    @property
    def is_cautious(self) -> bool:
        """Whether a recent task forbids prefetch."""
        return self._loop.time() < self._cautious_until_s

    def asked(self) -> None:
        """Note that the worker has given credit. Without a backlog, a reply waits for a task."""
        if self.is_on and self._asked_s is None:
            self._asked_s = self._loop.time()

    def delivered(self, executions: Sequence[Execution]) -> None:
        """Look for a backlog, and for tasks that must not wait, in the tasks of one script run."""
        now_s, last = self._loop.time(), executions[-1].job.lease
        if self._asked_s is not None:
            taken_s, self._asked_s = min(now_s - self._asked_s, ROUND_TRIP_MAX_S), None
            self._round_trip_s = (self._round_trip_s + taken_s) / 2
        if _any_at_risk(executions):
            self._cautious_until_s, self.is_on = now_s + CAUTION_S, False
        if now_s < self._cautious_until_s:
            return
        leased, due = last.receipt.store_time, last.due_time
        if leased and due and (leased - due).total_seconds() > HORIZON_S:
            self._backlog_s, self.is_on = now_s, True
            self._timer.fire_by(now_s + CREDIT_S)

    def succeeded(self, executions: Sequence[Execution]) -> None:
        """Add the short handlers among these to the pace."""
        now_s = self._loop.time()
        count = len([each for each in executions if now_s - (each.begun_s or 0.0) <= HORIZON_S])
        self._per_s, self._measured_s = self._pace(now_s) + count / PACE_MEMORY_S, now_s

    def close(self) -> None:
        """Cancel the timer."""
        self._timer.cancel()

    def _pace(self, now_s: float) -> float:
        return self._per_s * math.exp((self._measured_s - now_s) / PACE_MEMORY_S)

    def _check_backlog(self) -> None:
        if self._loop.time() < self._backlog_s + CREDIT_S:
            self._timer.fire_by(self._backlog_s + CREDIT_S)
        else:
            self.is_on, self._asked_s = False, None
            self._on_change()


def _any_at_risk(executions: Sequence[Execution]) -> bool:
    """Return whether any task has a near deadline or no attempt to spare."""
    near_s = executions[0].job.deadline_s + NEAR_DEADLINE_S
    return any(each.job.is_last_attempt or each.task_deadline_s < near_s for each in executions)
