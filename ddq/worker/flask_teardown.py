"""Pop an attempt's Flask context, whose teardown functions were written for requests."""

from __future__ import annotations

import contextvars
import inspect
import logging
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Literal

log = logging.getLogger("ddq.worker")

Where = Literal["here", "other thread", "later"]
"""Where the teardown functions run."""

# The base classes of every DB-API driver, and of two libraries that have their own.
_DATABASE_ERRORS = {"DatabaseError", "InterfaceError", "SQLAlchemyError", "PyMongoError"}


@dataclass
class _Pop:
    where: Where
    failures: list[Exception] = field(default_factory=list)


_current: contextvars.ContextVar[_Pop | None] = contextvars.ContextVar("ddq_pop", default=None)


@dataclass(frozen=True)
class _Guarded:
    """A teardown function that works as usual, except when ddq pops a context.

    After a function that raises, Flask would skip the others, which commit or remove the session.
    """

    app: Any
    function: Callable[..., object]

    def __call__(self, error: BaseException | None) -> None:
        call = self.app.ensure_sync(self.function)
        if (current := _current.get()) is None:
            call(error)
            return
        if current.where == "later":
            return
        try:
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
    for each in current.failures:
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
