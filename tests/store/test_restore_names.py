"""A restore can use another name, and `ddq store clear-restore` frees the name that it reserved."""
# ruff: noqa: F811 - the fixtures are imported

import asyncio
import json

import pytest

from ddq.cli import main
from ddq.errors import RevisionMismatch, StoreUnreachable, TopicNotFound
from ddq.ops.backup import abandoned
from ddq.ops.backup.staging import StagedShard
from ddq.store.registry.topics import TopicRegistry
from ddq.store.schema.keys import TOPICS
from ddq.task import TaskState
from tests.store.test_restore import (  # noqa: F401 - fixtures
    contents,
    ddq,
    file,
    full,
    permissions_of_a_server,
    tasks,
)
from tests.support.conservation import assert_all_conserved
from tests.support.queue import Queue, call
from tests.support.store import own_store

TEMPORARY = "ddq:restoring:0123456789abcdef:payloads:{killed:1}"


@pytest.fixture
def clear(store_server, capfd):
    async def run(*flags, url=store_server.url):
        """Return the cleared topics, or the error."""
        arguments = ["store", "clear-restore", "--json", "--store", url, *flags]
        status = await asyncio.to_thread(main, arguments)
        out, err = capfd.readouterr()
        return out + err if status else [each["topic"] for each in json.loads(out)]

    return run


async def interrupted(command, owner=TopicRegistry, step="activate"):
    def fail(*_, **__):
        raise StoreUnreachable("the link broke")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, step, fail)
        assert "the link broke" in str(await command)


async def test_a_topic_is_restored_beside_the_live_one(full, ddq):
    saved = tasks(full.server)
    await ddq("backup")
    await full.add("newer")
    live = tasks(full.server)
    assert "--as" in (await ddq("restore")).said
    assert "A-Z a-z" in (await ddq("restore", "--as", "jobs:1")).said
    assert (await ddq("restore", "--as", "copy")).status == 0
    copied = {key.replace("{jobs}", "{copy}"): value for key, value in saved.items()}
    assert tasks(full.server) == live | copied
    copy = Queue(full.controlled_store, "copy")
    await copy.ack(*await copy.retrieve())
    assert await full.state("ready") is TaskState.READY


async def test_an_abandoned_restore_holds_its_name_and_file_until_it_is_cleared(full, ddq, clear):
    await Queue(full.controlled_store, "other").create(shards=2)
    await ddq("backup")
    assert "choose one with --topic" in (await ddq("restore", "--as", "copy")).said
    await interrupted(ddq("restore", "--topic", "jobs", "--as", "copy"))
    assert "has not finished, so" in (await ddq("backup", "--overwrite")).said
    for find in (full.store.topics.require, full.store.topics.find_or_create):
        with pytest.raises(TopicNotFound, match="ddq store clear-restore"):
            await find("copy", call())
    second = ("restore", "--topic", "other", "--as", "copy")
    assert "ddq store clear-restore --topic copy" in (await ddq(*second)).said
    full.server.sync.hset(TEMPORARY, "a", "b")
    assert "--yes" in await clear()
    await interrupted(clear("--yes", "--topic", "copy"), step="forget")
    assert await clear("--yes", "--topic", "copy") == ["copy"]
    assert full.server.sync.keys("*{copy}") == [b"ddq:control:{copy}"]
    assert (await ddq(*second)).status == 0
    before = contents(full.server)
    assert await clear("--yes") == ["killed"]
    del before[TEMPORARY]
    assert contents(full.server) == before


@pytest.mark.slow
async def test_a_restore_that_is_cleared_while_it_runs_fails(full, ddq, monkeypatch):
    await ddq("backup")
    activate = TopicRegistry.activate

    async def cleared_first(*arguments, **options):
        monkeypatch.setattr(TopicRegistry, "activate", activate)
        command = ["store", "clear-restore", "--yes", "--store", full.server.url]
        assert await asyncio.to_thread(main, command) == 0
        await activate(*arguments, **options)

    monkeypatch.setattr(TopicRegistry, "activate", cleared_first)
    assert "deleted while it was restored" in (await ddq("restore", "--as", "copy")).said
    assert (await Queue(full.controlled_store, "copy").add("ready")).created
    assert_all_conserved(full.server.sync)


@pytest.mark.slow
async def test_a_restore_that_finishes_during_the_confirmation_is_kept(full, ddq):
    await ddq("backup")
    await interrupted(ddq("restore", "--as", "copy"))
    reserved = await full.store.topics.load("copy", call())
    assert (await ddq("restore", "--as", "copy")).status == 0
    before = contents(full.server)
    with pytest.raises(RevisionMismatch):
        await abandoned.clear(full.store, abandoned.Remains([reserved], {}))
    assert contents(full.server) == before


async def test_clearing_keeps_leftover_tasks_and_topics_that_are_being_deleted(full, ddq, clear):
    await ddq("backup")
    other = Queue(full.controlled_store, "other")
    await other.add("a")
    await full.store.topics.mark_deleting(await other.topic(), call())
    full.server.sync.hdel(TOPICS, "jobs")
    before = contents(full.server)
    await interrupted(ddq("restore", "--discard-leftover-tasks"), StagedShard, "installation")
    assert await clear("--yes") == ["jobs"]
    assert contents(full.server) == before


@pytest.mark.slow
async def test_the_permission_that_the_error_names_is_enough(clear):
    async with own_store() as server:
        server.sync.hset(TEMPORARY, "a", "b")
        server.read("ACL", "SETUSER", "admin", "on", "nopass", "~*", "+@all")
        server.read("AUTH", "admin", "any")
        server.read("ACL", "SETUSER", "default", *permissions_of_a_server())
        assert "add +scan" in await clear("--yes", url=server.url)
        server.read("ACL", "SETUSER", "default", "+scan")
        assert await clear("--yes", url=server.url) == ["killed"]


@pytest.mark.slow
async def test_a_restore_whose_name_was_cleared_and_taken_says_so(full, ddq, monkeypatch):
    await ddq("backup")
    reserve, loop = TopicRegistry.reserve, asyncio.get_running_loop()

    async def clear_and_enqueue():
        command = ["store", "clear-restore", "--yes", "--store", full.server.url]
        assert await asyncio.to_thread(main, command) == 0
        await Queue(full.controlled_store, "copy").add("live")

    async def stalled(*arguments, **options):
        record = await reserve(*arguments, **options)
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(clear_and_enqueue(), loop))
        return record

    monkeypatch.setattr(TopicRegistry, "reserve", stalled)
    assert "choose a free name with --as" in (await ddq("restore", "--as", "copy")).said
    monkeypatch.setattr(TopicRegistry, "reserve", reserve)
    assert (await ddq("restore", "--as", "free")).status == 0
    assert full.server.sync.hlen("ddq:payloads:{copy}") == 1
