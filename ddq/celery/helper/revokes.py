"""Cancels the messages of revoked tasks, and has the workers record their state."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import TypeVar

from ddq import errors
from ddq.celery.helper.context import FOREVER, Context
from ddq.celery.messages import digest, expired_copy
from ddq.client import NewTask, OnConflict, Task, TaskState

T = TypeVar("T")

REVOKES_IN_FLIGHT = 32
TOPICS_IN_FLIGHT = 4
"""For a revoke whose keys alone fill ``REVOKES_IN_FLIGHT``."""
BATCH_MAX_COUNT = 200
"""The payloads of a batch are in memory until the batch is reported."""
SCANNED_PER_KEY = 5
"""Scanning this many tasks costs about as much as looking up one key."""
_LIVE = (TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED)
_ENDED = (errors.TaskFinished, errors.TaskNotFound)


async def _for_each(items: Iterable[T], act: Callable[[T], Awaitable[None]], at_once: int) -> None:
    """Act on the items concurrently. Each error ends one line of work, so an outage ends all."""
    left = iter(items)

    async def work() -> None:
        for item in left:
            await act(item)

    ends = await asyncio.gather(*(work() for _ in range(at_once)), return_exceptions=True)
    if error := next(filter(None, ends), None):
        raise error


def _batches(items: Sequence[T]) -> list[Sequence[T]]:
    return [items[at : at + BATCH_MAX_COUNT] for at in range(0, len(items), BATCH_MAX_COUNT)]


class Revokes:
    """The server looks up one key in one topic at a time, so short queues are scanned instead."""

    def __init__(self, context: Context) -> None:
        self._context, self._client = context, context.client
        self._reports: set[asyncio.Task[None]] = set()

    async def revoke(self, topics: Iterable[str], keys: Collection[str]) -> None:
        """Cancel the messages that have one of the keys."""

        async def in_topic(topic: str) -> None:
            with contextlib.suppress(errors.TopicNotFound):
                if len(keys) > 1 and await self._size(topic) <= SCANNED_PER_KEY * len(keys):
                    for ids in _batches(await self._scan(topic, keys)):
                        await self._revoke(topic, await self._get(topic, ids))
                else:
                    for some in _batches([*keys]):
                        await self._revoke(topic, await self._look_up(topic, some))

        if keys:
            await _for_each(topics, in_topic, max(TOPICS_IN_FLIGHT, REVOKES_IN_FLIGHT // len(keys)))
        # Only now, because a full store takes no report, and the cancels must not wait for that.
        if self._reports:
            await asyncio.wait([*self._reports], timeout=self._context.settings.timeout_s)

    async def _size(self, topic: str) -> int:
        counts = (await self._client.stats(topic)).counts
        return counts.scheduled + counts.ready + counts.leased

    async def _scan(self, topic: str, keys: Collection[str]) -> list[str]:
        """Return the ids of the tasks that have one of the keys."""
        ids: dict[str, None] = {}
        # A pass follows a task that moves on. The second finds a task that was requeued meanwhile.
        for state in 2 * _LIVE:
            listed = self._client.list_tasks(topic, state, page_size=1_000)
            ids |= {task.id: None async for task in listed if task.key in keys}
        return [*ids]

    async def _get(self, topic: str, ids: Sequence[str]) -> dict[str, Task]:
        found = await self._client.get_tasks(topic, ids)
        return {task_id: task for task_id, task in found.items() if task.state in _LIVE}

    async def _look_up(self, topic: str, keys: Iterable[str]) -> dict[str, Task]:
        tasks: dict[str, Task] = {}

        async def look_up(key: str) -> None:
            async for task in self._client.list_tasks(topic, key=key, with_payload=True):
                tasks[task.id] = task

        await _for_each(keys, look_up, REVOKES_IN_FLIGHT)
        return tasks

    async def _revoke(self, topic: str, tasks: dict[str, Task]) -> None:
        context = self._context

        async def finish() -> None:
            with contextlib.suppress(errors.NotFound):
                await context.persist("revoke tasks", lambda: self._cancel(topic, tasks))

        try:
            await self._cancel(topic, tasks)
        except errors.DdqError as error:
            if tasks and isinstance(error, errors.OutcomeUnknown):
                # The store may have cancelled them, and no later revoke would find them again.
                context.owe(context.start(finish()), _described(tasks.values()))
            raise

    async def _cancel(self, topic: str, tasks: dict[str, Task]) -> None:
        """Cancel and report tasks. Those whose cancel has failed stay in ``tasks``."""
        if not tasks:
            return
        cancelled, leased, failures = [], [], []
        for result in await self._client.cancel_batch(topic, [*tasks]):
            match result.error:
                case None:
                    cancelled.append(tasks.pop(result.id))
                case errors.TaskLeased():
                    leased.append(tasks.pop(result.id).id)
                case errors.TaskFinished() | errors.TaskNotFound():
                    del tasks[result.id]
                case error:
                    failures.append(error)
        reporting = self.report(topic, [(task, task.payload or b"") for task in cancelled])
        self._reports.add(reporting)
        reporting.add_done_callback(self._reports.discard)
        # A leased task may be running, so only its worker can report it. It is not redelivered.
        if leased:
            results = await self._client.cancel_batch(topic, leased, revoke_lease=True)
            failures += [e.error for e in results if e.error and not isinstance(e.error, _ENDED)]
        if failures:
            raise max(failures, key=lambda each: isinstance(each, errors.OutcomeUnknown))

    def report(self, topic: str, revoked: Sequence[tuple[Task, bytes]]) -> asyncio.Task[None]:
        """Publish copies for which a worker records REVOKED, and fails the tasks' chords."""
        copies: list[NewTask] = []
        for task, payload in revoked:
            # A payload that is no message of Celery has no state to record.
            with contextlib.suppress(KeyError, TypeError, ValueError):
                copy = NewTask(
                    expired_copy(payload),
                    id=f"revoked-{digest(task.id)}",
                    retry_policy=FOREVER,
                    on_conflict=OnConflict.RETURN_EXISTING,
                )
                copies.append(copy)

        async def publish() -> None:
            results = await self._client.enqueue_batch(topic, copies)
            copies[:] = [each for each, result in zip(copies, results, strict=True) if result.error]
            for result in results:
                result.unwrap()

        async def report() -> None:
            if copies:
                with contextlib.suppress(errors.TopicNotFound):
                    await self._context.persist("report a revoke", publish)

        reporting = self._context.start(report())
        self._context.owe(reporting, _described(task for task, _ in revoked))
        return reporting


def _described(tasks: Iterable[Task]) -> str:
    return f"the state REVOKED of {', '.join(str(task.key) for task in tasks)}"
