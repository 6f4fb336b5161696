"""Wrap each attempt in context managers, in the thread and context that run its handler."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, TypeAlias

from ddq.client.codec.arguments import wrong_type
from ddq.worker.callables import signature_of
from ddq.worker.handlers import Handler, MixedHandler, is_async
from ddq.worker.job import Job

Middleware: TypeAlias = Callable[[Job], Any]
"""A generator function that yields once, or a function that returns a context manager."""


def check_middleware(middleware: object) -> None:
    """Raise TypeError unless ``middleware`` can wrap an attempt."""
    if not callable(middleware) or inspect.iscoroutinefunction(middleware):
        raise wrong_type("middleware", middleware, "a function that yields where the task runs")
    try:
        signature_of(middleware).bind(None)
    except TypeError:
        raise TypeError(f"middleware {_name(middleware)} must take one argument, the job") from None


def check_wraps_sync(middleware: Middleware, function: str) -> None:
    """Raise TypeError if ``middleware`` is async, since the named function is not."""
    if inspect.isasyncgenfunction(inspect.unwrap(middleware)):
        raise _async_only(middleware, f"the sync function {function!r}")


def _async_only(middleware: Middleware, function: str) -> TypeError:
    return TypeError(
        f"middleware {_name(middleware)} is async and cannot wrap {function}; "
        "declare it with def instead of async def, which wraps both kinds"
    )


def with_middleware(handler: Handler, middleware: Sequence[Middleware]) -> Handler:
    """Return a handler that runs inside the middleware; the first one is the outermost."""
    if not middleware:
        return handler
    if isinstance(handler, MixedHandler):
        return MixedHandler(
            with_middleware(handler.in_thread, middleware),
            with_middleware(handler.in_loop, middleware),
            handler.is_async,
            handler.max_run_of,
        )
    factories = [(each, _factory(each)) for each in middleware]

    async def in_loop(call: Handler, job: Job) -> None:
        async with contextlib.AsyncExitStack() as stack:
            for each, factory in factories:
                if isinstance(manager := factory(job), AbstractAsyncContextManager):
                    await stack.enter_async_context(manager)
                else:
                    stack.enter_context(_sync_manager(each, manager))
            await call(job)

    def in_thread(job: Job) -> Any:
        result = None
        with contextlib.ExitStack() as stack:
            for each, factory in factories:
                stack.enter_context(_sync_manager(each, factory(job)))
            result = handler(job)
        # A sync wrapper of an async function returns its coroutine, which runs in the event loop.
        return in_loop(lambda _: result, job) if inspect.isawaitable(result) else result

    wrapper = functools.partial(in_loop, handler) if is_async(handler) else in_thread
    return functools.update_wrapper(wrapper, handler, updated=())


def _factory(middleware: Middleware) -> Callable[[Job], object]:
    if inspect.isgeneratorfunction(middleware):
        return contextlib.contextmanager(middleware)
    if inspect.isasyncgenfunction(middleware):
        return contextlib.asynccontextmanager(middleware)
    return middleware


def _sync_manager(middleware: Middleware, manager: object) -> AbstractContextManager[object]:
    if isinstance(manager, AbstractContextManager):
        return manager
    if isinstance(manager, AbstractAsyncContextManager):
        raise _async_only(middleware, "a sync function")
    raise TypeError(
        f"middleware {_name(middleware)} returned {type(manager).__name__}; "
        "yield where the task runs, or return a context manager"
    )


def _name(middleware: object) -> str:
    return getattr(middleware, "__name__", None) or repr(middleware)
