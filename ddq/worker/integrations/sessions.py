"""Seal the Flask-SQLAlchemy sessions that the import or a start hook has left.

A task's commit would not save what the task changes through their queries and rows.
"""

import contextlib
import contextvars
import functools
import gc
import inspect
import sys
from collections.abc import Callable, Iterator
from typing import Any

_CLOSING = {"close", "expunge_all"}
_seals: list[tuple[set[Any], set[Any]]] = []
"""For each running worker, the sessions of its own context, and the others that it has found."""


@contextlib.contextmanager
def sealing() -> Iterator[None]:
    """Make each use of the existing sessions, and each change of their rows, raise in the block."""
    own, others = seal = _of_context(), _existing()
    aio = sys.modules.get("sqlalchemy.ext.asyncio")
    for session in own.difference(*(earlier for earlier, _ in _seals)):
        if not (aio and aio.async_session(session)):
            # Free the connection and its locks, but keep the loaded values of the rows.
            rows = list(session)
            session.expunge_all()
            session.rollback()
            session.add_all(rows)
    for session in own | others:
        for name, method in inspect.getmembers(type(session), inspect.isfunction):
            # Flask-SQLAlchemy-Lite takes a request's session out of g before it closes it.
            if not name.startswith("_") and (session in own or name not in _CLOSING):
                setattr(session, name, functools.partial(_checked, method, session))
        if list(session):
            _guard_rows()
    _seals.append(seal)
    try:
        yield
    finally:
        _seals.remove(seal)


def _existing() -> set[Any]:
    """Return all sessions of the two extensions, also the closed ones, which a query can reuse."""
    is_frozen = gc.get_freeze_count() > 0
    gc.unfreeze()
    objects = gc.get_objects()
    if is_frozen:
        gc.freeze()
    kinds = [getattr(sys.modules.get("flask_sqlalchemy.session"), "Session", ())]
    if lite := sys.modules.get("flask_sqlalchemy_lite"):
        # Not isinstance, which would evaluate a lazy proxy.
        for app in [each for each in objects if issubclass(type(each), sys.modules["flask"].Flask)]:
            if isinstance(db := app.extensions.get("sqlalchemy"), lite.SQLAlchemy):
                (scope := contextvars.Context()).run(app.app_context().push)
                kinds.append(scope.run(getattr, db, "sessionmaker").class_)
    return {each for each in objects if issubclass(type(each), tuple(kinds))}


def _of_context() -> set[Any]:
    """Return the sessions that the current application context has opened."""
    flask, module = sys.modules["flask"], sys.modules.get("flask_sqlalchemy")
    if not flask.has_app_context():
        return set()
    db = flask.current_app.extensions.get("sqlalchemy")
    if module and isinstance(db, module.SQLAlchemy):
        return {db.session()} if db.session.registry.has() else set()
    # Flask-SQLAlchemy-Lite keeps dicts of sync and async sessions in g.
    found = [v for each in vars(flask.g).values() if type(each) is dict for v in each.values()]
    if aio := sys.modules.get("sqlalchemy.ext.asyncio"):
        found += [each.sync_session for each in found if issubclass(type(each), aio.AsyncSession)]
    return {each for each in found if issubclass(type(each), sys.modules["sqlalchemy.orm"].Session)}


def _check(session: object) -> None:
    for own, others in _seals:
        # A request or a task that was running when the worker started keeps its session.
        if session in own or (session in others and session not in _of_context()):
            raise RuntimeError(
                "this query, row or session belongs to the database session of the import or of a "
                "start hook, which a task's commit does not save; build the query or load the row "
                "in the task, with db.session"
            )


def _checked(method: Callable[..., object], session: object, /, *args: Any, **kwargs: Any) -> Any:
    _check(session)
    return method(session, *args, **kwargs)


@functools.cache
def _guard_rows() -> None:
    """Check each change of a row, which calls no method of its session."""

    def on_change(row: Any, value: object, *_: object, **__: object) -> object:
        _check(row.session)
        return value

    sa = sys.modules["sqlalchemy"]
    for name in ("set", "append", "remove", "modified"):
        sa.event.listen(sa.orm.QueryableAttribute, name, on_change, raw=True, retval=True)
