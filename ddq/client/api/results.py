"""The method that waits for a task's result."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from datetime import timedelta

from ddq.client.api.tasks import TaskCalls
from ddq.client.results import PENDING, Polling, result_of
from ddq.client.rpc.status import is_route_lost
from ddq.client.types import Task
from ddq.config import KIB
from ddq.errors import DdqError, Overloaded, RequestExpired, TaskPending
from ddq.task import ResultStatus, TaskState

READS_MAX_COUNT = 8
"""Reads in flight for all waiters of a client. More would queue in the server, ahead of tasks."""
TURN_MAX_S = 0.01
"""A slower read no longer counts, unless reads are piling up; see _ReadTurns."""
TURN_FACTOR_MAX = 100
"""A pile of reads prolongs a turn by at most this factor."""
HELD_MAX_COUNT = 64
"""Reads in flight that may wait on the server. Further waiters pause between their reads."""
WAIT_SHARE = 0.25
"""The share of a read's timeout that it may wait. At a third, the connection would be probed."""
LAST_READ_S = 0.25
"""The time for the read at the timeout."""
ONLY_READ_S = 2.0
"""The time for the read of a wait with a timeout of 0, which may have to connect first."""
POLLED_PAYLOAD_MAX_BYTES = 4 * KIB
"""A larger payload is left out of further reads, and the outcome costs one more request."""


class ResultCalls(TaskCalls):
    """The Client method that reads a task until it has finished."""

    async def wait(self, topic: str, task_id: str, *, timeout_s: float) -> bytes:
        """Wait until a task has succeeded, and return the result that was stored with its ack.

        The server reports the task's end at once to up to 64 waiters of a client. All waiters also
        read the task at intervals from 20 ms to 1 s, through retries of the task and outages of
        the server. The client needs the scope ``read``.

        Args:
            timeout_s: how long to wait; the last read may take another 0.25 s. 0 reads once, for
                at most 2 s.

        Raises:
            TaskPending: the task had not finished at the last successful read.
            TaskDead, TaskCancelled: the task has ended without success.
            ResultMissing, ResultDropped: the task succeeded, but has no result.
            TaskNotFound: the id is unknown, or the topic's ``tombstone_retention`` has passed.
            TransportError, Unavailable, Overloaded: no read succeeded before the timeout.
        """
        polling = Polling(timeout_s, self._timing.monotonic_s)
        if not self._span_s(timeout_s):
            span_s = min(ONLY_READ_S, self._timeout_s)
            return result_of(await self.get_task(topic, task_id, timeout_s=span_s))
        task: Task | None = None
        outage: DdqError | None = None
        has_paused = False
        for pause_s in polling.pauses():
            await self._timing.sleep(0.0 if has_paused else pause_s)
            try:
                task, has_paused = await self._poll(topic, task_id, task, polling)
                outage = None
            except DdqError as error:
                if not _is_outage(error):
                    raise
                outage, has_paused = error, False
            if task is not None and task.state not in PENDING:
                break
        if outage is None:
            assert task is not None
            return result_of(task)
        if task is None:
            raise outage
        raise TaskPending(
            f"{topic}/{task_id} was still pending ({task.state.name.lower()}), and the last read "
            f"failed: {outage}",
            task=task,
        ) from outage

    async def _poll(
        self, topic: str, task_id: str, last: Task | None, polling: Polling
    ) -> tuple[Task, bool]:
        """Read a task with its result, or a dead task with its payload, which an App checks.

        Returns:
            The task, and whether the pause before the next read has passed on the server.
        """
        clock = self._timing.monotonic_s
        span_s = max(LAST_READ_S, min(polling.remaining_s, self._timeout_s))
        deadline_s = self._deadline(span_s)
        is_full = last is None or last.payload_size_bytes <= POLLED_PAYLOAD_MAX_BYTES

        async def read(*, with_payload: bool, wait: timedelta | None = None) -> Task:
            return await self.get_task(
                topic, task_id, with_payload=with_payload, wait=wait, timeout_s=deadline_s - clock()
            )

        # A read that starts with no time left would make the connection look stuck.
        async with self._turns.take(span_s - LAST_READ_S / 2) as may_wait:
            began_s = clock()
            wait_s = min(polling.pause_s(), WAIT_SHARE * (deadline_s - began_s))
            wait = timedelta(seconds=wait_s) if may_wait and wait_s > 0 else None
            task = await read(with_payload=is_full, wait=wait)
            has_outcome = task.result_status is ResultStatus.KEPT or task.state is TaskState.DEAD
            if has_outcome and not is_full:
                task = await read(with_payload=True)
            return task, wait is not None and clock() - began_s >= wait_s

    @functools.cached_property
    def _turns(self) -> _ReadTurns:
        return _ReadTurns()


class _ReadTurns:
    """Limits the reads in flight for all waiters of a client.

    A slow read loses its turn, so that a hung shard does not block the other waiters. On a busy
    server all reads are slow, and they would pile up. So a turn lasts longer with each read that
    has begun since the newest read that got a response, which shows how far the server has come.
    """

    def __init__(self) -> None:
        self._free = asyncio.Semaphore(READS_MAX_COUNT)
        self._held_count = 0
        self._begun_count = 0
        self._responded_count = 0

    @asynccontextmanager
    async def take(self, wait_s: float) -> AsyncIterator[bool]:
        """Run a block as one of the reads in flight, and yield whether it may ask for a wait."""
        try:
            async with asyncio.timeout(wait_s):
                await self._free.acquire()
        except TimeoutError:
            raise Overloaded(
                "the task was not read in time, because this client waits for many other tasks; "
                "give a longer timeout"
            ) from None
        is_held = self._held_count < HELD_MAX_COUNT
        self._held_count += is_held
        self._begun_count += not is_held
        number = self._begun_count
        backlog = max(1.0, (number - self._responded_count) / READS_MAX_COUNT)
        turn_s = TURN_MAX_S * min(backlog**2, TURN_FACTOR_MAX)
        with ExitStack() as turn:
            turn.callback(self._free.release)
            turn.callback(asyncio.get_running_loop().call_later(turn_s, turn.close).cancel)
            try:
                yield is_held
            finally:
                self._held_count -= is_held
            self._responded_count = max(self._responded_count, number)


def _is_outage(error: DdqError) -> bool:
    return error.repeatable or isinstance(error, RequestExpired) or is_route_lost(error)
