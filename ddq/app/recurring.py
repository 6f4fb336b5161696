"""Enqueue occurrences ahead of time. Every worker does, and equal ids leave one task of each."""

import asyncio
import contextlib
import itertools
import json
from collections.abc import Awaitable, Collection, Iterator, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from ddq.app.retries import leased_at
from ddq.app.schedule import Cron, Interval, latest, stamp
from ddq.base.spawning import start_soon
from ddq.base.task_options import TaskOptions
from ddq.client import Client, NewTask, OnConflict, RetryPolicy
from ddq.config import LIMITS
from ddq.errors import DdqError, InvalidArgument, PermissionDenied, TaskNotFound, TopicNotFound
from ddq.telemetry.logs import escaping_logger
from ddq.worker import Handler, Job, Worker

log = escaping_logger(__name__)

AHEAD = timedelta(seconds=60)
REFRESH_S = 10.0
WARN_EVERY = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class Series:
    """The occurrences of one recurring function.

    Attributes:
        call: the payload with the fixed arguments. Occurrences do not carry them, so those that
            were enqueued before a deploy run with the new arguments.
    """

    name: str
    schedule: Cron | Interval
    retry_policy: RetryPolicy | None = None
    skip_stale: bool = False
    call: bytes = b""
    options: TaskOptions = field(default_factory=TaskOptions, hash=False)

    def includes(self, moment: datetime) -> bool:
        """Return whether an occurrence is due at exactly this time."""
        return self.schedule.after(moment - timedelta.resolution) == moment

    def upcoming(self, now: datetime) -> Iterator[NewTask]:
        """Yield the occurrences within AHEAD, and the first one after that."""
        due = now
        while due <= now + AHEAD:
            due = self.schedule.after(due)
            if due - now >= timedelta(milliseconds=LIMITS.delay_max_ms):
                return
            yield self.occurrence(due)

    def ids_between(self, first: datetime, last: datetime) -> Iterator[str]:
        """Yield the ids of the occurrences after ``first`` and before ``last``."""
        due = first
        while (due := self.schedule.after(due)) < last:
            yield f"{self.name}@{stamp(due)}"

    def occurrence(self, due: datetime) -> NewTask:
        """Return the task of one occurrence."""
        call = {"function": self.name, "arguments": {}, "occurrence": stamp(due)}
        return NewTask(
            json.dumps(call, separators=(",", ":")).encode(),
            id=f"{self.name}@{stamp(due)}",
            due=due,
            retry_policy=self.retry_policy,
            # Another version of the application may have used another retry policy.
            on_conflict=OnConflict.RETURN_EXISTING,
            **self.options,
        )


