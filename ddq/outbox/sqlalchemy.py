"""The outbox for SQLAlchemy 2, with sync or async sessions."""

import asyncio
import contextlib
import functools
import inspect
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, TypeAlias, TypeVar

import sqlalchemy as sa
from sqlalchemy.orm import Session, scoped_session

from ddq.client.rpc.call import DEFAULT_TIMEOUT_S
from ddq.deferred.requests import Kind, Request
from ddq.outbox.base import Outbox
from ddq.outbox.bounded import in_thread, in_thread_async, within
from ddq.outbox.database import INDEXES, TABLE, Database, Execute, identity, now_ms_sql
from ddq.outbox.lookup_pool import on_own_connection
from ddq.outbox.rows import OutboxRow, RowState, columns_of
from ddq.worker.hooks import HookThreads

__all__ = ["SQLAlchemyOutbox", "outbox_table"]

R = TypeVar("R")
_Bind: TypeAlias = sa.Engine | sa.Connection

_turns = weakref.WeakValueDictionary[tuple[sa.Engine, asyncio.AbstractEventLoop], asyncio.Lock]()
"""Lookups take turns on an engine's only connection, which can neither open nor query for two."""


def outbox_table(metadata: sa.MetaData) -> sa.Table:
    """Add the outbox's table to your metadata, so that ``create_all`` or Alembic creates it."""
    if TABLE in metadata.tables:
        return metadata.tables[TABLE]
    return sa.Table(
        TABLE,
        metadata,
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), primary_key=True),
        sa.Column("topic", sa.Text, nullable=False),
        sa.Column("state", sa.Text, nullable=False),
        sa.Column("kind", sa.Text, nullable=False),
        sa.Column("task_id", sa.Text),
        sa.Column("task_key", sa.Text),
        sa.Column("task", sa.LargeBinary),
        sa.Column("created_ms", sa.BigInteger, nullable=False),
        sa.Column("request_id", sa.Text),
        sa.Column("claimed_until_ms", sa.BigInteger),
        sa.Column("error", sa.Text),
        *(sa.Index(name, *columns) for name, columns in INDEXES.items()),
        schema=sa.BLANK_SCHEMA,
        # A paused relay would otherwise delete a new row that has reused an id.
        sqlite_autoincrement=True,
    )


