"""Notice a commit that does not save what its attempt has changed in a shared SQLAlchemy session.

A session is shared if the import or a start hook has left it. A task may change rows there and
commit its own session instead, or another task may roll the changes back. A session that a task
opens is never judged, and no row is edited.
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
from collections.abc import Iterator, Set
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

from ddq.worker.job import DeadLetter

log = logging.getLogger("ddq.worker")

_ADVICE = (
    "a session, a query or a row that the import or a start hook keeps is not the task's, so use "
    "db.session, build the query and load the rows in the task, or run the worker with "
    "--flask-context shared --concurrency 1"
)
_IN_OTHER_SESSION = (
    "the task committed its own database session, but its changes were in another session and are "
    f"not saved; {_ADVICE}"
)
_DISCARDED = (
    "another task has rolled back or closed the database session that this task shares, so this "
    "task's commit did not save its changes; open a session for each task in @app.middleware"
)
_LEFT = f"a database session that tasks share has changes that may never be committed; {_ADVICE}"
_VERB = re.compile(
    r"(?is)(?:\s|\(|--[^\n]*|/\*.*?\*/)*+(?:(?P<read>select|values|table|show|describe|explain|set"
    r"|pragma|savepoint|release|rollback|begin|with\b(?!.*\b(?:insert|(?<!for )update|delete|merge)"
    r"\s))|(?P<write>insert|update|delete|merge|replace|create|alter|drop|truncate|with))\b"
)


@dataclass
class _Changes:
    """One attempt's uncommitted changes in one session. Only a shared session's rows are listed."""

    rows: WeakSet[Any] = field(default_factory=WeakSet)
    connections: WeakSet[Any] = field(default_factory=WeakSet)  # These have sent a write.
    is_discarded: bool = False
    is_missed: bool = False  # The attempt has since committed a session from the same factory.

    def are_real(self, session: Any, targets: Set[object] = frozenset()) -> bool:
        """Return whether a change is unsaved. A write to ``targets`` may have saved its copy."""
        if self.is_discarded or any(map(_awaits_commit, self.connections)):
            return True
        deleted = session.deleted
        return any(
            (row.pending or kept in deleted or session.is_modified(kept))
            and targets.isdisjoint([None, row.mapper, *(each.name for each in row.mapper.tables)])
            for row in self.rows
            if row.session is session and (kept := row.obj()) is not None
        )


class Writes:
    """The changes that one attempt has not committed."""

    def __init__(self) -> None:
        # Weak, so that a session which a task drops still returns its connection to the pool.
        self.changes: WeakKeyDictionary[Any, _Changes] = WeakKeyDictionary()
        self.targets: set[object] = set()  # Mappers and table names written elsewhere; None is any.
        self.last_write: object = None  # A loop may repeat a statement many thousands of times.
        self.has_lost_changes = False

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """Record the changes that the block makes."""
        token = _current.set(self)
        _in_flight.add(self)
        try:
            yield
        except BaseException:
            # A retry would take the uncommitted changes for finished work. But an application may
            # commit a session of its own making later, such as a log of failures.
            self._finish(flask_sessions())
            raise
        finally:
            _in_flight.discard(self)
            _current.reset(token)

    def check(self) -> None:
        """Raise if the attempt has called commit, and changes from before that are not saved."""
        with _lock:
            missed = [pair for pair in self.changes.items() if pair[1].is_missed]
            lost = [session for session, each in missed if each.are_real(session, self.targets)]
        self._finish(lost)
        if lost or self.has_lost_changes:
            # After a commit of the wrong session, a retry would only fail in the same way.
            raise DeadLetter(_IN_OTHER_SESSION) if lost else RuntimeError(_DISCARDED)

    def _finish(self, failed: list[Any]) -> None:
        """Roll back the failed sessions in which that undoes only this attempt; warn of others."""
        for session in [*_shared]:
            with _lock:
                own = self.changes.pop(session, None)
                undoes = own and session in failed
                if not undoes and (session.deleted or (own and own.are_real(session))):
                    _left.add(session)
                if session in _left and session not in _warned:
                    _warned.add(session)
                    log.warning(_LEFT)
                is_used = session in _left or any(session in each.changes for each in [*_in_flight])
            try:
                if undoes and not is_used:
                    session.rollback()
            except Exception:
                log.exception("could not roll back the database session of the import")


_current: contextvars.ContextVar[Writes | None] = contextvars.ContextVar("ddq_writes", default=None)
_lock = threading.RLock()  # Threads of the same task and of other tasks change a Writes.
_in_flight: set[Writes] = set()
_users: WeakKeyDictionary[Any, ref[Any]] = WeakKeyDictionary()  # The session of each connection.
_shared: WeakSet[Any] = WeakSet()
_left: WeakSet[Any] = WeakSet()  # Shared sessions with changes for which no attempt is judged.
_warned: WeakSet[Any] = WeakSet()
_flushing: WeakSet[Any] = WeakSet()


def flask_sessions() -> list[Any]:
    """Return the shared sessions whose class is a Flask extension's."""
    return [s for s in _shared if any(c.__module__.startswith("flask_") for c in type(s).__mro__)]


