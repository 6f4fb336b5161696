"""Limits, orders and prints the tasks of ddq list and ddq dead list."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

from ddq.cli.common.output import emit, task_document
from ddq.cli.task_rows import show_tasks
from ddq.client import Client, Task, TaskState
from ddq.client.codec.tasks import listed_time_s
from ddq.config import LIMITS, MIB
from ddq.ops.diagnosis.summaries import with_payloads

MORE = "there are more tasks; --limit 0 shows all"
TABLE_MAX_BYTES = 32 * MIB
"""When the payloads of a table reach this size, the table is printed and another one begins."""
_KEYED_STATES = (TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED, TaskState.DEAD)


@dataclass(frozen=True, slots=True)
class View:
    """The flags that say how to print a list. A limit of 0 means all tasks."""

    limit: int
    payloads: bool
    as_json: bool
    utf8: bool

    async def show(self, client: Client, tasks: AsyncIterator[Task]) -> int:
        """Print tasks up to the limit, and return their number, plus 1 if there are more."""
        rows: list[Task] = []
        count = size_bytes = 0
        async for task in tasks:
            count += 1
            if self.limit and count > self.limit:
                break
            if self.as_json:
                emit(task_document(task, utf8=self.utf8))
                continue
            if size_bytes >= TABLE_MAX_BYTES:
                await show_tasks(client, rows, payloads=self.payloads)
                rows, size_bytes = [], 0
            rows.append(task)
            size_bytes += len(task.payload or b"")
        if not self.as_json:
            await show_tasks(client, rows, payloads=self.payloads)
        return count

    async def show_found(self, client: Client, found: Sequence[Task]) -> int:
        """Like show, for tasks whose payloads have yet to be read."""

        async def tasks() -> AsyncIterator[Task]:
            for task in found:
                yield task

        return await self.show(client, with_payloads(client, found) if self.payloads else tasks())


async def first_of_key(
    client: Client,
    topic: str,
    state: TaskState | None,
    key: str,
    limit: int,
    *,
    newest_first: bool = False,
) -> list[Task]:
    """Return the first ``limit + 1`` tasks of a key by state and time, or all if the limit is 0.

    The store has a key's tasks by id, and the topic's tasks by time. The first order suits a rare
    key and the second a frequent one, so both are read in turn until either has the answer.
    """
    size = LIMITS.page_max_count

    async def by_time() -> AsyncIterator[Task]:
        for each in [state] if state else _KEYED_STATES:
            async for task in client.list_tasks(
                topic, each, page_size=size, newest_first=newest_first
            ):
                yield task

    in_order, earliest = by_time(), list[Task]()
    found, token = list[Task](), ""
    while True:
        page = await client.tasks_page(topic, state, key=key, page_size=size, page_token=token)
        found += page.items
        if not (token := page.next_page_token):
            return _first(found, limit, newest_first=newest_first)
        if limit:
            found = _first(found, limit, newest_first=newest_first)
            for _ in range(size):
                task = await anext(in_order, None)
                if task and task.key == key:
                    earliest.append(task)
                if task is None or len(earliest) > limit:
                    return _first(earliest, limit, newest_first=newest_first)


async def first_by_time(
    tasks: AsyncIterator[Task], limit: int, *, newest_first: bool = False
) -> list[Task]:
    """Return the first ``limit + 1`` tasks by state and time, or all if the limit is 0."""
    found: list[Task] = []
    async for task in tasks:
        found.append(task)
        if limit and len(found) > 2 * limit:
            found = _first(found, limit, newest_first=newest_first)
    return _first(found, limit, newest_first=newest_first)


def _first(tasks: list[Task], limit: int, *, newest_first: bool) -> list[Task]:
    tasks.sort(key=lambda task: (task.state, listed_time_s(task)), reverse=newest_first)
    return tasks[: limit + 1] if limit else tasks
