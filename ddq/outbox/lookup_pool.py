"""A second pool of a SQLAlchemy engine, for the lookups of callers that wait for a result.

The waiting callers may hold every connection of the engine's own pool.
"""

import contextlib
import os
import threading
import weakref
from collections.abc import Callable
from typing import TypeVar

import sqlalchemy as sa

R = TypeVar("R")

BROKEN_MAX_COUNT = 20

_lock = threading.Lock()
_pools = weakref.WeakKeyDictionary[sa.Engine, dict[int, sa.Pool]]()
"""By engine and process id. A fork must neither use nor close its parent's connections."""


def on_own_connection(engine: sa.Engine, read: Callable[[sa.Connection], R]) -> R:
    """Call ``read`` with a connection outside the engine's pool."""
    # These connections idle for long, so the application may have recovered from a restart of the
    # database already. Each failure discards one broken connection.
    for _ in range(BROKEN_MAX_COUNT):
        try:
            return _read(engine, read)
        except sa.exc.DBAPIError as error:
            if not error.connection_invalidated:
                raise
    return _read(engine, read)


def _read(engine: sa.Engine, read: Callable[[sa.Connection], R]) -> R:
    base_error = engine.dialect.loaded_dbapi.Error
    try:
        pooled = _pool_of(engine).connect()
    except base_error as error:
        # Callers catch the errors that engine.connect() raises.
        raise sa.exc.DBAPIError.instance(None, None, error, base_error) from error
    # A second engine would lack the first engine's listeners and execution options.
    with (
        contextlib.closing(pooled),
        sa.Connection(engine, pooled) as connection,
        connection.begin(),
    ):
        return read(connection)


def _pool_of(engine: sa.Engine) -> sa.Pool:
    if (pool := _pools.get(engine, {}).get(os.getpid())) is not None:
        return pool
    with _lock:
        if engine not in _pools:
            sa.event.listen(engine, "engine_disposed", _dispose)
        return _pools.setdefault(engine, {}).setdefault(os.getpid(), engine.pool.recreate())


def _dispose(engine: sa.Engine) -> None:
    if (pool := _pools.get(engine, {}).pop(os.getpid(), None)) is not None:
        pool.dispose()
