"""The upgrade from format 1 renames UUIDs; a script that stops early must leave each task whole."""

from __future__ import annotations

import pytest

from ddq.store.schema.keys import TOPICS
from ddq.store.schema.types import Cursor
from ddq.task import TaskState
from tests.support.conservation import assert_all_conserved
from tests.support.queue import Queue, call

IDS = [f"00000000-0000-7000-8000-{number:012x}" for number in range(40)]


@pytest.fixture
async def old(store_server, open_store_here):
    """A topic of format 1. Its clock stands still, so all tasks have the same score."""
    store_server.sync.hset(TOPICS, "#", 1)
    queue = Queue(open_store_here())
    await queue.create()
    return queue


async def begin_upgrade(queue, steps):
    """Let the upgrade look at so many tasks."""
    await queue.store.recovery_api.upgrade(call())
    await queue.store.scripts.run_on_shard(
        await queue.topic(), 0, "upgrade", [2, b"", steps], call()
    )


async def finish_upgrade(queue):
    while not await queue.upgrade():
        pass


async def test_large_tasks_with_one_due_time_survive_the_upgrade(old):
    """Together they exceed what one step of the upgrade may read."""
    payload = b"x" * 250_000
    for task_id in IDS:
        await old.add(task_id, payload)
    await old.store.recovery_api.upgrade(call())
    await finish_upgrade(old)
    assert await old.list_ids(TaskState.SCHEDULED) == IDS
    assert (await old.get(IDS[-1])).payload == payload
    assert_all_conserved(old.server.sync)


async def test_tasks_that_did_not_fit_a_reply_survive_the_upgrade(old):
    for task_id in IDS:
        await old.add(task_id)
    await old.promote()
    await begin_upgrade(old, 1)
    (lease,) = await old.retrieve(len(IDS), max_bytes=1)
    await finish_upgrade(old)
    assert sorted([lease.task.id, *await old.list_ids(TaskState.READY)]) == IDS
    assert_all_conserved(old.server.sync)


async def test_a_list_goes_on_behind_its_cursor_when_the_upgrade_begins(old):
    async def page(cursor):
        return await old.store.jobs.list_tasks(
            old.name, TaskState.SCHEDULED, full=False, limit=1, cursor=cursor, call=call()
        )

    for task_id in IDS[:2]:
        await old.add(task_id)
    first, cursor = await page(Cursor())
    await begin_upgrade(old, 0)
    second, _ = await page(cursor)
    assert [task.id for task in (*first, *second)] == IDS[:2]