class Backlog:
    """One worker's handling of stale occurrences: those whose successor is due already."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._skipping_since: dict[str, datetime] = {}
        self._warned: dict[str, datetime] = {}

    def skip(self, series: Series, due: datetime, job: Job) -> Awaitable[None] | None:
        """Return the work that replaces a skipped occurrence, or None if the occurrence runs."""
        now = leased_at(job)
        successor = series.schedule.after(due)
        if successor <= now and job.attempt == 1:
            self._warn(series, job.topic, now - due, now)
        # Judged by the time of the first skip: on a topic that always lags by more than a period,
        # every occurrence is stale on arrival, and the series would never run.
        if series.skip_stale and successor <= self._skipping_since.setdefault(series.name, now):
            return self._catch_up(series, job.topic, due, now)
        self._skipping_since.pop(series.name, None)
        return None

    async def _catch_up(self, series: Series, topic: str, skipped: datetime, now: datetime) -> None:
        newest = latest(series.schedule, now)
        # After an outage, no worker has enqueued the occurrence in whose favor this one is skipped.
        (result,) = await self._client.enqueue_batch(topic, [series.occurrence(newest)])
        result.unwrap()
        if series.options.get("key_limit"):
            # The next skip makes up for a failure.
            with contextlib.suppress(DdqError):
                await self._cancel(topic, series.ids_between(skipped, newest))

    async def _cancel(self, topic: str, ids: Iterator[str]) -> None:
        """Cancel stale occurrences. Under a key limit, each would wait for the whole backlog."""
        while batch := [*itertools.islice(ids, LIMITS.batch_max_items)]:
            results = await self._client.cancel_batch(topic, batch)
            if isinstance(results[-1].error, TaskNotFound):
                return  # No worker has enqueued the occurrences of a long outage.

    def _warn(self, series: Series, topic: str, lag: timedelta, now: datetime) -> None:
        if series.name in self._warned and now - self._warned[series.name] < WARN_EVERY:
            return
        self._warned[series.name] = now
        log.warning(
            "%(topic)s: the schedule of %(function)s is %(lag_s).0f s behind, so this recurring "
            "task runs late; %(advice)s",
            {
                "topic": topic,
                "function": series.name,
                "lag_s": lag.total_seconds(),
                "advice": "stale occurrences are skipped"
                if series.skip_stale
                else "give it skip_stale=True to run only the newest occurrence, or add workers",
            },
        )


_backlogs: ContextVar[Mapping[str, Backlog] | None] = ContextVar("ddq backlogs", default=None)
"""By topic. Set by the RecurringWorker, whose context its handlers inherit."""


def topics_of_worker() -> Collection[str]:
    """Return the topics of the RecurringWorker whose handler is running."""
    return _backlogs.get() or ()


def skip(series: Series, due: datetime, job: Job) -> Awaitable[None] | None:
    """Apply ``Backlog.skip`` of the running worker. Without a RecurringWorker, nothing is stale."""
    backlog = (_backlogs.get() or {}).get(job.topic)
    return backlog.skip(series, due, job) if backlog else None


async def keep_enqueued(client: Client, topic: str, series: Sequence[Series]) -> None:
    """Enqueue upcoming occurrences until cancelled, or until the server rejects them for good."""
    # By a slow local clock, occurrences that have run and are forgotten would still lie ahead.
    offset: timedelta | None = None
    while True:
        try:
            if offset is None:
                offset = await _initial_offset(client, topic)
            now = datetime.now(UTC) + offset
            # All of them each time, which restores any that a failover without replicas lost.
            tasks = [task for each in series for task in each.upcoming(now)]
            for result in await client.enqueue_batch(topic, tasks):
                offset = _offset(result.unwrap().receipt.store_time)
        except (InvalidArgument, PermissionDenied):
            raise
        except DdqError as error:
            log.warning(
                "cannot enqueue the recurring tasks of %(topic)s, retrying: %(error)s",
                {"topic": topic, "error": error},
            )
        await asyncio.sleep(REFRESH_S)


async def _initial_offset(client: Client, topic: str) -> timedelta:
    with contextlib.suppress(TopicNotFound, PermissionDenied):
        return _offset((await client.stats(topic)).shards[0].receipt.store_time)
    return timedelta(0)


def _offset(store_time: datetime | None) -> timedelta:
    return store_time - datetime.now(UTC) if store_time else timedelta(0)


class RecurringWorker(Worker):
    """A Worker that also keeps upcoming occurrences enqueued while it runs.

    Args:
        series: the worker's topics, each with its series.
    """

    def __init__(
        self, client: Client, series: Mapping[str, list[Series]], handler: Handler, **options: Any
    ) -> None:
        self._series = series
        super().__init__(client, [*series], handler, **options)

    async def run(self) -> None:
        """Run as a Worker does; stop and raise if the server will never accept the occurrences."""
        enqueuing = [
            start_soon(keep_enqueued(self._client, topic, series))
            for topic, series in self._series.items()
            if series
        ]
        for task in enqueuing:
            task.add_done_callback(lambda done: None if done.cancelled() else self.stop())
        token = _backlogs.set({topic: Backlog(self._client) for topic in self._series})
        try:
            await super().run()
        finally:
            _backlogs.reset(token)
            for task in enqueuing:
                task.cancel()
            await asyncio.gather(*enqueuing, return_exceptions=True)
        for task in enqueuing:
            if not task.cancelled():
                task.result()
