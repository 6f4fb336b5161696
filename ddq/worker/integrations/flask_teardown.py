"""Pop an attempt's Flask context, whose teardown functions were written for requests."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import inspect
import logging
import sys
import traceback
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Literal

from ddq.spawning import start_soon
from ddq.worker.job import Job

log = logging.getLogger("ddq.worker")

Where = Literal["here", "other thread", "later"]
"""Where the teardown functions run."""
_Call = tuple[Callable[[], Coroutine[Any, Any, object]], contextvars.Context]

# The base classes of every DB-API driver, and of two libraries that have their own.
_DATABASE_ERRORS = {"DatabaseError", "InterfaceError", "SQLAlchemyError", "PyMongoError"}


@dataclass
class _Pop:
    where: Where
    failures: list[Exception] = field(default_factory=list)


_current: contextvars.ContextVar[_Pop | None] = contextvars.ContextVar("ddq_pop", default=None)
_postponed: contextvars.ContextVar[list[_Call] | None] = contextvars.ContextVar(
    "ddq_async_teardown", default=None
)


class AsyncTeardown(contextlib.nullcontext[None]):
    """Awaits the async teardown functions of a context that is popped in the event loop.

    Flask would run them in another loop, which cannot use the attempt's connections.
    """

    def __init__(self, job: Job) -> None:
        super().__init__()
        self._job = job
        self._calls: list[_Call] = []

    async def __aenter__(self) -> None:
        self._token = _postponed.set(self._calls)

    async def __aexit__(self, *raised: Any) -> None:
        _postponed.reset(self._token)
        if not self._calls:
            return
        running, saw_stop = start_soon(self._run()), self._job.saw_stop
        while not running.done():
            try:
                await asyncio.wait([running])
            except asyncio.CancelledError:
                # Like a sync teardown, this must not stop between a commit and its cleanup.
                if attempt := asyncio.current_task():
                    attempt.uncancel()
                self._job.saw_stop = saw_stop
        _report(running.result(), raised[1])

    async def _run(self) -> list[Exception]:
        failures = []
        for call, context in self._calls:
            try:
                await start_soon(call(), context=context)
            except Exception as failure:  # noqa: BLE001 - _report raises or logs it
                failures.append(failure)
        return failures


@dataclass(frozen=True)
class _Guarded:
    """A teardown function that works as usual, except when ddq pops a context.

    After a function that raises, Flask would skip the others, which commit or remove the session.
    """

    app: Any
    function: Callable[..., Any]

    def __call__(self, error: BaseException | None) -> None:
        if (current := _current.get()) is None:
            self.app.ensure_sync(self.function)(error)
            return
        if current.where == "later":
            return
        if inspect.iscoroutinefunction(self.function) and (calls := _postponed.get()) is not None:
            context = contextvars.copy_context()
            context.run(_current.set, None)
            calls.append((functools.partial(self.function, error), context))
            return
        try:
            call = self.app.ensure_sync(self.function)
            # In another thread, an async function could wait forever for the blocked event loop.
            if current.where == "here" or inspect.iscoroutinefunction(self.function):
                call(error)
            else:
                with ThreadPoolExecutor(1) as thread:
                    thread.submit(contextvars.copy_context().run, call, error).result()
        except Exception as failure:  # noqa: BLE001 - pop() raises or logs it
            current.failures.append(failure)


def pop(context: Any, error: BaseException | None, where: Where) -> None:
    """Pop a context and those that the task has left above it. Raise if data may be unsaved."""
    token = _current.set(current := _Pop(where))
    top = sys.modules["flask"].globals.app_ctx
    try:
        is_own = False
        while not is_own:
            is_own = top.g is context.g
            current.where = "here" if where == "later" and not is_own else where
            functions = top.app.teardown_appcontext_funcs
            for at, function in enumerate(functions):
                if not isinstance(function, _Guarded):
                    functions[at] = _Guarded(top.app, function)
            top.pop(error)
    except Exception as failure:  # noqa: BLE001 - from a receiver of Flask's signals
        current.failures.append(failure)
    finally:
        _current.reset(token)
    _report(current.failures, error)


def _report(failures: Sequence[Exception], error: BaseException | None) -> None:
    for each in failures:
        # For other failures, a retry would repeat the task's work and then fail in the same way.
        if error is None and _may_lose_data(each):
            raise each
        log.error(
            "a teardown_appcontext function failed, which does not change the task's result; "
            "if the function is only for requests, register it with teardown_request instead",
            exc_info=each,
        )


def _may_lose_data(failure: Exception) -> bool:
    functions = {frame.f_code.co_name for frame, _ in traceback.walk_tb(failure.__traceback__)}
    classes = {kind.__name__ for kind in type(failure).__mro__}
    return "commit" in functions or bool(classes & _DATABASE_ERRORS)