def has_uncommitted() -> bool:
    """Return whether the current attempt has changes that it has not committed."""
    with _lock:
        used = dict((_current.get() or Writes()).changes)
        own = (session for session in used if session not in _shared)
        return any(changes.are_real(session) for session, changes in used.items()) or any(
            each.new or each.deleted or any(map(each.is_modified, each.dirty)) for each in own
        )


def _awaits_commit(connection: Any) -> bool:
    if connection.invalidated or not connection.in_transaction():
        return False
    # The driver may be in autocommit mode, or another user of a StaticPool may have committed.
    is_outside = getattr(connection.connection, "in_transaction", None) is False
    return not (is_outside or getattr(connection.connection, "autocommit", None) is True)


def watch_sessions() -> bool:
    """Listen to transactions; return False unless SQLAlchemy 1.4 or newer is loaded."""
    if is_loaded := hasattr(sys.modules.get("sqlalchemy.orm"), "ORMExecuteState"):
        _listen()
    return is_loaded


def find_open_transactions() -> None:
    """Watch the existing sessions as shared ones, and find their transactions' connections."""
    if not watch_sessions():
        return
    sa, orm = sys.modules["sqlalchemy"], sys.modules["sqlalchemy.orm"]
    objects = gc.get_objects()
    if not any(each is orm.Session for each in objects):
        gc.unfreeze()  # The application has frozen its objects, which hides them.
        objects = gc.get_objects()
        gc.freeze()
    for each in objects:
        if issubclass(type(each), orm.Session) and "identity_map" in vars(each):
            _share(sa, each)
        elif type(each) is orm.SessionTransaction and each.session:
            # Session.connection would open a connection if the transaction has none.
            parts = gc.get_referents(each)
            for _ in range(2):
                parts += gc.get_referents(*[part for part in parts if type(part) is dict])
            for part in parts:
                if issubclass(type(part), sa.engine.Connection):
                    _on_begin(each.session, each, part)


def _share(sa: Any, session: Any) -> None:
    # A task of another worker in this process may have opened the session.
    if session in _shared or any(session in each.changes for each in [*_in_flight]):
        return
    _shared.add(session)
    listen = sa.event.listen
    listen(session, "before_attach", _on_attach, raw=True)
    listen(session, "loaded_as_persistent", lambda _, row: _listen_to(row.mapper), raw=True)
    listen(session, "before_flush", _claim_deletes)
    listen(session, "before_flush", lambda flushed, *_: _flushing.add(flushed))
    for row in session:
        _listen_to(sa.inspect(row).mapper)
        if sa.inspect(row).pending or session.is_modified(row):
            _left.add(session)


@functools.cache
def _listen() -> None:
    sa, orm = sys.modules["sqlalchemy"], sys.modules["sqlalchemy.orm"]
    sa.event.listen(orm.Session, "after_transaction_create", _on_create)
    sa.event.listen(orm.Session, "after_begin", _on_begin)
    sa.event.listen(orm.Session, "after_commit", _on_commit)
    sa.event.listen(orm.Session, "after_transaction_end", _on_end)
    # Any listener of do_orm_execute breaks yield_per with selectinload, and any listener of an
    # engine's own events slows a short statement by a third.
    for name in ("do_execute", "do_executemany", "do_execute_no_params"):
        sa.event.listen(sa.engine.Dialect, name, _on_statement)


