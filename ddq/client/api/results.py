"""The method that waits for a task's result."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager

from ddq.client.api.tasks import TaskCalls
from ddq.client.results import PENDING, Polling, result_of
from ddq.client.rpc.route import is_route_lost
from ddq.client.types import Task
from ddq.config import KIB
from ddq.errors import DdqError, Overloaded, RequestExpired, TaskPending
from ddq.task import ResultStatus, TaskState

READS_MAX_COUNT = 8
"""Reads in flight for all waiters of a client. More would queue in the server, ahead of tasks."""
TURN_MAX_S = 0.01
"""A slower read no longer counts, so a hung shard or a distant server still allows 800 reads/s."""
LAST_READ_S = 0.25
"""The time for the read at the timeout."""
ONLY_READ_S = 2.0
"""The time for the read of a wait with a timeout of 0, which may have to connect first."""
POLLED_PAYLOAD_MAX_BYTES = 4 * KIB
"""A larger payload is left out of further reads, and the outcome costs one more request."""


class ResultCalls(TaskCalls):
    """The Client method that polls a task until it has finished."""

    async def wait(self, topic: str, task_id: str, *, timeout_s: float) -> bytes:
        """Wait until a task has succeeded, and return the result that was stored with its ack.

        The client reads the task at intervals from 20 ms to 1 s, also through retries of the task
        and outages of the server. It needs the scope ``read``.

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
        for pause_s in polling.pauses():
            await self._timing.sleep(pause_s)
            try:
                task, outage = await self._poll(topic, task_id, task, polling.remaining_s), None
            except DdqError as error:
                if not _is_outage(error):
                    raise
                outage = error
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

    async def _poll(self, topic: str, task_id: str, last: Task | None, remaining_s: float) -> Task:
        """Read a task with its result, or a dead task with its payload, which an App checks."""
        span_s = max(LAST_READ_S, min(remaining_s, self._timeout_s))
        deadline_s = self._deadline(span_s)
        is_full = last is None or last.payload_size_bytes <= POLLED_PAYLOAD_MAX_BYTES

        async def read(*, with_payload: bool) -> Task:
            left_s = deadline_s - self._timing.monotonic_s()
            return await self.get_task(topic, task_id, with_payload=with_payload, timeout_s=left_s)

        # A read that starts with no time left would make the connection look stuck.
        async with self._turn(span_s - LAST_READ_S / 2):
            task = await read(with_payload=is_full)
            has_outcome = task.result_status is ResultStatus.KEPT or task.state is TaskState.DEAD
            if has_outcome and not is_full:
                task = await read(with_payload=True)
            return task

    @functools.cached_property
    def _reads(self) -> asyncio.Semaphore:
        return asyncio.Semaphore(READS_MAX_COUNT)

    @asynccontextmanager
    async def _turn(self, wait_s: float) -> AsyncIterator[None]:
        """Run a block as one of the reads in flight."""
        try:
            async with asyncio.timeout(wait_s):
                await self._reads.acquire()
        except TimeoutError:
            raise Overloaded(
                "the task was not read in time, because this client waits for many other tasks; "
                "give a longer timeout"
            ) from None
        with ExitStack() as turn:
            turn.callback(self._reads.release)
            turn.callback(asyncio.get_running_loop().call_later(TURN_MAX_S, turn.close).cancel)
            yield


def _is_outage(error: DdqError) -> bool:
    return error.repeatable or isinstance(error, RequestExpired) or is_route_lost(error)