class SQLAlchemyOutbox(Outbox):
    """Keeps the requests of an App in the table of ``outbox_table``.

    Give each ``*_on_commit`` method its Session or Connection as ``using``. With an AsyncSession or
    an AsyncConnection, await the ``*_on_commit_async`` methods.

    Args:
        engine: the Engine or AsyncEngine of those sessions, through which workers read the rows.
            An application factory omits it, and calls ``bind``.

    Raises:
        TypeError, ValueError: this is not an engine for PostgreSQL or SQLite.
    """

    def __init__(self, engine: Any = ...) -> None:
        self._bound: sa.Engine | None = None
        # By topic and task id. A reader of a result has no session in which to see these rows.
        self._writers = weakref.WeakValueDictionary[tuple[str, str | None], sa.RootTransaction]()
        # The pools that are known to reach the same table as an engine.
        self._checked = weakref.WeakKeyDictionary[sa.Pool, sa.Engine]()
        if engine is not ...:
            self.bind(engine)

    def bind(self, engine: Any) -> None:
        """Set or replace the engine. In a worker, call this at import or in a start hook."""
        bound = getattr(engine, "sync_engine", engine)
        if not isinstance(bound, sa.Engine):
            raise TypeError(
                f"engine is of type {type(engine).__name__}; give the result of create_engine() "
                "or create_async_engine()"
            )
        now_ms = sa.literal_column(now_ms_sql(bound.dialect.name), sa.BigInteger)
        # Unlike a Table, this is not subject to a schema_translate_map, which the relay ignores.
        columns = [sa.column(each.name, each.type) for each in outbox_table(sa.MetaData()).columns]
        self._insert = sa.table(TABLE, *columns).insert().values(created_ms=now_ms)
        self._bound = bound

    def _get_engine(self) -> sa.Engine:
        if self._bound is None:
            raise RuntimeError(
                "the SQLAlchemyOutbox has no engine; call outbox.bind(engine) in the application "
                "factory, and call the factory in the module that `ddq work` or `ddq outbox` names"
            )
        return self._bound

    def add(self, request: Request, using: object) -> None:
        """Insert a row in the transaction of a Session or a Connection.

        Raises:
            ValueError: that transaction is in another database than the outbox.
        """
        if isinstance(using, scoped_session):
            using = using()
        if not isinstance(using, Session | sa.Connection):
            raise TypeError(_advice(using))
        if isinstance(using, Session) and using.autoflush:
            # The pending changes take their row locks first, so that two transactions that change
            # one row write their requests in the order of their commits.
            using.flush()
        try:
            self._write(request, using, self._choose_bind(using))
        except sa.exc.UnboundExecutionError:
            # The outbox's engine is no fallback: the session might open a second transaction.
            raise sa.exc.UnboundExecutionError(
                "cannot tell which bind of the session has the outbox; give the connection of a "
                "model in the outbox's database, as in "
                'using=session.connection(bind_arguments={"mapper": Order})'
            ) from None

    def _choose_bind(self, using: Session | sa.Connection) -> _Bind | None:
        """Return the entry of ``Session(binds=...)`` for the outbox, or None for the default."""
        engine = self._get_engine()
        if isinstance(using, sa.Connection):
            return None
        # SQLAlchemy 2.0 does not show a session's binds.
        binds: set[_Bind] = set(getattr(using, "binds", {}).values())
        found = [each for each in binds if each.engine is engine]
        found = found or [each for each in binds if each.engine.url == engine.url]
        if not found and using.bind is None and Outbox.observer is not None:
            found = list(binds)  # the database of a test
        if len(found) != 1:
            return None
        with contextlib.suppress(sa.exc.UnboundExecutionError):
            # Another bind to the same database would write the row in a second transaction.
            if _locate(using.get_bind(clause=self._insert)) == _locate(engine):
                return None
        return found[0]

    def _write(self, request: Request, using: Session | sa.Connection, bind: _Bind | None) -> None:
        caller = using
        if bind is not None and isinstance(using, Session):
            using = using.connection(bind_arguments={"bind": bind})
        if Outbox.observer is None:
            self._check_database(using)
            using.execute(self._insert, columns_of(request))
            self._note_writer(request, using)
            return
        # A test may bind its sessions to another database than the App's.
        if bind is None:
            bind = using.get_bind(clause=self._insert) if isinstance(using, Session) else using
        insert = self._insert.values(created_ms=sa.literal_column(now_ms_sql(bind.dialect.name)))
        result = using.execute(insert.returning(insert.table.c.id), columns_of(request))
        Outbox.observer(_Database(bind), request, result.scalar_one(), caller.get_transaction())
        if isinstance(bind, sa.Engine):  # the test queue reads through a Connection itself
            self._note_writer(request, using)

    def _check_database(self, using: Session | sa.Connection) -> None:
        """Raise if the row would go to a table that no relay reads."""
        engine = self._get_engine()
        bind = using.get_bind(clause=self._insert) if isinstance(using, Session) else using
        pool = bind.engine.pool
        if pool is engine.pool or self._checked.get(pool) is engine:
            return
        if isinstance(using, Session):
            using = using.connection(bind_arguments={"clause": self._insert})
        if not _reaches(using, engine):
            raise ValueError(
                f"using writes to {bind.engine.url!r}, but workers read the outbox of "
                f"{engine.url!r}, which is another database or has another search_path; give a "
                "session of the outbox's database, or give this database an App of its own"
            )
        self._checked[pool] = engine

    def _note_writer(self, request: Request, using: Session | sa.Connection) -> None:
        if not request.keeps_result:
            return
        if isinstance(using, Session):
            using = using.connection(bind_arguments={"clause": self._insert})
        if (transaction := using.get_transaction()) is not None:
            self._writers[request.topic, request.task_id] = transaction

    def _uncommitted(self, topic: str, task_id: str) -> OutboxRow | None:
        transaction = self._writers.get((topic, task_id))
        if transaction is None or not transaction.is_active:
            return None
        return OutboxRow(0, RowState.WAITING, Kind.ENQUEUE, task_id, None, timedelta(0), None, None)

    async def add_async(self, request: Request, using: Any) -> None:
        """Insert a row in the transaction of an AsyncSession or an AsyncConnection."""
        if not _is_async(using):
            raise TypeError(_advice(using))
        current = using() if callable(using) else using  # an async_scoped_session
        await current.run_sync(functools.partial(self.add, request))

    def _databases(self) -> list[Database]:
        return [_Database(self._get_engine())]