@functools.cache
def _listen_to(mapper: Any) -> None:
    """Learn which attempt changes a row. Models without a row in a shared session pay nothing."""
    listen = sys.modules["sqlalchemy"].event.listen
    for each in (*mapper.column_attrs, *mapper.relationships):
        for name in ("set", "append", "remove", "modified"):
            listen(mapper.class_manager[each.key], name, _on_change, raw=True)


def _changes_in(session: Any, author: Writes | None) -> _Changes:
    """Return an attempt's changes, or note that the session has changes of an unknown author."""
    if author is not None:
        with _lock:
            return author.changes.get(session) or author.changes.setdefault(session, _Changes())
    if session in _shared:
        _left.add(session)
    return _Changes()


def _on_attach(session: Any, row: Any) -> None:
    with _lock:
        _listen_to(row.mapper)
        _changes_in(session, _current.get()).rows.add(row)


def _on_change(row: Any, *_: object) -> None:
    if (session := row.session) is not None and session in _shared:
        _on_attach(session, row)
    elif session is not None and (writes := _current.get()) is not None:
        writes.targets.add(row.mapper)


def _claim_deletes(session: Any, *_: object) -> None:
    for row in session.deleted:
        # Session.delete has no event, so only an attempt that runs alone is its known author.
        author = _current.get() if len(_in_flight) == 1 and session not in _left else None
        _changes_in(session, author).rows.add(sys.modules["sqlalchemy"].inspect(row))


def _on_create(session: Any, _transaction: object) -> None:
    if session not in _shared and (writes := _current.get()) is not None:
        _changes_in(session, writes)
        writes.last_write = None


def _on_begin(session: Any, _transaction: object, connection: object) -> None:
    _users[connection] = ref(session)


def _on_statement(_cursor: object, statement: object, *rest: Any) -> None:
    writes, connection = _current.get(), (context := rest[-1]) and context.root_connection
    if connection is None or (writes and writes.last_write == (statement, id(connection))):
        return
    if (verb := isinstance(statement, str) and _VERB.match(statement)) and verb["read"]:
        return
    session = (user := _users.get(connection)) and user()
    with _lock:
        if session in _flushing:  # Any query can start a flush, which sends everybody's changes.
            for each in [each for each in [*_in_flight] if session in each.changes]:
                is_unsaved = each.changes[session].are_real(session, each.targets)
                _changes_in(session, each if is_unsaved else None).connections.add(connection)
        elif session is not None:
            author = writes if verb or session not in _shared else None
            _changes_in(session, author).connections.add(connection)
    if writes and session not in _shared:
        writes.last_write = statement, id(connection)
        table = getattr(getattr(context.compiled, "statement", None), "table", None)
        writes.targets.add(getattr(table, "name", None))


def _on_commit(session: Any) -> None:
    if session.in_nested_transaction():
        return
    own = _current.get()
    with _lock:
        for writes in [*_in_flight]:
            changes = writes.changes.get(session)
            if changes and (writes is own or not changes.is_discarded):
                writes.has_lost_changes |= writes.changes.pop(session).is_discarded
        # Each sessionmaker has a class of its own.
        if own is not None and type(session) is not sys.modules["sqlalchemy.orm"].Session:
            for other in [each for each in _shared if type(each) is type(session)]:
                _claim_deletes(other)
                own.changes.get(other, _Changes()).is_missed = True


def _on_end(session: Any, transaction: Any) -> None:
    _flushing.discard(session)
    if transaction.parent is None:
        _left.discard(session)
        with _lock:
            for writes in [*_in_flight]:
                # A thread that the task has started does not know its attempt.
                if session not in _shared or _current.get() in {None, writes}:
                    writes.changes.pop(session, None)
                elif changes := writes.changes.get(session):
                    changes.is_discarded = True
