"""Support for Django, Flask and Sentry. The worker's core calls only the functions in this file."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import sys
from collections.abc import Callable, Iterator

from ddq.telemetry.logs import enable_own_loggers
from ddq.worker.handlers import Handler
from ddq.worker.integrations import django, flask, sessions
from ddq.worker.integrations.django import DjangoConnections, manages_django, uses_django
from ddq.worker.job import Job, current_job
from ddq.worker.middleware import with_middleware


@contextlib.contextmanager
def around_worker(handler: Handler) -> Iterator[Handler]:
    """Prepare the libraries in use, without importing any, and yield the handler to run."""
    if uses_django():
        enable_own_loggers()
    if manages_django():
        handler = with_middleware(handler, [DjangoConnections])
    if (app := flask.pushed_app()) is not None:
        handler = flask.as_view(app, handler)
    # Version 1 of the SDK has no isolation scopes.
    if hasattr(sys.modules.get("sentry_sdk"), "isolation_scope"):
        handler = with_middleware(handler, [sentry_scope])
    has_sessions = sys.modules.keys() & {"flask_sqlalchemy", "flask_sqlalchemy_lite"}
    with sessions.sealing() if flask.enabled and has_sessions else contextlib.nullcontext():
        yield handler


def inherited_context() -> contextvars.Context:
    """Return the context from which each attempt and each error hook gets a copy of its own."""
    return django.without_locals() if manages_django() else contextvars.copy_context()


def around_async_hook() -> contextlib.AbstractAsyncContextManager[None]:
    """Close the connections that a hook opens in the block."""
    return DjangoConnections(None) if manages_django() else contextlib.nullcontext()


def after_sync_hook() -> None:
    """Close the connections that a hook has opened in this thread."""
    if manages_django():
        DjangoConnections(None).close_all()


def around_error_hook(hook: Callable[[], object]) -> Callable[[], object]:
    """Return the hook to call. Under Flask it is sync, and has to run in a thread."""
    app = flask.pushed_app()
    return hook if app is None else functools.partial(flask.call_hook, app, hook)


@contextlib.contextmanager
def sentry_scope(job: Job) -> Iterator[None]:
    """Give an attempt its own user, tags and breadcrumbs, which its error hook sees too."""
    import sentry_sdk  # noqa: PLC0415 - not a dependency of ddq

    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_context("ddq", {"topic": job.topic, "id": job.id, "attempt": job.attempt})
        job.hook_context = contextvars.copy_context()
        # Otherwise the job would refer to itself, and keep its payload until the next collection.
        job.hook_context.run(current_job.set, None)
        yield
