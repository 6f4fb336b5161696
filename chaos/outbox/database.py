"""Starts the application's database, and reads it without Django or ddq."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from chaos.clusters.postgres import running_postgres

_LOCK_TIMEOUT_S = 60
"""Longer than a pause, since a paused relay can hold SQLite's only write lock."""


@dataclass(frozen=True, slots=True)
class Database:
    """A running database. ``settings`` is its entry in Django's ``DATABASES``."""

    settings: Mapping[str, object]
    connect: Callable[[], Any]

    def committed(self) -> list[str]:
        """Return the names of the committed requests, in order."""
        return [name for (name,) in self._query("SELECT request FROM shop_change ORDER BY id")]

    def outbox(self) -> list[str]:
        """Return a description of each row in the outbox."""
        sql = "SELECT id, state, kind, task_id, task_key, error FROM ddq_outbox ORDER BY id"
        return [" ".join(str(value) for value in row if value) for row in self._query(sql)]

    def waiting(self) -> list[str]:
        """Return the ids and keys that have a row in the outbox."""
        rows = self._query("SELECT task_id, task_key FROM ddq_outbox")
        return sorted({value for row in rows for value in row if value})

    def _query(self, sql: str) -> list[Any]:
        with contextlib.closing(self.connect()) as connection:
            return list(connection.execute(sql))


def sqlite_database(folder: Path) -> Database:
    """Return a SQLite database in the folder."""
    path = str(folder / "shop.sqlite3")
    options = {
        "transaction_mode": "IMMEDIATE",
        "timeout": _LOCK_TIMEOUT_S,
        "init_command": "PRAGMA journal_mode=WAL",
    }
    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": path, "OPTIONS": options}
    return Database(settings, partial(sqlite3.connect, path, timeout=_LOCK_TIMEOUT_S))


@contextlib.contextmanager
def postgres_database() -> Iterator[Database]:
    """Run a temporary PostgreSQL server for the duration of the block."""
    import psycopg  # noqa: PLC0415 - the other commands of the harness do not need it

    with running_postgres() as server:
        host, user, name = (server.environment[each] for each in ("PGHOST", "PGUSER", "PGDATABASE"))
        # The caller's PGHOSTADDR and PGPORT must not lead to another server.
        options: dict[str, Any] = {"host": host, "hostaddr": "", "port": 5432, "user": user}
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "OPTIONS": options}
        yield Database(settings, partial(psycopg.connect, dbname=name, **options))
