"""Keep attempts from sharing a database session that an import or a start hook has left."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import logging
import sys
import weakref
from collections.abc import Iterator
from typing import Any

from ddq.worker.flask_teardown import Where, pop
from ddq.worker.job import AttemptStopped, Job

log = logging.getLogger("ddq.worker")

enabled = True
"""Cleared by ddq.testing, where tasks have to see the transaction of their test."""

_SHARED = "_ddq_shared_sessions"


def manages_flask() -> bool:
    """Return whether a Flask application context is pushed, outside tests."""
    flask: Any = sys.modules.get("flask")
    # Quart, whose contexts are async, can be patched in under Flask's name.
    return _has_context(flask) and hasattr(flask.current_app.app_context(), "__enter__")


def _has_context(module: Any) -> bool:
    return enabled and hasattr(module, "has_app_context") and module.has_app_context()


@contextlib.contextmanager
def flask_context(job: Job) -> Iterator[None]:
    """Push a new application context, whose ``g`` starts with the values of the current context."""
    flask = sys.modules["flask"]
    outer = vars(flask.g) | (job.flask_values or {})
    if job.flask_finalizer and (detached := job.flask_finalizer.detach()):
        _, _, (context,), _ = detached
    else:
        context = flask.current_app.app_context()
    context.push()
    try:
        with _lending(outer, context.g):
            if job.flask_rows:
                _attach(job.flask_rows)
            yield
    except BaseException as error:
        job.flask_rows = _loaded_rows()
        pop(context, error, _teardown_place(context))
        own = vars(context.g)
        job.flask_values = {name: each for name, each in own.items() if not _is_session(each)}
        raise
    if job.moves_to_loop:
        job.flask_finalizer = weakref.finalize(job, _abandon, context)
    pop(context, None, "later" if job.moves_to_loop else _teardown_place(context))


def _registry() -> Any:
    """Return Flask-SQLAlchemy's registry of sessions, if the application has that extension."""
    database = sys.modules["flask"].current_app.extensions.get("sqlalchemy")
    return getattr(getattr(database, "session", None), "registry", None)


def _loaded_rows() -> tuple[object, ...]:
    return tuple(registry()) if (registry := _registry()) and registry.has() else ()


def _attach(rows: tuple[object, ...]) -> None:
    """Let an error hook save the rows of its attempt, without the attempt's uncommitted changes."""
    if not (registry := _registry()):
        return
    sa, session = sys.modules["sqlalchemy"], registry()
    for row in rows:
        # Raised for a row that refers to a deleted row, or to a row of another session.
        with contextlib.suppress(sa.exc.InvalidRequestError):
            session.add(row)
    if session.new or session.dirty:
        session.rollback()


def _abandon(context: Any) -> None:
    """Tear down the context of a coroutine that has never started."""
    scope = contextvars.Context()
    scope.run(context.push)
    scope.run(pop, context, AttemptStopped("the attempt did not continue"), "other thread")


def _teardown_place(context: Any) -> Where:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return "here"
    # A scoped_session or peewee keeps one session per thread, which other async tasks are using.
    # But SQLite's driver closes a connection only in the thread that has opened it.
    is_bound = any(type(each).__module__ == "sqlite3" for each in vars(context.g).values())
    return "here" if is_bound else "other thread"


@contextlib.contextmanager
def _lending(outer: dict[str, Any], g: Any) -> Iterator[None]:
    own = vars(g)
    lent = {name: value for name, value in outer.items() if name not in own}
    if shared := {name: lent.pop(name) for name in list(lent) if _is_session(lent[name])}:
        kind: type = type(g)
        object.__setattr__(g, "__class__", _with_fallback(kind))
        lent[_SHARED] = shared
    own.update(lent)
    try:
        yield
    finally:
        # A teardown function would close a client that later attempts need.
        for name, value in lent.items():
            if own.get(name) is value:
                own.pop(name, None)


@functools.cache
def _with_fallback(base: Any) -> type:
    """Return a class for ``g`` that returns the outer context's sessions, but does not list them.

    After ``if "db" not in g``, a task opens its own session. A task that only reads ``g.db`` has
    no way to open one.
    """

    def find(self: object, name: str) -> object:
        if name not in (shared := vars(self).get(_SHARED, {})):
            return base.__getattr__(self, name)
        _warn_once(f"the database session or connection in Flask's g.{name}")
        return shared[name]

    def get(self: object, name: str, default: object = None) -> object:
        is_shared = name in vars(self).get(_SHARED, {})
        return getattr(self, name) if is_shared else base.get(self, name, default)

    return type(base.__name__, (base,), {"__getattr__": find, "get": get})


def warn_of_shared_sessions(context: contextvars.Context) -> None:
    """Name the sessions that all attempts inherit. Only the application can open others."""
    if not enabled:
        return
    for variable, value in context.items():
        # Not isinstance, which would evaluate a lazy proxy.
        if any(map(_is_session, value.values() if issubclass(type(value), dict) else [value])):
            _warn(f"the database session or connection in the context variable {variable.name}")
    if _has_context(sys.modules.get("quart")):
        _warn("Quart's application context and any database session in it")
    if manages_flask() and (models := {type(row).__name__ for row in _loaded_rows()}):
        log.warning(
            "the import or a start hook keeps rows of %(models)s; each task has its own "
            "db.session, whose commit does not save changes to these rows; load them in the task",
            {"models": ", ".join(sorted(models))},
        )


def _is_session(value: object) -> bool:
    kind = type(value)
    # SQLAlchemy's scoped_session has the same methods, but only looks up the current session.
    is_sql = hasattr(kind, "commit") and hasattr(kind, "rollback") and not hasattr(kind, "remove")
    return is_sql or hasattr(kind, "commit_transaction")


def _warn(shared: str) -> None:
    log.warning(
        "all tasks share %(shared)s, so a task can commit or discard the changes of another; "
        "open it in @app.middleware instead of at import or in a start hook",
        {"shared": shared},
    )


_warn_once = functools.cache(_warn)
