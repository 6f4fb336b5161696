"""The interface between an App and the adapter of its database library."""

import abc
import functools
from collections.abc import Callable, Iterable, Iterator
from typing import ClassVar

from ddq.client.results import Polling
from ddq.deferred.requests import Request
from ddq.outbox.database import Database, Execute
from ddq.outbox.rows import OutboxRow, RowState
from ddq.outbox.table import OutboxTable, newest_enqueue


class Outbox(abc.ABC):
    """Base class of DjangoOutbox and SQLAlchemyOutbox. Several Apps can share an outbox."""

    observer: ClassVar[Callable[[Database, Request, int, object], None] | None] = None
    """Set by ddq.testing, which has to know each row's database, request, id and transaction.

    Django has no object for a transaction, and gives the database's number for it, or 0.
    """
    databases_of_test: ClassVar[Callable[[str], list[Database]] | None] = None
    """Set by ddq.testing: returns the databases to which the test has written a topic's rows."""
    on_withdrawn: ClassVar[Callable[[Database, Iterable[int]], None] | None] = None
    """Set by ddq.testing, where a rollback can bring back the rows that a cancel has deleted."""

    def tables(self, topic: str) -> list[OutboxTable]:
        """Return the rows of a topic, with one OutboxTable for each database."""
        return [OutboxTable(database, topic) for database in self._databases()]

    def find(self, topic: str, task_id: str, timeout_s: float | None = None) -> OutboxRow | None:
        """Return the newest row that enqueues an id, or raise TimeoutError after ``timeout_s``."""
        queries = self._queries(topic, task_id, timeout_s)
        return self._uncommitted(topic, task_id) or _decisive(
            [database.read(query, left_s) for database, query, left_s in queries]
        )

    async def find_async(
        self, topic: str, task_id: str, timeout_s: float | None = None
    ) -> OutboxRow | None:
        """Return the newest row that enqueues an id; the async form of ``find``."""
        queries = self._queries(topic, task_id, timeout_s)
        return self._uncommitted(topic, task_id) or _decisive(
            [await database.read_async(query, left_s) for database, query, left_s in queries]
        )

    def databases_with(self, topic: str) -> list[Database]:
        """Return the databases that may have rows of a topic."""
        of_test = Outbox.databases_of_test
        return self._databases() if of_test is None else of_test(topic)

    def _queries(
        self, topic: str, task_id: str, timeout_s: float | None
    ) -> Iterator[tuple[Database, Callable[[Execute], list[OutboxRow]], float | None]]:
        """Yield each database with its query and the time that is left."""
        limit = None if timeout_s is None else Polling(timeout_s)
        for database in self.databases_with(topic):
            query = functools.partial(newest_enqueue, database.dialect, topic, task_id)
            yield database, query, None if limit is None else limit.remaining_s

    def _uncommitted(self, _topic: str, _task_id: str, /) -> OutboxRow | None:
        """Stand in for a row of this process that ``Database.read`` cannot see yet."""
        return None

    @abc.abstractmethod
    def add(self, request: Request, using: object) -> None:
        """Insert a row in the caller's transaction. The ``*_on_commit`` methods call this."""

    @abc.abstractmethod
    async def add_async(self, request: Request, using: object) -> None:
        """Insert a row in the caller's transaction; the async form of ``add``."""

    @abc.abstractmethod
    def _databases(self) -> list[Database]: ...


def _decisive(by_database: list[list[OutboxRow]]) -> OutboxRow | None:
    """Prefer a waiting row to a rejected row, and that to a superseded row."""
    rows = [row for found in by_database for row in found]
    return min(rows, key=lambda row: [*RowState].index(row.state), default=None)