def _reaches(connection: sa.Connection, engine: sa.Engine) -> bool:
    """Return whether a connection sees the same outbox table as an engine."""
    if connection.dialect.name != engine.dialect.name:
        return False
    if _is_in_memory(engine):
        url = connection.engine.url
        return url.database == engine.url.database and all(
            "cache=shared" in str(each) or "vfs=memdb" in str(each) for each in (url, engine.url)
        )
    query = functools.partial(identity, engine.dialect.name)
    own = _Database(engine).read(query, DEFAULT_TIMEOUT_S)
    return own == query(functools.partial(_execute, connection))


def _locate(bind: _Bind) -> tuple[object, ...]:
    """Return the parts of a bind's URL that select the database and its ``search_path``."""
    url = bind.engine.url
    selectors = ("host", "hostaddr", "port", "dbname", "service", "options")
    return bind.dialect.name, url.host, url.port, url.database, *map(url.query.get, selectors)


def _is_async(using: object) -> bool:
    # SQLAlchemy's async classes cannot be imported without greenlet.
    return inspect.iscoroutinefunction(getattr(using, "commit", None))


def _advice(using: object) -> str:
    given = f"using is of type {type(using).__name__}"
    if _is_async(using):
        return f"{given}; await the method's async form, such as enqueue_on_commit_async"
    if isinstance(using, Session | scoped_session | sa.Connection):
        return f"{given}; call the method's sync form, such as enqueue_on_commit"
    return (
        f"{'using is missing' if using is None else given}; give the session or connection of your "
        "transaction, as in task.options(using=session).enqueue_on_commit()"
    )


