"""Decides how many tasks a worker holds beyond its slots, and how long each may wait."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from ddq.worker.execution import Execution
from ddq.worker.options import WorkerOptions
from ddq.worker.primitives import Timer
from ddq.worker.sizing import Sizing

WAIT_MAX_S = 5.0
"""A prefetched task that gets no slot within this time is released for other workers."""
DEADLINE_SHARE = 0.1
"""A task waits for at most this share of the time until its deadline, because other busy workers
may prefetch it too before it reaches an idle one."""
SHORT_WAIT_S = 0.1
"""The longest wait with a computed size, and on a topic with delivery limits. Those count leases,
so tasks that waited longer would start in a burst, or use up ``max_leased`` beside an idle worker.
A shorter wait would release tasks at every garbage collection."""
LIMITED_PAUSE_S = 5.0
"""Prefetch pauses after releasing a task of such a topic, since each lease uses up its rate."""
REFUSED_PAUSE_COUNT = 1_000
"""Prefetch pauses for this many tasks after the server has refused it at a task's last attempt.
A pause in seconds could end before slow handlers reach that task's shard, again and again."""


class Prefetch:
    """The policy for tasks that wait for a slot.

    The fetcher reads ``size`` whenever it gives credit, and takes credit back unless ``is_on``.

    Args:
        on_change: called when ``is_on`` may have changed by itself.
    """

    def __init__(self, options: WorkerOptions, on_change: Callable[[], None]) -> None:
        self._options = options
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._sizing = Sizing(on_change) if options.prefetch is None else None
        self._limited: set[str] = set()
        self._is_stalled = self._is_paused = False
        self._paused_count = 0
        self._pause = Timer(self._resume)

    @property
    def is_on(self) -> bool:
        """Whether the stream may keep credit beyond the free slots."""
        if self._is_stalled or self._is_paused or self._paused_count > 0:
            return False
        if self._sizing is not None:
            # Credit is shared by all topics of a stream.
            return self._sizing.is_on and not self._limited
        return bool(self._options.prefetch) and not self._limited.issuperset(self._options.topics)

    @property
    def size(self) -> int:
        """The number of tasks to hold beyond the slots now."""
        if not self.is_on:
            return 0
        return self._sizing.size if self._sizing else self._options.prefetch or 0

    @property
    def may_hold_acks(self) -> bool:
        """Whether acks may wait. Like prefetch, that uses up max_leased, and a crash an attempt."""
        return self._sizing is not None and not (self._limited or self._sizing.is_cautious)

    def asked(self) -> None:
        """Note that the worker has given credit."""
        if self._sizing is not None:
            self._sizing.asked()

    def delivered(self, executions: Sequence[Execution]) -> None:
        """Learn from the tasks of one script run."""
        if self._options.prefetch == 0:
            return
        if self._paused_count > 0:
            self._paused_count -= len(executions)
        lease = executions[0].job.lease
        if lease.has_delivery_limits:
            self._limited.add(lease.topic)
        else:
            self._limited.discard(lease.topic)
        if self._sizing is not None:
            self._sizing.delivered(executions)

    def succeeded(self, executions: Sequence[Execution]) -> None:
        """Learn from handlers that have just returned."""
        if self._sizing is not None:
            self._sizing.succeeded(executions)

    def limit_waits(self, executions: Sequence[Execution], leased_s: float, now_s: float) -> None:
        """Set when the jobs of one script run, which have found no slot, have to be released."""
        latest_s = now_s + (SHORT_WAIT_S if self._sizing else WAIT_MAX_S)
        if self._sizing and self._sizing.is_cautious:
            latest_s = now_s
        elif executions[0].job.lease.topic in self._limited:
            latest_s = min(latest_s, leased_s + SHORT_WAIT_S)
        for execution in executions:
            share_s = (execution.task_deadline_s - now_s) * DEADLINE_SHARE
            execution.start_by_s = min(latest_s, now_s + share_s)

    def waited_too_long(self, topic: str) -> None:
        """Prefetch nothing until a slot is free."""
        self._is_stalled = True
        if topic in self._limited:
            self._is_paused = True
            self._pause.fire_by(self._loop.time() + LIMITED_PAUSE_S)

    def refused(self) -> None:
        """Lease only for free slots for a while, since a task on its last attempt needs one."""
        self._paused_count = REFUSED_PAUSE_COUNT

    def slot_freed(self) -> None:
        """Note that a slot has become free."""
        self._is_stalled = False

    def close(self) -> None:
        """Cancel the timers."""
        self._pause.cancel()
        if self._sizing is not None:
            self._sizing.close()

    def _resume(self) -> None:
        self._is_paused = False
        self._on_change()
