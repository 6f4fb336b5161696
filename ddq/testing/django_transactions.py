"""Tell which of the application's Django transactions has written an outbox row.

Under TestCase, the application's transactions are savepoints in a transaction that never ends.
A block that is still open when the test relays the rows therefore counts as the test's own.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from django.conf import settings
from django.db import connections, transaction


class _Blocks:
    """An execute wrapper that follows the atomic blocks of one connection.

    Attributes:
        savepoints: the names of the open savepoints, outermost first.
        boundary_count: grows whenever a later row cannot share a transaction with an earlier row.
    """

    def __init__(self) -> None:
        self.savepoints: list[str] = []
        self.boundary_count = 0

    def __call__(self, execute: Callable[..., object], sql: object, *rest: object) -> object:
        result = execute(sql, *rest)
        match str(sql).split(maxsplit=3):
            case ["BEGIN", *_]:
                self.note_boundary()
            case ["SAVEPOINT", name]:
                self.savepoints.append(name)
            case ["RELEASE", "SAVEPOINT", name] if name in self.savepoints:
                del self.savepoints[self.savepoints.index(name) :]
        return result

    def note_boundary(self) -> None:
        self.boundary_count += 1


class DjangoTransactions:
    """Groups rows by transaction. It adds no commit callback that a TestCase could capture."""

    def __init__(self) -> None:
        self._watched: dict[Any, _Blocks] = {}
        self._others: dict[Any, _Blocks] = {}

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Follow the connections of this thread, without opening any."""
        with contextlib.ExitStack() as stack:
            for alias in settings.DATABASES:
                blocks = self._watched[connections[alias]] = _Blocks()
                stack.enter_context(connections[alias].execute_wrapper(blocks))
            yield

    def current(self, alias: str, server_id: object) -> Callable[[], object]:
        """Return a function that identifies the current transaction when the rows are relayed.

        Args:
            server_id: PostgreSQL's id of the transaction, whose BEGIN no wrapper sees.
        """
        connection = connections[alias]
        blocks = self._watched.get(connection) or self._others.setdefault(connection, _Blocks())
        if not _is_in_applications_block(alias):
            blocks.note_boundary()
            own = object()
            return lambda: own
        top = (blocks, blocks.boundary_count, server_id)
        if connection in self._others:
            transaction.on_commit(blocks.note_boundary, alias)
        savepoints = [*blocks.savepoints]

        def identify() -> object:
            if transaction.get_autocommit(alias):
                return top
            closed = [name for name in savepoints if name not in blocks.savepoints]
            return top, *(closed[:1] or savepoints)

        return identify


def _is_in_applications_block(alias: str) -> bool:
    """Django rejects a durable block inside any other block, except those of TestCase."""
    if transaction.get_autocommit(alias):
        return False
    try:
        with transaction.atomic(alias, savepoint=False, durable=True):
            return False
    except RuntimeError:
        return True
