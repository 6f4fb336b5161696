"""Run several Apps in one worker."""

import contextlib
from collections.abc import AsyncIterator, Mapping
from typing import Any, cast

from ddq.app.application import App
from ddq.app.recurring import RecurringWorker
from ddq.client import Client
from ddq.client.codec.arguments import wrong_type
from ddq.config import LIMITS
from ddq.worker import Job, Worker
from ddq.worker.handlers import MixedHandler


class AppGroup:
    """Up to 16 Apps whose tasks share the slots of one worker.

    Each App keeps its own functions, middleware, hooks, schedules and outbox. Start hooks run in
    the order of the Apps, and stop hooks in reverse::

        await AppGroup(mail, reports).worker(client, concurrency=10).run()

    Attributes:
        apps: the Apps, each listed once.

    Raises:
        ValueError: there is no App, there are too many, or two of them use the same topic.
    """

    def __init__(self, *apps: App) -> None:
        self._by_topic: dict[str, App] = {}
        for app in apps:
            if not isinstance(app, App):
                raise wrong_type("an argument of AppGroup", app, "an App")
            if self._by_topic.setdefault(app.topic, app) is not app:
                raise ValueError(
                    f"two Apps use the topic {app.topic}; give each App its own topic, or declare "
                    "the functions on one App"
                )
        self.apps = tuple(self._by_topic.values())
        most = LIMITS.retrieve_topics_max_count
        if not 1 <= len(self.apps) <= most:
            raise ValueError(f"one worker cannot run {len(self.apps)} Apps; give 1 to {most}")

    @property
    def topics(self) -> list[str]:
        """The topics of the Apps."""
        return list(self._by_topic)

    def worker(self, client: Client, **options: Any) -> Worker:
        """Return one Worker that does for every App what the worker of ``App.worker`` does.

        Args:
            options: keyword arguments for Worker.
        """
        first, *others = self.apps
        if not others:
            return first.worker(client, **options)
        options.setdefault("on_error", self._on_error)
        options.setdefault("lifespan", self._lifespan)
        for app in self.apps:
            options["lifespan"] = app._with_relay(options["lifespan"], client)  # noqa: SLF001 - same package
        handler = _by_topic({app.topic: cast("MixedHandler", app.handler) for app in self.apps})
        series = {app.topic: [*app._series.values()] for app in self.apps}  # noqa: SLF001 - same package
        return RecurringWorker(client, series, handler, **options)

    def _on_error(self, job: Job, error: BaseException) -> object:
        hook = self._by_topic[job.topic].error_hook
        return None if hook is None else hook(job, error)

    @contextlib.asynccontextmanager
    async def _lifespan(self) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            for app in self.apps:
                await stack.enter_async_context(app.life_hooks.lifespan())
            yield


def _by_topic(handlers: Mapping[str, MixedHandler]) -> MixedHandler:
    """Return a handler that passes each job to the handler of its topic."""

    async def in_loop(job: Job) -> None:
        await handlers[job.topic].in_loop(job)

    return MixedHandler(
        lambda job: handlers[job.topic].in_thread(job),
        in_loop,
        lambda job: handlers[job.topic].is_async(job),
        lambda job: handlers[job.topic].max_run_of(job),
    )
