"""The App of the application: sync and async task functions, and a recurring task."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

from chaos.application.driver.design import Design
from chaos.application.driver.handlers import Handlers, run_occurrence
from chaos.application.driver.lines import emit
from ddq.app import App, TaskFunction, current_job
from ddq.client import RetryPolicy
from ddq.worker import AttemptStopped, Job


def make_app(
    topic: str, address: str | None, design: Design, handlers: Handlers, kind: type[App] = App
) -> tuple[App, dict[str, TaskFunction[[str], Any]]]:
    """Return the App and its task functions by name. Each function takes ``Orders`` as JSON."""
    app = kind(topic, address=address)

    @app.task
    def blocking(text: str) -> None:  # noqa: ARG001 - the handler reads it from the job
        handlers.blocking(current_job())

    @app.task
    async def coroutine(text: str) -> None:  # noqa: ARG001 - the handler reads it from the job
        await handlers.coroutine(current_job())

    @app.task(at_most_once=True)
    def blocking_once(text: str) -> None:  # noqa: ARG001 - the handler reads it from the job
        handlers.blocking(current_job())

    @app.task(at_most_once=True)
    async def coroutine_once(text: str) -> None:  # noqa: ARG001 - the handler reads it from the job
        await handlers.coroutine(current_job())

    @app.task(retry_policy=RetryPolicy(2, timedelta(seconds=0.1)))
    async def repeated(text: str) -> None:  # noqa: ARG001 - like the other functions
        await run_occurrence(current_job(), lambda line: emit("occurrence", **line))

    if design.every_ms:

        @app.recurring(every=timedelta(milliseconds=design.every_ms), skip_stale=design.skip_stale)
        def tick() -> None:
            handlers.blocking(current_job())

    if "hooks" in design.features:
        _add_hooks(app)
    once = {"blocking_once": blocking_once, "coroutine_once": coroutine_once}
    return app, {"blocking": blocking, "coroutine": coroutine, "repeated": repeated, **once}


def _add_hooks(app: App) -> None:
    """Add middleware and hooks that do nothing, and so must not change any task's outcome."""

    @app.middleware
    def around(_job: Job) -> Iterator[None]:
        try:
            yield
        except AttemptStopped:
            emit("count", name="handlers raised AttemptStopped")
            raise

    @app.on_error
    async def failed(_job: Job, _error: BaseException) -> None:
        await asyncio.sleep(0.01)

    app.on_start(lambda: None)
    app.on_stop(lambda: None)
