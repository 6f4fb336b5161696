"""Wait for the result of a task that may still be a row in an outbox.

A relay deletes a row only after the server has its task. So a reader that looks for the row first,
and then asks the server, cannot miss both.
"""

import asyncio
import contextlib
import time
from collections.abc import Iterator

from ddq.app.recurring import topics_of_worker
from ddq.app.transactions import Transactions
from ddq.client import Client
from ddq.client.api.results import LAST_READ_S, ONLY_READ_S
from ddq.client.results import PAUSE_MIN_S, Polling
from ddq.errors import NotFound, TaskCancelled, TaskDead, TaskNotFound, TaskPending, TopicNotFound
from ddq.outbox import OutboxRow, RowState
from ddq.telemetry.logs import escaping_logger, once
from ddq.worker.job import current_job

log = escaping_logger(__name__)


class Wait:
    """One wait for the bytes of a result; see ``TaskFunction.result``."""

    def __init__(
        self, transactions: Transactions, topic: str, task_id: str, timeout_s: float
    ) -> None:
        self.label = f"{topic}/{task_id}"
        self._connect, self._outbox = transactions.connect, transactions.outbox
        self._topic, self._id = topic, task_id
        self._polling = Polling(timeout_s)
        # With a timeout of 0, the single read could last long past the caller's timeout.
        self._least_s = min(timeout_s, PAUSE_MIN_S)
        self._least_lookup_s = LAST_READ_S if timeout_s else ONLY_READ_S
        self._row: OutboxRow | None = None
        self._was_waiting = False
        job = current_job.get()
        if timeout_s and job is not None and job.topic == topic:
            raise RuntimeError(
                f"a task of {topic} cannot wait for {self.label}, because waiting tasks could "
                "fill every slot; let that task enqueue the next step, move it to another App "
                "with its own workers, or read once with timeout_s=0"
            )
        if timeout_s and job is not None and topic in topics_of_worker():
            _warn_of_shared_slots(job.topic, topic)

    def run(self) -> bytes:
        """Block until the task has a result."""
        if self._outbox is not None:
            for pause_s in self._polling.pauses():
                time.sleep(pause_s)
                with self._lookup() as span_s:
                    row = self._outbox.find(self._topic, self._id, span_s)
                if not self._waits(row):
                    break
            self._check_row()
        return self._connect().call(self._ask)

    async def run_async(self) -> bytes:
        """Wait until the task has a result; the async form of ``run``."""
        if self._outbox is not None:
            for pause_s in self._polling.pauses():
                await asyncio.sleep(pause_s)
                with self._lookup() as span_s:
                    row = await self._outbox.find_async(self._topic, self._id, span_s)
                if not self._waits(row):
                    break
            self._check_row()
        return await self._connect().call_async(self._ask)

    @contextlib.contextmanager
    def _lookup(self) -> Iterator[float]:
        """Yield the time for one lookup, and end the wait if the lookup is late.

        The server cannot decide then: it may not know the id yet, or hold the id's previous result.
        """
        try:
            yield max(self._polling.remaining_s, self._least_lookup_s)
        except TimeoutError as error:
            raise late_lookup(self.label) from error

    def _waits(self, row: OutboxRow | None) -> bool:
        self._row = row
        waits = row is not None and row.state is RowState.WAITING
        self._was_waiting |= waits
        return waits

    def _check_row(self) -> None:
        """Raise if the row decides the outcome. After a superseded row, the id may have a task."""
        if (row := self._row) is None:
            return
        if row.state is RowState.WAITING:
            why = row.error or "a worker sends it after its transaction has committed"
            raise TaskPending(f"{self.label} is still pending in the outbox: {why}")
        if row.state is RowState.REJECTED:
            raise rejection(self._topic, row)

    async def _ask(self, client: Client) -> bytes:
        timeout_s = max(self._polling.remaining_s, self._least_s)
        try:
            return await client.wait(self._topic, self._id, timeout_s=timeout_s)
        except NotFound as error:
            if self._row is not None:
                raise rejection(self._topic, self._row) from None
            if self._was_waiting:
                raise TaskCancelled(
                    f"{self.label} was cancelled or rolled back while it was in the outbox"
                ) from None
            if isinstance(error, TopicNotFound):
                raise TaskNotFound(f"{self.label} is unknown: {error.message}") from None
            raise


@once
def _warn_of_shared_slots(waiting: str, awaited: str) -> None:
    """Warn once for each pair of topics."""
    log.warning(
        "a task of %(topic)s waits for a task of %(awaited)s, and both Apps share the slots of "
        "this worker. Waiting tasks can fill every slot, and then time out; run %(awaited)s in a "
        "worker of its own",
        {"topic": waiting, "awaited": awaited},
    )


def late_lookup(label: str) -> TaskPending:
    """Return the error for a task whose lookup in the outbox has timed out."""
    return TaskPending(
        f"{label} may still be pending in the outbox, whose database did not reply in time; check "
        "the network and the table's locks, and wait again"
    )


def rejection(topic: str, row: OutboxRow) -> TaskDead:
    """Return the error for a task whose row the queue has rejected."""
    return TaskDead(
        f"{topic}/{row.task_id} has failed, because row {row.id} of the outbox was rejected: "
        f"{row.error}. The row hides any other task with this id; see `ddq outbox list`, and run "
        "`ddq outbox retry` or `ddq outbox delete`"
    )
