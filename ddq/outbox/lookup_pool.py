"""A second pool of a SQLAlchemy engine, for the lookups of callers that wait for a result.

The waiting callers may hold every connection of the engine's own pool.
"""

import contextlib
import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import TypeVar

import sqlalchemy as sa

R = TypeVar("R")

BROKEN_MAX_COUNT = 20
"""Limits the retries of a lookup, beyond one for each idle connection."""

_lock = threading.Lock()
_pools = weakref.WeakKeyDictionary[sa.Engine, dict[int, sa.Pool]]()
"""By engine and process id. A fork must neither use nor close its parent's connections."""


def on_own_connection(engine: sa.Engine, read: Callable[[sa.Connection], R]) -> R:
    """Call ``read`` with a connection outside the engine's pool."""
    with _borrowed_pool(engine) as pool:
        # These connections idle for long, so the application may have recovered from a restart of
        # the database already. Each failure discards one broken connection.
        idle_count = pool.checkedin() if isinstance(pool, sa.pool.QueuePool) else 0
        for _ in range(idle_count + BROKEN_MAX_COUNT):
            try:
                return _read(engine, pool, read)
            except Exception as error:
                if not _is_cut(error):
                    raise
        return _read(engine, pool, read)


def _is_cut(error: Exception) -> bool:
    cause = error.orig.__cause__ if isinstance(error, sa.exc.DBAPIError) and error.orig else error
    # asyncpg raises this between the server's last message and the end of the connection, and
    # SQLAlchemy does not count that as a disconnect.
    if isinstance(cause, getattr(sys.modules.get("asyncpg"), "InternalClientError", ())):
        return True
    return isinstance(error, sa.exc.DBAPIError) and error.connection_invalidated


def _read(engine: sa.Engine, pool: sa.Pool, read: Callable[[sa.Connection], R]) -> R:
    base_error = engine.dialect.loaded_dbapi.Error
    try:
        pooled = pool.connect()
    except base_error as error:
        # Callers catch the errors that engine.connect() raises.
        raise sa.exc.DBAPIError.instance(None, None, error, base_error) from error
    # A second engine would lack the first engine's listeners and execution options.
    with contextlib.closing(pooled), sa.Connection(engine, pooled) as connection:
        try:
            with connection.begin():
                return read(connection)
        except Exception as error:
            if _is_cut(error):
                connection.invalidate()
            raise


@contextlib.contextmanager
def _borrowed_pool(engine: sa.Engine) -> Iterator[sa.Pool]:
    """Yield the shared pool, or a pool for one lookup if its class cannot serve several."""
    kind = type(engine.pool)
    # Early releases of SQLAlchemy 2.0 accept a plain QueuePool for an async engine.
    blocks_loop = (
        engine.dialect.is_async
        and issubclass(kind, sa.pool.QueuePool)
        and not issubclass(kind, sa.pool.AsyncAdaptedQueuePool)
    )
    if not (blocks_loop or issubclass(kind, sa.pool.AssertionPool)):
        yield _pool_of(engine)
        return
    pool = engine.pool.recreate()
    try:
        yield pool
    finally:
        pool.dispose()


def _pool_of(engine: sa.Engine) -> sa.Pool:
    if (pool := _pools.get(engine, {}).get(os.getpid())) is not None:
        return pool
    with _lock:
        if engine not in _pools:
            sa.event.listen(engine, "engine_disposed", _dispose)
        return _pools.setdefault(engine, {}).setdefault(os.getpid(), _copy(engine.pool))


def _copy(original: sa.Pool) -> sa.Pool:
    pool = original.recreate()
    # Before SQLAlchemy 2.0.25, the copy of an async pool runs these events under a threading.Lock
    # at first, and a second coroutine then blocks the loop for good. A new listener makes the
    # pool choose an asyncio lock.
    for event in ("first_connect", "connect"):
        sa.event.listen(pool, event, lambda *_: None)
    return pool


def _dispose(engine: sa.Engine) -> None:
    if (pool := _pools.get(engine, {}).pop(os.getpid(), None)) is not None:
        pool.dispose()
