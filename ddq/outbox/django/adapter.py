"""Write and read outbox rows through Django's connections."""

import asyncio
import contextlib
import functools
import math
import re
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from asgiref.sync import sync_to_async
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections, transaction

from ddq.config import MS_PER_SECOND
from ddq.deferred.requests import Request
from ddq.outbox.base import Outbox
from ddq.outbox.bounded import hold_in_thread, in_thread, in_thread_async, within
from ddq.outbox.database import TABLE, Database, Execute, now_ms_sql
from ddq.outbox.rows import columns_of

R = TypeVar("R")

_CONNECT_OPTIONS = {"connection_class", "conninfo"}
"""With these options of a pool, a connection outside the pool may lack its password or schema."""
_LIMIT_STATEMENTS = """SELECT set_config('statement_timeout', CAST(LEAST(:limit_ms, NULLIF(CAST(
    1000 * EXTRACT(EPOCH FROM CAST(current_setting('statement_timeout') AS INTERVAL)) AS INTEGER
), 0)) AS TEXT), true)"""
"""Sets the timeout within the transaction, unless the caller's own timeout is shorter."""
_BROKEN_MAX_COUNT = 100
"""Limits the retries of a lookup, each of which discards one broken connection."""
_QUERY_CANCELED = "57014"
_TIMEOUT_MAX_MS = 2**31 - 1
_resize_lock = threading.Lock()


class DjangoOutbox(Outbox):
    """Keeps the requests of an App in the table of the Django app ``ddq.outbox.django``.

    Args:
        aliases: the databases whose transactions make requests. Defaults to ``default``. A request
            goes to the first database unless it has ``using``.
    """

    def __init__(self, *aliases: str) -> None:
        if not all(isinstance(alias, str) for alias in aliases):
            raise TypeError('give each alias as a str, as in DjangoOutbox("default", "other")')
        self._aliases = aliases or (DEFAULT_DB_ALIAS,)

    def add(self, request: Request, using: object) -> None:
        """Insert a row in the current transaction of the database with this alias."""
        if using is not None and using not in self._aliases:
            aliases = ", ".join(map(repr, (*self._aliases, using)))
            raise ValueError(
                f"using is {using!r}, but no worker reads an outbox in that database; create the "
                f"App with outbox=DjangoOutbox({aliases})"
            )
        database, columns = _Database(str(using or self._aliases[0])), columns_of(request)
        names, values = ", ".join(columns), ", ".join(f":{name}" for name in columns)
        now_ms = now_ms_sql(database.dialect)
        sql = f"INSERT INTO {TABLE} ({names}, created_ms) VALUES ({values}, {now_ms})"  # noqa: S608 - constants
        # RETURNING needs the privilege to read the table, so only tests use it.
        if Outbox.observer is not None:
            sql += " RETURNING id, " + ("0" if database.dialect == "sqlite" else "txid_current()")
        try:
            rows = _execute(database.name, sql, columns)
        except DatabaseError as error:
            if TABLE in str(error):
                error.add_note(f"If the table is missing, {database.setup_advice}.")
            raise
        if Outbox.observer is not None:
            Outbox.observer(database, request, *rows[0])

    async def add_async(self, request: Request, using: object) -> None:
        """Insert a row from async code, in the thread of Django's async queries."""
        await sync_to_async(self.add)(request, using)

    def _databases(self) -> list[Database]:
        return [_Database(alias) for alias in self._aliases]


