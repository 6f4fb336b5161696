"""Run an attempt as Flask runs a view: in one thread, with a new application context."""

import asyncio
import contextlib
import contextvars
import inspect
import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from dataclasses import dataclass
from typing import Any

from ddq.worker.handlers import Handler, MixedHandler
from ddq.worker.job import DeadLetter, Job
from ddq.worker.middleware import with_middleware
from ddq.worker.rollback import with_rollback

log = logging.getLogger("ddq.worker")

enabled = True
"""Cleared by ddq.testing, where tasks have to see the transaction of their test."""

_failures = contextvars.ContextVar[list[BaseException] | None]("ddq_teardown", default=None)


def pushed_app() -> Any:
    """Return the Flask application whose context is pushed, if any."""
    flask: Any = sys.modules.get("flask")
    if not (enabled and hasattr(flask, "has_app_context") and flask.has_app_context()):
        return None
    app = flask.current_app._get_current_object()  # noqa: SLF001 - documented by Werkzeug
    # Quart, whose contexts are async, can be patched in under Flask's name.
    return None if inspect.iscoroutinefunction(app.do_teardown_appcontext) else app


def as_view(app: Any, handler: Handler) -> Handler:
    """Return a handler that runs every job in a thread, and an async one in a loop of its own."""

    def attempt(job: Job) -> None:
        scope = contextvars.copy_context()

        def call(_: Job) -> None:
            if inspect.isawaitable(running := scope.run(handler, job)):
                _run_in_new_loop(_until_stopped(running, job), scope)

        # A teardown function may commit unless it gets an exception.
        with_middleware(call, with_rollback([lambda _: _new_context(app, scope)]))(job)

    limits = handler.max_run_of if isinstance(handler, MixedHandler) else lambda _: None
    return MixedHandler(attempt, attempt, lambda _: False, limits)


def call_hook(app: Any, hook: Callable[[], object]) -> None:
    """Call a sync or async hook in a new context, in this thread."""
    scope = contextvars.copy_context()
    with _new_context(app, scope):
        if inspect.isawaitable(running := scope.run(hook)):
            _run_in_new_loop(asyncio.wait_for(running, None), scope)


def _run_in_new_loop(running: Coroutine[Any, Any, object], scope: contextvars.Context) -> None:
    # With a factory, the runner leaves the thread's current event loop as it is.
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(running, context=scope)


async def _until_stopped(running: Awaitable[object], job: Job) -> None:
    """Await an attempt, and cancel it at a stop request."""
    attempt = asyncio.current_task()
    assert attempt is not None

    async def cancel() -> None:
        await job.lost.wait()
        attempt.cancel()

    job._loop = asyncio.get_running_loop()  # noqa: SLF001 - the loop that sets job.lost
    cancelling = asyncio.create_task(cancel())
    try:
        await running
    except asyncio.CancelledError:
        if not job.saw_stop:
            raise
    finally:
        cancelling.cancel()


@contextlib.contextmanager
def _new_context(app: Any, scope: contextvars.Context) -> Iterator[None]:
    """Push a context in ``scope``. Raise DeadLetter if only its teardown fails."""
    context = app.app_context()
    try:
        scope.run(context.push)
        yield
    except BaseException as error:
        for failure in scope.run(_pop, context, error):
            log.error("a teardown function of Flask failed too", exc_info=failure)  # noqa: TRY400
        raise
    if failures := scope.run(_pop, context, None):
        raise DeadLetter(
            "the function returned, but a teardown function of Flask failed; check what is "
            "committed before you run it again. If that function is only for requests, register "
            "it with teardown_request"
        ) from failures[0]


def _pop(context: Any, error: BaseException | None) -> list[BaseException]:
    """Pop a context and those that the task has left above it, and return the failures."""
    _failures.set(failures := list[BaseException]())
    top = getattr(sys.modules["flask"].globals, "app_ctx", context)  # new in Flask 2.2
    try:
        is_own = False
        while not is_own:
            is_own, functions = top.g is context.g, top.app.teardown_appcontext_funcs
            for at, function in enumerate(functions):
                if not isinstance(function, _Teardown):
                    functions[at] = _Teardown(top.app, function)
            top.pop(error)
    except BaseException as failure:  # noqa: BLE001 - from a receiver of Flask's signals
        failures.append(failure)
    return failures


@dataclass(frozen=True)
class _Teardown:
    """A teardown function that lets the others run if it fails after a task.

    Flask would skip the function that removes the session, and a later task would inherit it.
    """

    app: Any
    function: Callable[..., object]

    def __call__(self, error: BaseException | None) -> None:
        failures = _failures.get()
        try:
            self.app.ensure_sync(self.function)(failures[0] if failures else error)
        except BaseException as failure:
            if failures is None:
                raise
            failures.append(failure)
