"""Notice a commit that does not save what its attempt has changed through SQLAlchemy.

That happens in two ways. A query or a row of the import belongs to the import's session, while the
task commits its own. Or tasks share a session, and one rolls back the changes of another.
SQLAlchemy's events report both, whichever object of the application holds the session.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import gc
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
    "not saved; a session, a query or a row that the import or a start hook keeps is not the "
    "task's, so use db.session, build the query and load the rows in the task, or run the worker "
    "with --flask-context shared --concurrency 1"
)
_DISCARDED = (
    "another task has rolled back or closed the database session that this task shares, so this "
    "task's commit did not save its changes; open a session for each task in @app.middleware"
)
_START = r"(?:\s|\(|--[^\n]*|/\*.*?\*/)*+"
_READ = re.compile(
    _START + r"(?:select|values|table|show|describe|explain|pragma|set|savepoint|release|rollback"
    r"|begin|with\b(?!.*\b(?:insert|(?<!for )update|delete|merge)\s))\b",
    re.IGNORECASE | re.DOTALL,
)


@dataclass(slots=True)
class _Changes:
    """One attempt's uncommitted changes in one session.

    Attributes:
        rows: the names of the changed attributes by the row's identity; None for new rows.
        has_statement: the session has sent a write since the attempt's first change.
        is_missed: the attempt has since committed another session from the same factory.
    """

    rows: dict[object, set[str]] = field(default_factory=dict)
    is_missed: bool = False
    is_discarded: bool = False
    has_statement: bool = False

    def are_real(self, session: Any) -> bool:
        """Return False if the task has undone the changes, as ``Session.expire`` does."""
        if self.has_statement or self.is_discarded or (None in self.rows and session.new):
            return True
        rows = [session.identity_map.get(key) for key in [*self.rows] if key is not None]
        return any(row is not None and session.is_modified(row) for row in rows)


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
            suspects = [pair for pair in self._changes.items() if pair[1].is_missed]
        if missed := [session for session, changes in suspects if changes.are_real(session)]:
            self._roll_back(missed)
            # A retry would repeat the task's work and fail in the same way.
            raise DeadLetter(_IN_OTHER_SESSION)
        if self._has_lost_changes:
            raise RuntimeError(_DISCARDED)

    def abandon(self) -> None:
        """Keep a retry from taking the failed attempt's uncommitted changes for finished work."""
        with _lock:
            _abandoned.update(self._changes)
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

    def note(self, session: Any, key: object, name: str = "") -> None:
        """Record a change of the row with this identity, or of one of its attributes."""
        if session not in self._changes:
            self._changes[session] = _Changes()
        self._changes[session].rows.setdefault(key, set()).add(name)

    def wrote(self, session: Any, *, is_own: bool) -> None:
        """Record a writing statement. Another attempt's flush also sends this attempt's changes."""
        if is_own or session in self._changes:
            self._changes.setdefault(session, _Changes()).has_statement = True

    def take_over(self, session: Any, key: object, name: str | None) -> list[Any]:
        """Forget other sessions' changes of a row or one attribute, and return those sessions."""
        found = []
        for other, changes in [*self._changes.items()] if key is not None else ():
            if other is not session and (names := changes.rows.get(key)) is not None:
                found += [other] * (name in names)
                names -= names if name is None else {name}
                if not names:
                    del changes.rows[key]
                if not (changes.rows or changes.has_statement):
                    del self._changes[other]
        return found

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
_abandoned: weakref.WeakSet[Any] = weakref.WeakSet()
"""The sessions that hold changes of a failed attempt."""


def has_uncommitted() -> bool:
    """Return whether the current attempt has changes that it has not committed."""
    return bool(_current.get())


def watch_sessions() -> bool:
    """Listen to all sessions; return False unless SQLAlchemy 1.4 or newer is loaded."""
    if is_loaded := hasattr(sys.modules.get("sqlalchemy.orm"), "ORMExecuteState"):
        _listen()
    return is_loaded


