"""A backup replaces a file only if the store continues the history that the file holds."""
# ruff: noqa: F811 - the fixtures are imported

import json

import pytest

from ddq.ops.backup.archive import MANIFEST
from ddq.ops.backup.predecessor import saved_topics
from ddq.store.schema.keys import TOPICS, TOPICS_CONFIRMED
from tests.store.test_recorded_stores import put_back
from tests.store.test_restore import ddq, file, flush, full, rewrite, save_without  # noqa: F401 - fixtures
from tests.support.queue import Queue, call
from tests.support.store import own_store


def remove_identity(members):
    """Leave a manifest without the store's id, origins and sequences."""
    manifest = json.loads(members[MANIFEST])
    del manifest["store"]
    for topic in manifest["topics"]:
        del topic["origins"], topic["sequences"]
    members[MANIFEST] = json.dumps(manifest)


async def is_replaced(ddq, file, *flags):
    """Return whether a backup replaces the file, and put the file back."""
    before = file.read_bytes()
    ran = await ddq("backup", "--overwrite", *flags)
    assert ran.status == (4 if file.read_bytes() == before else 0), ran.said
    file.write_bytes(before)
    return ran.status == 0


@pytest.mark.parametrize("writer", ["command", "no identity", "JSON"])
async def test_a_new_store_with_higher_counters_keeps_the_file(
    full, ddq, file, open_store_here, writer
):
    if writer == "JSON":
        save_without(full, file)
    else:
        await ddq("backup")
    if writer == "no identity":
        rewrite(file, remove_identity)
    assert await is_replaced(ddq, file)
    flush(full)
    store = open_store_here()
    for name in ("mail", "push", "jobs"):
        await Queue(store, name).add("new")
    assert not await is_replaced(ddq, file, "--topic", "jobs")


async def test_restores_continue_the_restored_and_earlier_backups(full, ddq, file, open_store_here):
    nights = []
    for night in "abc":
        await full.add(night)
        await ddq("backup", "--overwrite")
        nights.append(file.read_bytes())
    file.write_bytes(nights[1])
    for _ in range(2):
        flush(full)
        assert (await ddq("restore")).status == 0
        queue = Queue(open_store_here())
        topic = await queue.topic()
        await queue.store.topics.update(topic, topic, call())
        queue.server.sync.hincrby(queue.key("control"), "sequence", 1_000)
        assert (await ddq("backup", "--overwrite")).status == 0
    for content, expected in zip(nights, (True, True, False), strict=True):
        file.write_bytes(content)
        assert await is_replaced(ddq, file) == expected


@pytest.mark.slow
async def test_every_topic_of_the_file_must_be_restored_and_saved(full, ddq, file):
    await Queue(full.controlled_store, "other").add("a")
    await ddq("backup")
    flush(full)
    await ddq("restore", "--topic", "jobs")
    assert not await is_replaced(ddq, file)
    await ddq("restore", "--topic", "other", "--as", "copy")
    assert not await is_replaced(ddq, file, "--topic", "jobs")
    ran = await ddq("backup", "--overwrite", "--topic", "jobs")
    assert "the new backup has no topic that was restored from its topic 'other'" in ran.said
    assert await is_replaced(ddq, file)
    full.server.sync.hset(full.key("control"), "sequence", 1)
    assert not await is_replaced(ddq, file)


@pytest.mark.slow
async def test_a_restore_that_left_no_record_is_recognized(full, ddq, file):
    await ddq("backup")
    rewrite(file, remove_identity)
    flush(full)
    await ddq("restore")
    assert full.server.sync.hdel(TOPICS_CONFIRMED, "store_id", "restored:jobs") == 2
    assert await is_replaced(ddq, file)


async def test_a_topic_that_vanished_without_a_deletion_keeps_the_file(full, ddq, file):
    await Queue(full.controlled_store, "other").add("a")
    await ddq("backup")
    full.server.sync.hdel(TOPICS, "jobs")
    assert not await is_replaced(ddq, file)


async def test_an_older_store_is_saved_by_users_who_cannot_give_it_an_id(ddq, file):
    async with own_store() as server:
        put_back(server, "0.2.0")
        server.read("ACL", "SETUSER", "admin", "on", "nopass", "~*", "+@all")
        server.read("AUTH", "admin", "any")
        server.read("ACL", "SETUSER", "default", "resetkeys", "%R~ddq:*", "-@write")
        # The command reads the registry through a script, in which every read also writes.
        server.read("ACL", "SETUSER", "default", f"~{TOPICS}", f"~{TOPICS_CONFIRMED}")
        for permission, has_id in (("+hset", False), ("+hsetnx", True)):
            server.read("ACL", "SETUSER", "default", permission)
            assert (await ddq("backup", "--overwrite", url=server.url)).status == 0
            assert bool(saved_topics(file)[0].store_id) == has_id