@dataclass(frozen=True, slots=True)
class _Database:
    name: str

    @property
    def setup_advice(self) -> str:
        flag = "" if self.name == DEFAULT_DB_ALIAS else f" --database {self.name}"
        return f'add "ddq.outbox.django" to INSTALLED_APPS, and run `manage.py migrate{flag}`'

    @property
    def dialect(self) -> str:
        return str(connections[self.name].vendor)

    def transaction(self, work: Callable[[Execute, bool], R]) -> R:
        is_own = transaction.get_autocommit(self.name)
        try:
            with transaction.atomic(self.name):
                return work(functools.partial(_execute, self.name), is_own)
        except Exception:
            # Django replaces a broken connection only between web requests.
            if is_own:
                connections[self.name].close()
            raise

    def read(self, query: Callable[[Execute], R], timeout_s: float | None = None) -> R:
        if timeout_s is not None and not self._shares_connection():
            return in_thread(self.name, lambda: self._read_apart(query), timeout_s)
        if timeout_s is not None and self.dialect == "postgresql":
            return self._read_in_savepoint(query, timeout_s)
        # Not in atomic(), which may take SQLite's write lock.
        return query(functools.partial(_execute, self.name))

    def _read_in_savepoint(self, query: Callable[[Execute], R], timeout_s: float) -> R:
        """Let PostgreSQL limit a query in the caller's transaction, which stays usable."""
        limit_ms = min(max(1, math.ceil(timeout_s * MS_PER_SECOND)), _TIMEOUT_MAX_MS)
        try:
            with transaction.atomic(self.name):
                _execute(self.name, _LIMIT_STATEMENTS, {"limit_ms": limit_ms})
                found = query(functools.partial(_execute, self.name))
                # This restores the caller's own timeout.
                transaction.set_rollback(True, self.name)
                return found
        except DatabaseError as error:
            codes = (getattr(error.__cause__, name, None) for name in ("sqlstate", "pgcode"))
            if _QUERY_CANCELED in codes:
                raise TimeoutError from error
            raise

    async def read_async(self, query: Callable[[Execute], R], timeout_s: float | None = None) -> R:
        async def read() -> R:
            if await sync_to_async(self._shares_connection)():
                return await sync_to_async(self.read)(query, timeout_s)
            return await in_thread_async(self.name, lambda: self._read_apart(query))

        return await within(read(), timeout_s)

    def run_apart(self, statement: Callable[[Execute], R], timeout_s: float) -> R:
        if Outbox.observer is not None or self._is_in_memory():
            return self.read(statement)
        return in_thread(self.name, lambda: self._read_apart(statement), timeout_s)

    async def run_apart_async(self, statement: Callable[[Execute], R], timeout_s: float) -> R:
        if Outbox.observer is not None or self._is_in_memory():
            return await sync_to_async(self.read)(statement)
        running = in_thread_async(self.name, lambda: self._read_apart(statement))
        return await within(running, timeout_s)

    def _is_in_memory(self) -> bool:
        return self.dialect == "sqlite" and bool(connections[self.name].is_in_memory_db())

    def _shares_connection(self) -> bool:
        """Return whether this thread's connection may see rows that no other connection sees."""
        if self._is_in_memory():
            return True
        connection = connections[self.name]
        return connection.connection is not None and not transaction.get_autocommit(self.name)

    def _read_apart(self, query: Callable[[Execute], R]) -> R:
        hold_in_thread(self._own_connection)
        connection = connections[self.name]
        # The database may have cut this thread's idle connection, and those in Django's pool.
        retries = _BROKEN_MAX_COUNT
        while True:
            try:
                return self.read(query)
            except Exception:
                was_cut = connection.connection is not None and not connection.is_usable()
                connection.close()
                if not (was_cut and retries):
                    raise
                retries -= 1

    @contextlib.contextmanager
    def _own_connection(self) -> Iterator[None]:
        # The waiting threads may hold all connections of a pool.
        with self.dedicated(), contextlib.closing(connections[self.name]):
            yield

    @contextlib.contextmanager
    def dedicated(self) -> Iterator[None]:
        connection = connections[self.name]
        options = dict(connection.settings_dict["OPTIONS"])
        pool_options = options.pop("pool", None)
        with contextlib.ExitStack() as stack:
            if isinstance(pool_options, Mapping) and pool_options.keys() & _CONNECT_OPTIONS:
                _resize(connection.pool, 1)
                stack.callback(_resize, connection.pool, -1)
            elif pool_options:
                # The connection belongs to this thread, but all threads share its settings.
                connection.settings_dict = {**connection.settings_dict, "OPTIONS": options}
            yield

    def needs_run_sync(self) -> bool:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return False
        return True

    async def run_sync(self, function: Callable[[], None]) -> None:
        await sync_to_async(function)()

    def close(self) -> None:
        connection = connections[self.name]
        is_open = connection.connection is not None
        if is_open and transaction.get_autocommit(self.name):
            connection.close()


def _resize(pool: Any, change: int) -> None:
    with _resize_lock:
        pool.resize(pool.min_size, pool.max_size + change)


def _execute(alias: str, sql: str, values: Mapping[str, object]) -> Sequence[Sequence[Any]]:
    parameters = [values[name] for name in re.findall(r":(\w+)", sql)]
    with connections[alias].cursor() as cursor:
        cursor.execute(re.sub(r":\w+", "%s", sql), parameters)
        return list(cursor.fetchall()) if cursor.description else ()
