"""Keep attempts from sharing a database session that an import or a start hook has left."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import logging
import sys
from collections.abc import Iterator
from typing import Any

from ddq.worker.job import Job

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
def flask_context(_: Job) -> Iterator[None]:
    """Push a new application context, whose ``g`` starts with the values of the current context."""
    flask = sys.modules["flask"]
    outer = dict(vars(flask.g))
    with _Pushed(flask.current_app.app_context()) as context:
        own = vars(context.g)
        lent = {name: value for name, value in outer.items() if name not in own}
        if shared := {name: lent.pop(name) for name in list(lent) if _is_session(lent[name])}:
            kind: type = type(context.g)
            object.__setattr__(context.g, "__class__", _with_fallback(kind))
            lent[_SHARED] = shared
        own.update(lent)
        try:
            yield
        finally:
            # A teardown function would close a client that later attempts need.
            for name, value in lent.items():
                if own.get(name) is value:
                    own.pop(name, None)


class _Pushed:
    """Pushes a Flask application context, and cleans up after a teardown function that raises."""

    def __init__(self, context: Any) -> None:
        self._context = context

    def __enter__(self) -> Any:
        self._context.push()
        return self._context

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        inside = contextvars.copy_context()
        try:
            self._context.pop(error)
        except Exception as failure:
            # Flask has skipped the other functions. A later context at the same memory address
            # would get this session, with its uncommitted changes.
            database = self._context.app.extensions.get("sqlalchemy")
            if hasattr(getattr(database, "session", None), "remove"):
                inside.run(database.session.remove)
            # Flask raises these for a function that needs a request, or a request's values in g.
            # A retry would repeat the task's work, and then fail in the same way.
            if error is None and type(failure) not in {AttributeError, KeyError, RuntimeError}:
                raise
            log.exception(
                "a teardown_appcontext function failed, and Flask skipped the remaining ones; "
                "if the function needs a request, register it with teardown_request instead"
            )


@functools.cache
def _with_fallback(base: Any) -> type:
    """Return a class for ``g`` that has the outer context's sessions only as attributes.

    After ``if "db" not in g``, a task opens its own session. A task that only reads ``g.db`` has
    no way to open one.
    """

    def find(self: object, name: str) -> object:
        if name not in (shared := vars(self).get(_SHARED, {})):
            return base.__getattr__(self, name)
        _warn_once(f"the database session or connection in Flask's g.{name}")
        return shared[name]

    return type(base.__name__, (base,), {"__getattr__": find})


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
