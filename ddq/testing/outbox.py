"""Move the outbox rows that a test has written into the test queue, with the real relay."""

import contextlib
import dataclasses
import functools
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple

from ddq.client import Client, SyncClient
from ddq.client.rpc.call import DEFAULT_TIMEOUT_S
from ddq.deferred.outcomes import Outcome
from ddq.deferred.requests import KEY_CANCELS, Kind, Request
from ddq.deferred.step import send_step
from ddq.errors import TaskNotFound, TopicNotFound
from ddq.outbox.base import Outbox
from ddq.outbox.database import Database
from ddq.outbox.relay import Relay
from ddq.outbox.rows import Claimed, OutboxRow, RowState, Waiting
from ddq.outbox.table import OutboxTable, RelayTable
from ddq.testing.clocks import RealTime, enqueue_time

if TYPE_CHECKING:
    from ddq.testing.django_transactions import DjangoTransactions


class _Written(NamedTuple):
    """When a row was written, by the test's clock, in which transaction, and for what request."""

    time: datetime
    transaction: object
    request: Request


class _RowsOfTest(RelayTable):
    """Offers only this test's rows, as a prompt relay would find them.

    Args:
        written: the test's rows, by id.
        has_limits: returns whether the topic may reject a task for lack of room.

    Attributes:
        step: the rows of the current step, by task id.
        rejected: the ids of the rows that the queue has rejected.
    """

    def __init__(
        self,
        database: Database,
        topic: str,
        written: dict[int, _Written],
        has_limits: Callable[[], bool],
    ) -> None:
        super().__init__(database, topic)
        self._written = written
        self._has_limits = functools.cache(has_limits)
        self._rows: dict[int, Waiting] = {}
        self.step: dict[str | None, _Written] = {}
        self.rejected: set[int] = set()
        # By row id, the failed sends since any row was last done, which may have made room.
        self._failures: Counter[int] = Counter()

    def waiting(self, limit: int) -> list[Waiting]:
        self._rows = {
            row.id: row for row in super().waiting(sys.maxsize) if row.id in self._written
        }
        # A prompt relay sees only the later rows of the same transaction, unless a row has to wait.
        ids, keys = set[object](), set[object]()
        offered = []
        for row in reversed(self._rows.values()):
            transaction = self._written[row.id].transaction
            if count := self._failures[row.id]:
                # A row that has failed twice stays, or the test would hang on a full topic.
                offer = row._replace(is_claimed=row.is_claimed or count > 1)
            else:
                offer = row._replace(
                    is_overridden=row.is_overridden and (transaction, row.task_id) in ids,
                    is_key_cancelled=row.is_key_cancelled and (transaction, row.key) in keys,
                )
            offered.append(offer)
            if row.kind in KEY_CANCELS:
                keys.add((transaction, row.key))
            elif row.kind in {Kind.CANCEL, Kind.DEBOUNCE}:
                ids.add((transaction, row.task_id))
        return self._with_last_debounces(offered)[::-1][:limit]

    def _with_last_debounces(self, newest_first: list[Waiting]) -> list[Waiting]:
        """Mark the debounces that a later debounce replaces, before any enqueue can find them."""
        replaced, rows = set[str | None](), []
        for row in newest_first:
            is_debounce = row.kind == Kind.DEBOUNCE
            is_replaced = is_debounce and row.task_id in replaced and not self._has_limits()
            rows.append(row._replace(is_overridden=True) if is_replaced else row)
            if is_debounce and not (row.is_overridden or row.is_key_cancelled):
                replaced.add(row.task_id)
            elif row.kind in {Kind.ENQUEUE, Kind.REPLACE}:
                replaced.discard(row.task_id)
        return rows

    def waiting_in_turns(self, limit: int, _turn_count: int) -> list[Waiting]:
        return self.waiting(limit)

    def claim(self, ids: Sequence[int], request_id: str, duration_ms: int) -> dict[int, Claimed]:
        self.step = {self._rows[each].task_id: self._written[each] for each in ids}
        return super().claim(ids, request_id, duration_ms)

    def settle(self, done: Sequence[int], failed: Sequence[tuple[Claimed, RowState, str]]) -> None:
        super().settle(done, failed)
        if done:
            self._failures.clear()
        self._failures.update(row.id for row, _, _ in failed)
        self.rejected |= {row.id for row, state, _ in failed if state is RowState.REJECTED}

    def rejected_rows(self) -> list[OutboxRow]:
        """Return the rows that the queue has rejected, oldest first."""
        table = OutboxTable(self.database, self.topic)
        states = (RowState.REJECTED, RowState.SUPERSEDED) if self.rejected else ()
        rows = {row.id: row for state in states for row in table.rows(state, sys.maxsize)}
        return [rows[each] for each in sorted(self.rejected)]


