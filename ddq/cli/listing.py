"""Limits, orders and prints the tasks of ddq list and ddq dead list."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from ddq.cli.common.output import emit, task_document
from ddq.cli.task_rows import show_tasks
from ddq.client import Client, Task
from ddq.client.codec.tasks import listed_time_s
from ddq.config import MIB
from ddq.errors import TaskNotFound

MORE = "there are more tasks; --limit 0 shows all"
TABLE_MAX_BYTES = 32 * MIB
"""When the payloads of a table reach this size, the table is printed and another one begins."""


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
                payload = None
                if self.payloads:
                    with suppress(TaskNotFound):
                        now = await client.get_task(task.topic, task.id)
                        payload = now.payload if now.incarnation == task.incarnation else None
                yield replace(task, payload=payload)

        return await self.show(client, tasks())


async def first_by_time(
    tasks: AsyncIterator[Task], limit: int, *, newest_first: bool = False
) -> list[Task]:
    """Return the first ``limit + 1`` tasks by state and time, or all if the limit is 0.

    This is for tasks that arrive in another order: the server lists the tasks of a key by id.
    """

    def first(some: list[Task]) -> list[Task]:
        some.sort(key=lambda task: (task.state, listed_time_s(task)), reverse=newest_first)
        return some[: limit + 1] if limit else some

    found: list[Task] = []
    async for task in tasks:
        found.append(task)
        if limit and len(found) > 2 * limit:
            found = first(found)
    return first(found)