@dataclass(unsafe_hash=True)
class _Database:
    """An engine, or the connection of a test."""

    bind: _Bind
    _async: "_AsyncEngineThread | None" = field(default=None, compare=False)
    _pool: sa.Pool | None = field(default=None, compare=False)
    setup_advice = "call outbox_table(metadata), and create the table by create_all or a migration"

    @property
    def name(self) -> str:
        return self.bind.engine.url.database or self.dialect

    @property
    def dialect(self) -> str:
        return self.bind.dialect.name

    def transaction(self, work: Callable[[Execute, bool], R]) -> R:
        def run(connection: sa.Connection, is_own: bool = True) -> R:
            return work(functools.partial(_execute, connection), is_own)

        if isinstance(self.bind, sa.Connection) and self.bind.in_transaction():
            return run(self.bind, is_own=False)
        if self.bind.dialect.is_async:
            self._async = self._async or _AsyncEngineThread(self.bind.engine)
            return self._async.transaction(run)
        if self._pool is None:
            with self.bind.engine.begin() as connection:
                return run(connection)
        # A second engine would lack the first engine's listeners and execution options.
        with (
            contextlib.closing(self._pool.connect()) as pooled,
            sa.Connection(self.bind.engine, pooled) as connection,
            connection.begin(),
        ):
            return run(connection)

    def read(self, query: Callable[[Execute], R], timeout_s: float | None = None) -> R:
        if timeout_s is not None and not self._shares_connection():
            return in_thread(str(self.bind.engine.url), lambda: self.read(query), timeout_s)
        if not (self._shares_connection() or self.bind.dialect.is_async):
            return self._read_apart(query)
        with contextlib.closing(_Database(self.bind)) as database:
            return database.transaction(lambda execute, _: query(execute))

    def _read_apart(self, query: Callable[[Execute], R]) -> R:
        return on_own_connection(
            self.bind.engine, lambda connection: query(functools.partial(_execute, connection))
        )

    async def read_async(self, query: Callable[[Execute], R], timeout_s: float | None = None) -> R:
        reading = self._read_async(query)
        return await (reading if self._shares_connection() else within(reading, timeout_s))

    # A read has a transaction of its own, which commits.
    run_apart = read
    run_apart_async = read_async

    def _shares_connection(self) -> bool:
        """Return whether a read uses the same connection as its caller."""
        return (
            isinstance(self.bind, sa.Connection)
            or isinstance(self.bind.pool, sa.pool.StaticPool | sa.pool.SingletonThreadPool)
            or _is_in_memory(self.bind)
        )

    async def _read_async(self, query: Callable[[Execute], R]) -> R:
        bind = self.bind
        if not bind.dialect.is_async:
            if self._shares_connection():
                return self.read(query)
            return await in_thread_async(str(bind.engine.url), lambda: self.read(query))
        from sqlalchemy.ext import asyncio as aio  # noqa: PLC0415 - needs greenlet

        if self.needs_run_sync():
            return await aio.AsyncSession().run_sync(lambda _: self.read(query))
        if not self._shares_connection():
            return await aio.AsyncSession().run_sync(lambda _: self._read_apart(query))
        turn = _turns.setdefault((bind.engine, asyncio.get_running_loop()), asyncio.Lock())
        async with turn, aio.AsyncEngine(bind.engine).connect() as connection:
            return await connection.run_sync(lambda sync: query(functools.partial(_execute, sync)))

    @contextlib.contextmanager
    def dedicated(self) -> Iterator[None]:
        if self.bind.dialect.is_async or _is_in_memory(self.bind.engine):
            yield
            return
        self._pool = pool = self.bind.engine.pool.recreate()
        try:
            yield
        finally:
            self._pool = None
            pool.dispose()

    def needs_run_sync(self) -> bool:
        bind = self.bind
        return bind.dialect.is_async and isinstance(bind, sa.Connection) and bind.in_transaction()

    async def run_sync(self, function: Callable[[], None]) -> None:
        if not self.bind.dialect.is_async:
            return function()
        from sqlalchemy.ext.asyncio import AsyncSession  # noqa: PLC0415 - needs greenlet

        return await AsyncSession().run_sync(lambda _: function())

    def close(self) -> None:
        thread, self._async = self._async, None
        if thread is not None:
            thread.close()


def _is_in_memory(engine: sa.Engine) -> bool:
    """Return whether the database is in memory, where a new connection would find no table."""
    name = engine.url.database or ":memory:"
    mode = engine.url.query.get("mode")
    return engine.name == "sqlite" and (":memory:" in name or mode == "memory")


def _execute(
    connection: sa.Connection, sql: str, values: Mapping[str, object]
) -> Sequence[Sequence[Any]]:
    # Statements that list row ids would push the application's statements out of the cache.
    result = connection.execute(sa.text(sql), values, execution_options={"compiled_cache": None})
    return result.all() if result.returns_rows else ()


class _AsyncEngineThread:
    """Uses an async driver from sync code. It has its own pool, since a pool serves one loop."""

    def __init__(self, engine: sa.Engine) -> None:
        from sqlalchemy.ext import asyncio as aio  # noqa: PLC0415 - needs greenlet

        # A second connection to an in-memory database would find that database empty.
        self._shares_pool = isinstance(engine.pool, sa.pool.StaticPool)
        self._engine = (
            aio.AsyncEngine(engine)
            if self._shares_pool
            else aio.create_async_engine(engine.url, pool=engine.pool.recreate())
        )
        self._thread, self._runner = HookThreads(), asyncio.Runner()

    def transaction(self, run: Callable[[sa.Connection], R]) -> R:
        async def begin() -> R:
            async with self._engine.begin() as connection:
                return await connection.run_sync(run)

        return self._thread.submit(self._runner.run, begin()).result()

    def close(self) -> None:
        with self._thread:
            if not self._shares_pool:
                self._thread.submit(self._runner.run, self._engine.dispose()).result()
            self._thread.submit(self._runner.close).result()
