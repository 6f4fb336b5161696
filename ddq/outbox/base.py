"""The interface between an App and the adapter of its database library."""

import abc
import functools
from collections.abc import Callable, Iterator
from typing import ClassVar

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

    def tables(self, topic: str) -> list[OutboxTable]:
        """Return the rows of a topic, with one OutboxTable for each database."""
        return [OutboxTable(database, topic) for database in self._databases()]

    def find(self, topic: str, task_id: str) -> OutboxRow | None:
        """Return the newest row that enqueues an id. ``TaskFunction.result`` calls this."""
        return self._uncommitted(topic, task_id) or _decisive(
            [database.read(query) for database, query in self._queries(topic, task_id)]
        )

    async def find_async(self, topic: str, task_id: str) -> OutboxRow | None:
        """Return the newest row that enqueues an id; the async form of ``find``."""
        return self._uncommitted(topic, task_id) or _decisive(
            [await database.read_async(query) for database, query in self._queries(topic, task_id)]
        )

    def _queries(
        self, topic: str, task_id: str
    ) -> Iterator[tuple[Database, Callable[[Execute], list[OutboxRow]]]]:
        of_test = Outbox.databases_of_test
        for database in self._databases() if of_test is None else of_test(topic):
            yield database, functools.partial(newest_enqueue, database.dialect, topic, task_id)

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
