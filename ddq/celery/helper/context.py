"""The state that the parts of the helper share."""

import asyncio
import contextlib
import sys
import time
from collections.abc import Callable, Coroutine
from datetime import timedelta
from typing import Any, TypeVar

from ddq import errors
from ddq.celery.settings import Settings
from ddq.client import Client, RetryPolicy

R = TypeVar("R")

FOREVER = RetryPolicy(max_attempts=2**32 - 1, max_backoff=timedelta(seconds=1))
"""Celery counts retries itself, and a prefetched message must not die of another task's crashes."""
REJECTIONS = (
    errors.InvalidArgument,
    errors.NotFound,
    errors.PermissionDenied,
    errors.Unauthenticated,
    errors.UpgradeRequired,
)
"""Errors that only a change of the message or the deployment can fix."""
RETRY_PAUSE_S = 0.5
WARNING_INTERVAL_S = 60.0
OWED_MAX_S = 600.0


class Context:
    """The client, the background tasks and the log."""

    def __init__(self, client: Client, settings: Settings) -> None:
        self.client, self.settings = client, settings
        self.lease = timedelta(seconds=settings.lease_s)
        self.running: set[asyncio.Task[Any]] = set()
        self.owed: dict[asyncio.Task[Any], str] = {}
        """The background tasks without which a message is lost, each with its description."""
        self.logs: list[Callable[[str], None]] = []
        """Each sends a line to the log of a consuming process."""
        self._quiet_until_s: dict[str, float] = {}

    def topic(self, name: str) -> str:
        """Return the name of one of the transport's own topics."""
        return f"{self.settings.namespace}._{name}"

    def start(self, work: Coroutine[Any, Any, R]) -> asyncio.Task[R]:
        """Run a coroutine in the background. The helper waits for it before it exits."""
        task = asyncio.create_task(work)
        self.running.add(task)
        task.add_done_callback(self.running.discard)
        return task

    def owe(self, task: asyncio.Task[Any], what: str) -> None:
        """Keep the helper alive for a task, beyond the timeout."""
        self.owed[task] = what
        task.add_done_callback(lambda _: self.owed.pop(task, None))

    def name_owed(self) -> None:
        """Log the owed tasks, since a container may end before they do."""
        if self.owed:
            what = "; ".join(self.owed.values())
            self.warn(f"the helper stays for up to {OWED_MAX_S:.0f} s, or these are lost", what)

    async def finish_owed(self) -> None:
        """Wait for the owed tasks."""
        self.name_owed()
        if self.owed:
            await asyncio.wait([*self.owed], timeout=OWED_MAX_S)

    async def finish(self, tasks: set[asyncio.Task[Any]]) -> None:
        """Wait until a set has lost its tasks, also those added meanwhile, or for the timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.settings.timeout_s):
                while tasks:
                    await asyncio.wait(tasks)

    def warn(self, what: str, why: object) -> None:
        """Log a problem, at most once a minute for each ``what``."""
        if time.monotonic() < self._quiet_until_s.get(what, 0.0):
            return
        self._quiet_until_s[what] = time.monotonic() + WARNING_INTERVAL_S
        if self.logs:
            self.logs[0](f"ddq: {what}: {why}")
        else:
            with contextlib.suppress(OSError):
                print(f"ddq: {what}: {why}", file=sys.stderr)

    async def persist(self, what: str, request: Callable[[], Coroutine[Any, Any, R]]) -> R:
        """Retry a request through any outage, until it succeeds or its task or lease is gone."""
        while True:
            try:
                return await request()
            except (errors.LeaseLost, errors.NotFound):
                raise
            except errors.DdqError as error:
                self.warn(f"cannot {what}, retrying", error)
                await asyncio.sleep(RETRY_PAUSE_S)
