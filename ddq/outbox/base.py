"""The interface between an App and the adapter of its database library."""

import abc
from collections.abc import Callable
from typing import ClassVar

from ddq.deferred.requests import Request
from ddq.outbox.database import Database
from ddq.outbox.table import OutboxTable


class Outbox(abc.ABC):
    """Base class of DjangoOutbox and SQLAlchemyOutbox. Several Apps can share an outbox."""

    observer: ClassVar[Callable[[Database, Request, int, object], None] | None] = None
    """Set by ddq.testing, which has to know each row's database, request, id and transaction.

    Django has no object for a transaction, and gives the database's number for it, or 0.
    """

    def tables(self, topic: str) -> list[OutboxTable]:
        """Return the rows of a topic, with one OutboxTable for each database."""
        return [OutboxTable(database, topic) for database in self._databases()]

    @abc.abstractmethod
    def add(self, request: Request, using: object) -> None:
        """Insert a row in the caller's transaction. The ``*_on_commit`` methods call this."""

    @abc.abstractmethod
    async def add_async(self, request: Request, using: object) -> None:
        """Insert a row in the caller's transaction; the async form of ``add``."""

    @abc.abstractmethod
    def _databases(self) -> list[Database]: ...
