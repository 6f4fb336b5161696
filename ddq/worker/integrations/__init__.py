"""Support for Django, Flask and Sentry. The worker's core calls only the functions in this file."""

from __future__ import annotations

import contextlib
import contextvars
import sys
from collections.abc import Iterator

from ddq.telemetry.logs import enable_own_loggers
from ddq.worker.integrations import django, sessions
from ddq.worker.integrations.django import DjangoConnections, manages_django, uses_django
from ddq.worker.integrations.flask_teardown import AsyncTeardown
from ddq.worker.integrations.sessions import FlaskContext as FlaskContext
from ddq.worker.integrations.sessions import shares_flask_context as shares_flask_context
from ddq.worker.job import Job, current_job
from ddq.worker.middleware import Middleware
from ddq.worker.rollback import with_rollback


@contextlib.contextmanager
def around_worker(shares_context: bool, async_slots: int) -> Iterator[None]:
    """Prepare the libraries in use for a worker that runs in the block."""
    if uses_django():
        enable_own_loggers()
    with sessions.flask_attempts(is_shared=shares_context, async_slots=async_slots):
        yield


def detected_middleware() -> list[Middleware]:
    """Return the middleware for the libraries in use, without importing any."""
    found: list[Middleware] = []
    # Version 1 of the SDK has no isolation scopes.
    if hasattr(sys.modules.get("sentry_sdk"), "isolation_scope"):
        found.append(sentry_scope)
    if manages_django():
        found.append(DjangoConnections)
    if sessions.manages_flask():
        # A teardown function may commit unless it gets an exception.
        found += AsyncTeardown, *with_rollback([sessions.flask_context], sessions.has_uncommitted)
    return found


def inherited_context() -> contextvars.Context:
    """Return the context from which each attempt and each error hook gets a copy of its own."""
    context = django.without_locals() if manages_django() else contextvars.copy_context()
    sessions.warn_of_shared_sessions(context)
    return context


def around_async_hook() -> contextlib.AbstractAsyncContextManager[None]:
    """Close the connections that a hook opens in the block."""
    return DjangoConnections(None) if manages_django() else contextlib.nullcontext()


def after_sync_hook() -> None:
    """Close the connections that a hook has opened in this thread."""
    if manages_django():
        DjangoConnections(None).close_all()


async def enter_error_hook(stack: contextlib.AsyncExitStack, job: Job) -> None:
    """Give an error hook the application context of its attempt, until the stack is closed."""
    if sessions.manages_flask():
        await stack.enter_async_context(AsyncTeardown(job))
        stack.enter_context(sessions.flask_context(job))


def why_hook_failed(error: Exception) -> str:
    """Return the rest of a sentence about a failed error hook, or an empty string."""
    exceptions = sys.modules.get("django.core.exceptions")
    if exceptions and isinstance(error, exceptions.SynchronousOnlyOperation):
        return (
            ", because it runs in the event loop; make the hook async, and use Django's async "
            "queries or sync_to_async"
        )
    return ""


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
