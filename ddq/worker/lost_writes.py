"""Notice a commit that does not save what its attempt has changed through SQLAlchemy.

That happens in two ways. A query or a row of the import belongs to the import's session, while the
task commits its own. Or tasks share a session, and one rolls back the changes of another.
SQLAlchemy's events report both, whichever object of the application holds the session.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import logging
import re
import sys
import threading
import weakref
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from ddq.worker.job import DeadLetter

log = logging.getLogger("ddq.worker")

_IN_OTHER_SESSION = (
    "the task committed its own database session, but its changes were in another session and are "
    "not saved; a query or a row from the import or a start hook belongs to the session of that "
    "time, so build the query and load the rows in the task, or run the worker with "
    "--flask-context shared --concurrency 1"
)
_DISCARDED = (
    "another task has rolled back or closed the database session that this task shares, so this "
    "task's commit did not save its changes; open a session for each task in @app.middleware"
)
_WRITE = re.compile(r"\s*(insert|update|delete|merge|replace)\b", re.IGNORECASE)


@dataclass(slots=True)
class _Changes:
    """One attempt's uncommitted changes in one session.

    Attributes:
        keys: the identities of the changed rows, and None for any other change.
        is_missed: the attempt has since committed another session from the same factory.
    """

    keys: set[object] = field(default_factory=set)
    is_missed: bool = False
    is_discarded: bool = False


class Writes:
    """The changes that one attempt has not committed."""

    def __init__(self) -> None:
        # Weak, so that a session which a task drops still returns its connection to the pool.
        self._changes: weakref.WeakKeyDictionary[Any, _Changes] = weakref.WeakKeyDictionary()
        self._has_lost_changes = False

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """Record the changes that the block makes."""
        token = _current.set(self)
        _in_flight.add(self)
        try:
            yield
        finally:
            _in_flight.discard(self)
            _current.reset(token)

    def check(self) -> None:
        """Raise if the attempt has called commit, and changes from before that are not saved."""
        with _lock:
            missed = [session for session, each in self._changes.items() if each.is_missed]
        if missed:
            self._roll_back(missed)
            # A retry would repeat the task's work and fail in the same way.
            raise DeadLetter(_IN_OTHER_SESSION)
        if self._has_lost_changes:
            raise RuntimeError(_DISCARDED)

    def abandon(self) -> None:
        """Roll back a failed attempt's changes in the import's session, or its retry sees them."""
        with _lock:
            others = [each for each in [*_in_flight] if each is not self]
            sessions = [
                session
                for session in self._changes
                # Another library's session may hold the changes of tasks that have finished.
                if any(base.__module__.startswith("flask_") for base in type(session).__mro__)
                and not any(session in each for each in others)
            ]
        self._roll_back(sessions)

    def _roll_back(self, sessions: list[Any]) -> None:
        for session in sessions:
            try:
                session.rollback()
            except Exception:
                log.exception("could not roll back the database session of the import")

    def note(self, session: Any, key: object) -> None:
        """Record a change of a row, which replaces that row's changes in other sessions."""
        if session not in self._changes:
            self._changes[session] = _Changes()
        self._changes[session].keys.add(key)
        if key is not None and len(self._changes) > 1:
            # Session.merge copies a row of the import into the attempt's session.
            for other, changes in [*self._changes.items()]:
                if other is not session:
                    changes.keys.discard(key)
                    if not changes.keys:
                        self._changes.pop(other, None)

    def committed(self, session: Any, *, is_own: bool) -> None:
        """Record the commit of a session by this attempt or by other code."""
        changes = self._changes.get(session)
        if changes is not None and (is_own or not changes.is_discarded):
            self._has_lost_changes |= changes.is_discarded
            self._changes.pop(session, None)
        # Each sessionmaker has a class of its own.
        if is_own and type(session) is not sys.modules["sqlalchemy.orm"].Session:
            for other, each in [*self._changes.items()]:
                each.is_missed |= type(other) is type(session)

    def discarded(self, session: Any, *, is_own: bool) -> None:
        """Record that this attempt or another has ended a session's transaction."""
        if is_own:
            self._changes.pop(session, None)
        elif (changes := self._changes.get(session)) is not None:
            changes.is_discarded = True

    def __contains__(self, session: object) -> bool:
        return session in self._changes

    def __bool__(self) -> bool:
        return bool(self._changes)


_current: contextvars.ContextVar[Writes | None] = contextvars.ContextVar("ddq_writes", default=None)
_lock = threading.RLock()
"""Guards all Writes, which the threads of their own task and of other tasks change."""
_in_flight: set[Writes] = set()
_sessions: weakref.WeakKeyDictionary[Any, weakref.ref[Any]] = weakref.WeakKeyDictionary()
"""By connection."""


def has_uncommitted() -> bool:
    """Return whether the current attempt has changes that it has not committed."""
    return bool(_current.get())


def watch_sessions() -> None:
    """Listen to all sessions, if the application has loaded SQLAlchemy 1.4 or newer."""
    if hasattr(sys.modules.get("sqlalchemy.orm"), "ORMExecuteState"):
        _listen()


@functools.cache
def _listen() -> None:
    sa, orm = sys.modules["sqlalchemy"], sys.modules["sqlalchemy.orm"]
    listen = sa.event.listen
    listen(orm.QueryableAttribute, "set", _on_set, raw=True)
    for name in ("append", "remove", "modified"):
        listen(orm.QueryableAttribute, name, _on_change, raw=True)
    listen(orm.Session, "before_attach", lambda session, row: _note(session, row.key), raw=True)
    # Not do_orm_execute, since any listener of that event breaks yield_per with selectinload.
    listen(orm.Session, "after_begin", _on_begin)
    listen(sa.engine.Engine, "after_cursor_execute", _on_statement)
    # These also report a transaction that the import has begun.
    listen(orm.Session, "after_flush", lambda session, _: _note(session, None))
    for name in ("after_bulk_update", "after_bulk_delete"):
        listen(orm.Session, name, lambda bulk: _note(bulk.session, None))
    listen(orm.Session, "after_commit", _on_commit)
    listen(orm.Session, "after_transaction_end", _on_end)


def _note(session: Any, key: object) -> None:
    if session is not None and (writes := _current.get()) is not None:
        with _lock:
            writes.note(session, key)


def _on_change(row: Any, *_: object) -> None:
    _note(row.session, row.key)


def _on_set(row: Any, value: object, old: object, _initiator: object) -> None:
    if value is not old:
        _note(row.session, row.key)


def _on_begin(session: Any, _transaction: object, connection: object) -> None:
    _sessions[connection] = weakref.ref(session)


def _on_statement(connection: object, _cursor: object, statement: str, *_: object) -> None:
    if _WRITE.match(statement) and (session := _sessions.get(connection)) is not None:
        _note(session(), None)


def _on_commit(session: Any) -> None:
    if not session.in_nested_transaction():
        own = _current.get()
        with _lock:
            for writes in [*_in_flight]:
                writes.committed(session, is_own=writes is own)


def _on_end(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        own = _current.get()
        with _lock:
            for writes in [*_in_flight]:
                # A thread that the task has started does not know its attempt.
                writes.discarded(session, is_own=own is None or writes is own)
