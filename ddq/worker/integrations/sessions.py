"""Keep attempts from sharing a database session that an import or a start hook has left."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import logging
import os
import sys
import weakref
from collections.abc import Iterator
from typing import Any, Literal, get_args

from ddq.worker.integrations import lost_writes
from ddq.worker.integrations.flask_g import holds_session, is_session, lending, warn_of_sharing
from ddq.worker.integrations.flask_teardown import Where, pop
from ddq.worker.job import AttemptStopped, Job

log = logging.getLogger("ddq.worker")

enabled = True
"""Cleared by ddq.testing, where tasks have to see the transaction of their test."""

FlaskContext = Literal["per-attempt", "shared"]
FLASK_CONTEXT_VARIABLE = "DDQ_FLASK_CONTEXT"

_is_shared = contextvars.ContextVar("ddq_shares_flask_context", default=False)
_holders = contextvars.ContextVar[frozenset[str]]("ddq_flask_sessions", default=frozenset())
"""The names in the import's ``g`` whose values hold a session."""


def shares_flask_context(given: str | None, name: str = "flask_context") -> bool:
    """Interpret the argument ``flask_context``, or else its variable; raise ValueError."""
    value = given
    if given is None:
        name, value = FLASK_CONTEXT_VARIABLE, os.environ.get(FLASK_CONTEXT_VARIABLE, "").strip()
    if value not in get_args(FlaskContext) and (value or given is not None):
        raise ValueError(f"{name} is {value!r}; give per-attempt or shared")
    return value == "shared"


@contextlib.contextmanager
def flask_attempts(*, is_shared: bool, async_slots: int) -> Iterator[None]:
    """Look at the pushed Flask context, if any, for a worker that runs in the block.

    Args:
        async_slots: how many async tasks the worker may run at once.
    """
    with contextlib.ExitStack() as stack:
        stack.callback(_is_shared.reset, _is_shared.set(is_shared))
        if manages_flask():
            values = vars(sys.modules["flask"].g)
            holders = frozenset(name for name, each in values.items() if holds_session(each))
            stack.callback(_holders.reset, _holders.set(holders))
            lost_writes.find_open_transactions()
            _warn_of_flask_sessions(async_slots)
        elif _has_context(flask := sys.modules.get("flask")) and not (is_shared or _is_new(flask)):
            log.warning(
                "all tasks share the pushed Flask application context; upgrade to Flask 2.2 or "
                "newer for a context per attempt, or give --flask-context shared"
            )
        yield


def manages_flask() -> bool:
    """Return whether attempts get their own Flask application context."""
    flask: Any = sys.modules.get("flask")
    is_managed = _has_context(flask) and _is_new(flask) and not _is_shared.get()
    # Quart, whose contexts are async, can be patched in under Flask's name.
    return is_managed and not inspect.iscoroutinefunction(flask.globals.app_ctx.push)


def _has_context(module: Any) -> bool:
    return enabled and hasattr(module, "has_app_context") and module.has_app_context()


def _is_new(flask: Any) -> bool:
    """Return whether this is Flask 2.2 or newer, which can name the current context."""
    return "app_ctx" in vars(flask.globals)


@contextlib.contextmanager
def flask_context(job: Job) -> Iterator[None]:
    """Push a new application context, whose ``g`` starts with the values of the current context."""
    lost_writes.watch_sessions()
    writes, job.flask_writes = job.flask_writes or lost_writes.Writes(), None
    with writes.recording():
        with _own_context(job):
            yield
        if job.moves_to_loop:
            job.flask_writes = writes
        else:
            writes.check()


@contextlib.contextmanager
def _own_context(job: Job) -> Iterator[None]:
    flask = sys.modules["flask"]
    left = job.flask_values or {}
    outer, holders = vars(flask.g) | left, _holders.get().difference(left)
    if job.flask_finalizer and (detached := job.flask_finalizer.detach()):
        _, _, (context,), _ = detached
    else:
        context = flask.current_app.app_context()
    context.push()
    try:
        with lending(outer, holders, context.g):
            _attach(job.flask_rows)
            yield
    except BaseException as error:
        job.flask_rows = tuple(registry()) if (registry := _registry()) and registry.has() else ()
        pop(context, error, _teardown_place(context))
        own = vars(context.g)
        job.flask_values = {name: each for name, each in own.items() if not is_session(each)}
        raise
    if job.moves_to_loop:
        job.flask_finalizer = weakref.finalize(job, _abandon, context)
    pop(context, None, "later" if job.moves_to_loop else _teardown_place(context))


def has_uncommitted() -> bool:
    """Return whether the current attempt has changes that a teardown function could commit."""
    sqlite3: Any = sys.modules.get("sqlite3")
    for value in vars(sys.modules["flask"].g).values() if sqlite3 else ():
        with contextlib.suppress(sqlite3.ProgrammingError):  # the connection is closed
            if issubclass(type(value), sqlite3.Connection) and value.in_transaction:
                return True
    return lost_writes.has_uncommitted()


def _registry() -> Any:
    """Return Flask-SQLAlchemy's registry of sessions, if the application has that extension."""
    database = sys.modules["flask"].current_app.extensions.get("sqlalchemy")
    # In Flask-SQLAlchemy-Lite, ``session`` is a property that opens a session.
    scoped: Any = inspect.getattr_static(database, "session", None)
    scoping: Any = sys.modules.get("sqlalchemy.orm.scoping")
    return scoped.registry if scoping and issubclass(type(scoped), scoping.scoped_session) else None


def _attach(rows: tuple[object, ...]) -> None:
    """Let an error hook save the rows of its attempt, without the attempt's uncommitted changes."""
    if not (rows and (registry := _registry())):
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


def _warn_of_flask_sessions(async_slots: int) -> None:
    if models := {type(row).__name__ for each in lost_writes.flask_sessions() for row in each}:
        log.warning(
            "the import or a start hook keeps rows of %(models)s; each task has its own "
            "db.session, whose commit does not save changes to these rows; load them in the task",
            {"models": ", ".join(sorted(models))},
        )
    if async_slots > 1 and "sqlalchemy" in sys.modules["flask"].current_app.extensions:
        log.warning(
            "async tasks that use db.session can freeze this worker: each keeps its own connection "
            "across an await, and a task that waits for a connection or a lock blocks the event "
            "loop; declare such tasks with plain def, or else give --flask-context shared, with "
            "which a task can commit or discard the changes of another"
        )


def warn_of_shared_sessions(context: contextvars.Context) -> None:
    """Name the sessions that all attempts inherit. Only the application can open others."""
    if not enabled:
        return
    for variable, value in context.items():
        # Not isinstance, which would evaluate a lazy proxy.
        if any(map(is_session, dict.values(value) if issubclass(type(value), dict) else [value])):
            warn_of_sharing(
                f"the database session or connection in the context variable {variable.name}"
            )
    if _has_context(sys.modules.get("quart")):
        warn_of_sharing("Quart's application context and any database session in it")