class OutboxRows:
    """Reads only the databases that the test has written to, since it may be denied the others."""

    def __init__(self) -> None:
        # For each database and topic, whether the test has written a row since the last relay.
        self._tables: dict[tuple[Database, str], bool] = {}
        self._written: dict[str, dict[int, _Written]] = {}
        self.rejected: list[OutboxRow] = []
        self._reported_count = 0

    @functools.cached_property
    def _django(self) -> "DjangoTransactions":
        from ddq.testing.django_transactions import DjangoTransactions  # noqa: PLC0415 - optional

        return DjangoTransactions()

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Follow direct cancels, and Django's transactions if the outbox is an installed app."""
        is_installed = "ddq.outbox.django.models" in sys.modules
        before, Outbox.on_withdrawn = Outbox.on_withdrawn, self._forget
        try:
            with self._django.watching() if is_installed else contextlib.nullcontext():
                yield
        finally:
            Outbox.on_withdrawn = before

    def _forget(self, database: Database, row_ids: Iterable[int]) -> None:
        for row_id in row_ids:
            self._written[database.name].pop(row_id, None)

    def observe(
        self, database: Database, request: Request, row_id: int, transaction: object
    ) -> None:
        """Note where a row is written, and when by the test's clock."""
        self._tables[database, request.topic] = True
        if isinstance(transaction, int):
            transaction = self._django.current(database.name, transaction)
        self._written.setdefault(database.name, {})[row_id] = _Written(
            datetime.now(UTC), transaction, request
        )

    def databases(self, topic: str) -> list[Database]:
        """Return the databases to which the test has written rows of a topic."""
        return [database for database, each in list(self._tables) if each == topic]

    def relay(self, client: SyncClient) -> None:
        """Send all rows that the calling thread can see."""
        for database, topic in list(self._tables):
            if not database.needs_run_sync():
                self._relay(client, database, topic)
            elif self._tables[database, topic]:
                raise RuntimeError(
                    "the outbox has rows that an async test cannot read with a blocking call; "
                    "await ddq_queue.relay_async() first"
                )

    async def relay_async(self, client: SyncClient) -> None:
        """Send the rows from where async code can use the test's own connection."""
        for database, topic in list(self._tables):
            await database.run_sync(functools.partial(self._relay, client, database, topic))

    def take_unreported(self) -> list[OutboxRow]:
        """Return the rows that were rejected since the last call."""
        rows, self._reported_count = self.rejected[self._reported_count :], len(self.rejected)
        return rows

    def _relay(self, client: SyncClient, database: Database, topic: str) -> None:
        def send(requests: Sequence[Request], _deadline_s: float) -> list[Outcome]:
            return [
                client.run(self._send(client.client, each, table.step.get(each.task_id)))
                for each in requests
            ]

        def has_limits() -> bool:
            try:
                settings = client.get_topic(topic).settings
            except TopicNotFound:
                return False
            return bool(settings.max_tasks or settings.max_bytes)

        self._tables[database, topic] = False
        with contextlib.closing(database):
            table = _RowsOfTest(database, topic, self._written[database.name], has_limits)
            relay = Relay(table, send, RealTime.monotonic)
            while relay.run_round():
                pass
            self.rejected += table.rejected_rows()

    async def _send(self, client: Client, request: Request, written: _Written | None) -> Outcome:
        """Send a request as a single call with its original delay, on the test's clock."""
        enqueue_time.set(written.time if written else None)
        task, original = request.task, written.request if written else request
        has_due = original.task is not None and original.task.due is not None
        if task is not None and not has_due and (delay := task.requested_delay) is not None:
            task = dataclasses.replace(task, delay=delay, due=None, requested_delay=None)
        single = dataclasses.replace(
            request, task=task, request_id=None, is_foreign=original.is_foreign
        )
        (outcome,) = await send_step(client, [single], DEFAULT_TIMEOUT_S, follows=True)
        if task is None and isinstance(outcome, TopicNotFound):
            # Each test begins without topics, and restores none.
            return TaskNotFound(outcome.message)
        return outcome