def find_open_transactions() -> None:
    """Find the connections of the transactions that began before ``watch_sessions``."""
    if not watch_sessions():
        return
    sa, orm = sys.modules["sqlalchemy"], sys.modules["sqlalchemy.orm"]
    for transaction in gc.get_objects():
        if type(transaction) is orm.SessionTransaction:
            # Session.connection would open a connection if the transaction has none.
            parts = gc.get_referents(transaction)
            for _ in range(2):
                parts += gc.get_referents(*[each for each in parts if type(each) is dict])
            for each in parts:
                if issubclass(type(each), sa.engine.Connection) and transaction.session:
                    _on_begin(transaction.session, transaction, each)


@functools.cache
def _listen() -> None:
    sa, orm = sys.modules["sqlalchemy"], sys.modules["sqlalchemy.orm"]
    listen = sa.event.listen
    listen(orm.QueryableAttribute, "set", _on_set, raw=True)
    for name in ("append", "remove", "modified"):
        listen(orm.QueryableAttribute, name, _on_change, raw=True)
    listen(orm.Session, "before_attach", _on_attach, raw=True)
    # Not do_orm_execute, since any listener of that event breaks yield_per with selectinload.
    listen(orm.Session, "after_begin", _on_begin)
    listen(sa.engine.Engine, "after_cursor_execute", _on_statement)
    listen(orm.Session, "after_commit", _on_commit)
    listen(orm.Session, "after_transaction_end", _on_end)


def _on_attach(session: Any, row: Any) -> None:
    if (writes := _current.get()) is not None:
        with _lock:
            writes.take_over(session, row.key, None)
            writes.note(session, row.key)


def _on_change(row: Any, *rest: Any) -> None:
    if (writes := _current.get()) is not None and (session := row.session) is not None:
        name = getattr(rest[-1], "key", "")
        with _lock:
            writes.take_over(session, row.key, name)
            writes.note(session, row.key, name)


def _on_set(row: Any, value: object, old: object, initiator: Any) -> None:
    if (writes := _current.get()) is None or (session := row.session) is None:
        return
    name = getattr(initiator, "key", "")
    with _lock:
        others = writes.take_over(session, row.key, name)
        if value is not old:
            writes.note(session, row.key, name)
    # Session.merge has copied the change. The other session would flush it again, for another task.
    for other in others if name in row.mapper.columns else ():
        if (copied := other.identity_map.get(row.key)) is not None and (
            vars(copied).get(name, old) is value
        ):
            sys.modules["sqlalchemy.orm.attributes"].set_committed_value(copied, name, value)


def _on_begin(session: Any, _transaction: object, connection: object) -> None:
    _sessions[connection] = weakref.ref(session)


def _on_statement(connection: object, cursor: object, statement: str, *_: object) -> None:
    if (
        not _in_flight
        or (found := _sessions.get(connection)) is None
        or (session := found()) is None
    ):
        return
    if session in _abandoned or not (_READ.match(statement) or _autocommits(cursor)):
        own = _current.get()
        with _lock:
            for writes in [*_in_flight]:
                writes.wrote(session, is_own=writes is own)


def _autocommits(cursor: object) -> bool:
    driver = getattr(cursor, "connection", None)
    is_outside = getattr(driver, "in_transaction", None) is False
    return is_outside or getattr(driver, "autocommit", None) is True


def _on_commit(session: Any) -> None:
    if not session.in_nested_transaction():
        own = _current.get()
        with _lock:
            for writes in [*_in_flight]:
                writes.committed(session, is_own=writes is own)


def _on_end(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        _abandoned.discard(session)
        own = _current.get()
        with _lock:
            for writes in [*_in_flight]:
                # A thread that the task has started does not know its attempt.
                writes.discarded(session, is_own=own is None or writes is own)
