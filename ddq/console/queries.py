"""Queries that take several calls of the client: searches, and pages of tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from ddq.client import Client, Page, Task
from ddq.errors import (
    DdqError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unauthenticated,
)

_SEARCHES_MAX_COUNT = 25


async def find_task(client: Client, task_id: str, topic: str) -> tuple[list[Task], dict[str, str]]:
    """Return the tasks with this id in all topics, and the errors of topics that gave no result.

    Args:
        topic: the only topic to search if the client may not list them.
    """
    return await _search(
        client, topic, lambda name: client.get_task(name, task_id, with_payload=False)
    )


async def find_key(client: Client, key: str, topic: str) -> tuple[list[Task], dict[str, str]]:
    """Return one task with this key from each topic that has any; otherwise like find_task."""

    async def first(name: str) -> Task | None:
        # The text may be no valid key.
        with suppress(InvalidArgument):
            page = await key_page(client, name, key, 1, "")
            return page.items[0] if page.items else None
        return None

    return await _search(client, topic, first)


async def _search(
    client: Client, topic: str, query: Callable[[str], Awaitable[Task | None]]
) -> tuple[list[Task], dict[str, str]]:
    names: Sequence[str]
    failed: dict[str, str] = {}
    try:
        names = [each.name async for each in client.list_topics()]
    except PermissionDenied:
        names = [topic] if topic else []
        failed["other topics"] = "your token may not list them; open a topic and search there"
    slots = asyncio.Semaphore(_SEARCHES_MAX_COUNT)

    async def look(name: str) -> Task | None:
        try:
            async with slots:
                return await query(name)
        except NotFound:
            pass
        except Unauthenticated:
            raise
        except DdqError as error:
            failed[name] = error.message
        return None

    return [task for task in await asyncio.gather(*map(look, names)) if task], failed


async def key_page(
    client: Client, topic: str, key: str, page_size: int, page_token: str
) -> Page[Task]:
    """Return a page of the tasks of one key, which is full unless it is the last one."""
    tasks: list[Task] = []
    while (room := page_size - len(tasks)) > 0:
        page = await client.tasks_page(topic, key=key, page_size=room, page_token=page_token)
        tasks += page.items
        if not (page_token := page.next_page_token):
            break
    return Page(tuple(tasks), page_token)
