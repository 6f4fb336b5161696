"""Tell which of the application's Django transactions has written an outbox row.

Django has no object for a transaction, and under TestCase the application's transactions are only
savepoints. Rows count as one transaction unless a boundary between them was seen.
"""

import contextlib
from collections.abc import Callable, Iterator

from django.db import connections, transaction


class _Boundaries:
    """An execute wrapper that counts the starts of transactions on one connection."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self._has_test_case = _is_only_in_test_case(alias)
        self.count = 0

    def __call__(self, execute: Callable[..., object], sql: object, *rest: object) -> object:
        if isinstance(sql, str):
            # Without a TestCase, a check at this point could end the block that is being opened.
            if self._has_test_case and sql.startswith("SAVEPOINT"):
                self.count += _is_only_in_test_case(self._alias)
            self.count += sql.startswith("BEGIN")
        return execute(sql, *rest)


class DjangoTransactions:
    """Groups rows by transaction. It adds no query, and no callback that a test could capture."""

    def __init__(self) -> None:
        self._boundaries: dict[object, _Boundaries] = {}

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Follow the connections of this thread, without opening any."""
        with contextlib.ExitStack() as stack:
            for alias in connections:
                stack.enter_context(connections[alias].execute_wrapper(self._of(alias)))
            yield

    def current(self, alias: str, server_id: int) -> object:
        """Return a value that is equal for all rows of the current transaction.

        Args:
            server_id: PostgreSQL's id of the transaction, whose BEGIN no wrapper sees.
        """
        boundaries = self._of(alias)
        if transaction.get_autocommit(alias) or _is_only_in_test_case(alias):
            boundaries.count += 1
            return object()
        return boundaries, boundaries.count, server_id

    def _of(self, alias: str) -> _Boundaries:
        return self._boundaries.setdefault(connections[alias], _Boundaries(alias))


def _is_only_in_test_case(alias: str) -> bool:
    """Return whether the innermost atomic block is that of a TestCase."""
    try:
        # The first call fails outside any block, and the second inside the application's blocks.
        transaction.get_rollback(alias)
        with transaction.atomic(alias, savepoint=False, durable=True):
            return True
    except (transaction.TransactionManagementError, RuntimeError):
        return False
