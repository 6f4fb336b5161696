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

from ddq.worker.integrations.flask_g import _warn_once
from ddq.worker.job import DeadLetter

log = logging.getLogger("ddq.worker")

_ADVICE = (
    "use db.session, and build queries and load rows in the task instead of at import or in a "
    "start hook, or run the worker with --flask-context shared --concurrency 1"
)
_MISSED = f"the task committed its own session, but its changes in another are not saved; {_ADVICE}"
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
            (row.obj() in deleted or _is_changed(row))
            and targets.isdisjoint([None, row.mapper, *(each.name for each in row.mapper.tables)])
            for row in self.rows
            if row.session is session
        )


class Writes:
    """The changes that one attempt has not committed."""

    def __init__(self) -> None:
        # Weak, so that a session which a task drops still returns its connection to the pool.
        self.changes: WeakKeyDictionary[Any, _Changes] = WeakKeyDictionary()
        self.targets: set[object] = set()  # Mappers and table names written elsewhere; None is any.
        # The last write on each connection, and the last changed row: a repeat needs no record.
        self.statements: WeakKeyDictionary[Any, object] = WeakKeyDictionary()
        self.last_row: object = None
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
            raise DeadLetter(_MISSED) if lost else RuntimeError(_DISCARDED)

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
        return any(map(_awaits_commit, (writes := _current.get() or Writes()).statements)) or any(
            changes.are_real(s) if s in _shared else s.new or s.deleted or s.dirty
            for s, changes in writes.changes.items()
        )


def _is_changed(row: Any) -> bool:
    # Session.is_modified would load an expired composite, and that query would flush.
    parts = (*row.mapper.column_attrs, *row.mapper.relationships) if row.modified else ()
    return row.pending or any(row.attrs[each.key].history.has_changes() for each in parts)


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
                    _users[part] = ref(each.session)


def _share(sa: Any, session: Any) -> None:
    if session in _shared or any(session in each.changes for each in [*_in_flight]):
        return  # Another worker of this process has found it, or its task has opened it.
    _shared.add(session)
    listen = functools.partial(sa.event.listen, session)
    listen("before_attach", _on_attach, raw=True)
    listen("loaded_as_persistent", lambda *_: _listen_to_rows())
    # Any query can flush the changes of others. But only its flush shows who deleted a row.
    listen("before_flush", lambda s, *_: None if s.deleted and s not in _left else _flushing.add(s))
    # The attempt's statements may have come before the savepoint or after it.
    listen("after_soft_rollback", lambda s, ended: _disown(s) if ended.nested else None)
    for row in map(sa.inspect, session):
        _listen_to_rows()
        if _is_changed(row):
            _left.add(session)


@functools.cache
def _listen() -> None:
    listen = functools.partial((sa := sys.modules["sqlalchemy"]).event.listen, sa.orm.Session)
    listen("after_transaction_create", lambda s, _: s in _shared or _changes_in(s, _current.get()))
    listen("after_begin", lambda session, _, connection: _users.update({connection: ref(session)}))
    listen("after_commit", _on_commit)
    listen("after_transaction_end", _on_end)
    # Any listener of do_orm_execute breaks yield_per with selectinload, and any listener of an
    # engine's own events slows a short statement by a third.
    for name in ("do_execute", "do_executemany", "do_execute_no_params"):
        sa.event.listen(sa.engine.Dialect, name, _on_statement)


@functools.cache
def _listen_to_rows() -> None:
    """Learn which attempt changes a row. Only a row in a shared session makes this necessary."""
    sa, orm = sys.modules["sqlalchemy"], sys.modules["sqlalchemy.orm"]
    with_key = {"include_key": True} if sa.__version__ > "2" else {}  # This spares a wrapper.
    # On the class, since a new listener on one attribute would fail a validator that is running.
    for name in ("set", "append", "remove", "modified"):
        sa.event.listen(orm.QueryableAttribute, name, _on_change, raw=True, retval=True, **with_key)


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
        _listen_to_rows()
        _changes_in(session, _current.get()).rows.add(row)


def _on_change(row: Any, value: object, *_: object, **__: object) -> object:
    writes = _current.get()
    if (writes is None or writes.last_row is not row) and (session := row.session) is not None:
        if session in _shared:
            _on_attach(session, row)
        elif writes:
            writes.last_row = row
            writes.targets.add(row.mapper)
    return value


def _disown(session: Any) -> None:
    if (_current.get() or Writes()).changes.pop(session, None):
        _left.add(session)


def _on_statement(_cursor: object, statement: object, *rest: Any) -> None:
    writes, connection = _current.get(), (context := rest[-1]) and context.root_connection
    if connection is None or (writes and writes.statements.get(connection) is statement):
        return
    if (verb := isinstance(statement, str) and _VERB.match(statement)) and verb["read"]:
        return
    with _lock:
        if (session := (user := _users.get(connection)) and user()) in _shared:
            if session not in _flushing:
                _changes_in(session, writes if verb else None)
            for each in [*_in_flight]:
                each.changes.get(session, _Changes()).connections.add(connection)
        elif writes:
            writes.statements[connection] = statement
            table = getattr(getattr(context.compiled, "statement", None), "table", None)
            writes.targets.add(getattr(table, "name", None))


def _on_commit(session: Any) -> None:
    if session.in_nested_transaction():
        return
    own, sa = _current.get(), sys.modules["sqlalchemy"]
    with _lock:
        for writes in [*_in_flight]:
            changes = writes.changes.get(session)
            if changes and (writes is own or not changes.is_discarded):
                writes.has_lost_changes |= writes.changes.pop(session).is_discarded
        # Each sessionmaker has a class of its own.
        if own is None or type(session) is sa.orm.Session:
            return
        for other in [s for s in _shared if type(s) is type(session) and s.bind is session.bind]:
            if other.deleted and len(_in_flight) == 1 and other not in _left:  # No event says who.
                _changes_in(other, own).rows.update(map(sa.inspect, other.deleted))
            if (changes := own.changes.get(other)) and changes.are_real(other):
                changes.is_missed = True
                if not changes.are_real(other, own.targets):
                    _disown(other)


def _on_end(session: Any, transaction: Any) -> None:
    _flushing.discard(session)
    if transaction.parent is None:
        _left.discard(session)
        with _lock:
            for writes in [*_in_flight]:
                # A thread that the task has started does not know its attempt.
                if _current.get() in {None, writes}:
                    writes.changes.pop(session, None)
                elif session in _shared:
                    writes.changes.get(session, _Changes()).is_discarded = True
                elif writes.changes.pop(session, None):
                    _warn_once("a database session that a task has opened")
