"""Queries that take several calls of the client: searches, and pages of tasks."""

from __future__ import annotations

from contextlib import suppress

from ddq.client import Client, Page, Task
from ddq.errors import DdqError, InvalidArgument, NotFound, PermissionDenied, Unauthenticated
from ddq.ops.diagnosis.diagnosis import for_each


async def search(
    client: Client, text: str, topic: str
) -> tuple[list[Task], list[Task], dict[str, str]]:
    """Return the tasks with this id, one task per topic with this key, and the topics' errors.

    Args:
        topic: the only topic to search if the client may not list them.
    """
    failed: dict[str, str] = {}
    try:
        names = [each.name async for each in client.list_topics(page_size=1_000)]
    except PermissionDenied:
        names = [topic] if topic else []
        failed["other topics"] = "your token may not list them; open a topic and search there"
    by_id: dict[str, Task] = {}
    by_key: dict[str, Task] = {}
    left = names
    # Each topic then reports the error.
    with suppress(DdqError):
        found = await client.describe_topics(names, search=text)
        by_id, by_key = found.by_id, found.by_key
        left = [name for name in names if name not in found.searched]

    async def look(name: str) -> None:
        with suppress(NotFound):
            by_id[name] = await client.get_task(name, text, with_payload=False)
        # The text may be no valid key.
        with suppress(NotFound, InvalidArgument):
            for task in (await key_page(client, name, text, 1, "")).items:
                by_key[name] = task

    for name, error in (await for_each(left, look)).items():
        if isinstance(error, Unauthenticated):
            raise error
        if error:
            failed[name] = error.message
    return [by_id[n] for n in sorted(by_id)], [by_key[n] for n in sorted(by_key)], failed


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
