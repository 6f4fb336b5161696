"""The access to a database that an adapter provides, and the differences between databases."""

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol, TypeAlias, TypeVar

R = TypeVar("R")

Execute: TypeAlias = Callable[[str, Mapping[str, object]], Sequence[Sequence[Any]]]
"""Runs a statement with parameters in the form ``:name``, and returns its rows."""

TABLE = "ddq_outbox"
INDEXES = {
    "ddq_outbox_by_state": ("topic", "state", "id"),
    "ddq_outbox_by_task": ("task_id", "kind", "id"),
    "ddq_outbox_by_key": ("task_key", "kind", "id"),
}

_NOW_MS = {
    "postgresql": "CAST(CEIL(EXTRACT(EPOCH FROM statement_timestamp()) * 1000) AS BIGINT)",
    "sqlite": "CAST(ROUND((julianday('now') - 2440587.5) * 86400000) + 1 AS INTEGER)",
}


def now_ms_sql(dialect: str) -> str:
    """Return the expression for the database's clock, in ms since 1970, rounded up.

    Raises:
        ValueError: the outbox does not support this database.
    """
    if dialect not in _NOW_MS:
        raise ValueError(
            f"ddq's outbox supports PostgreSQL and SQLite, but this database is {dialect}; "
            "create the App without outbox="
        )
    return _NOW_MS[dialect]


def identity(dialect: str, execute: Execute) -> object:
    """Return a value that is equal for connections that see the same table, whatever their URLs."""
    if dialect == "sqlite":
        path = execute("PRAGMA database_list", {})[0][2]
        return path and ((file := os.stat(path)).st_dev, file.st_ino)  # noqa: PTH116 - a str
    # Unlike the system identifier, the start time differs for a copy of the server.
    sql = f"""SELECT CAST(EXTRACT(EPOCH FROM pg_postmaster_start_time()) AS TEXT),
        CAST(current_database() AS TEXT), CAST(CAST(to_regclass('{TABLE}') AS OID) AS BIGINT)"""  # noqa: S608 - constants
    return tuple(execute(sql, {})[0])


class Database(Protocol):
    """One database that has the outbox's table."""

    @property
    def name(self) -> str:
        """A name for messages, without a password."""

    @property
    def dialect(self) -> str:
        """The kind of database, such as "postgresql"."""

    @property
    def setup_advice(self) -> str:
        """Instructions for creating the table."""

    def transaction(self, work: Callable[[Execute, bool], R]) -> R:
        """Call ``work`` in a transaction, and tell it whether that transaction is its own.

        In a test, the transaction may be that of the test.
        """

    def read(self, query: Callable[[Execute], R], timeout_s: float | None = None) -> R:
        """Run a query that changes nothing, and raise TimeoutError after ``timeout_s``.

        Only the database can limit a query that needs the caller's own connection, because
        interrupting the query would break the caller's transaction.
        """

    async def read_async(self, query: Callable[[Execute], R], timeout_s: float | None = None) -> R:
        """Run a query that changes nothing; the async form of ``read``."""

    def run_apart(self, statement: Callable[[Execute], R], timeout_s: float) -> R:
        """Run and commit one statement outside the caller's transaction, or raise TimeoutError.

        The statement may run twice, or after the timeout. In a test, and for a database in memory,
        it may use the caller's connection.
        """

    async def run_apart_async(self, statement: Callable[[Execute], R], timeout_s: float) -> R:
        """Run and commit one statement; the async form of ``run_apart``."""

    def dedicated(self) -> AbstractContextManager[None]:
        """Give the calling thread, which runs only a relay, a connection of its own for a block.

        In a shared pool, relays could leave no connection for tasks, and tasks none for a cancel.
        """

    def needs_run_sync(self) -> bool:
        """Return whether the calling code can reach the database only through ``run_sync``."""

    async def run_sync(self, function: Callable[[], None]) -> None:
        """Call a function from an async test, so that it can join the test's transaction."""

    def close(self) -> None:
        """Close the connections that ``transaction`` has opened."""
