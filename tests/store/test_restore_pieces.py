"""A shard is read at one moment, and written in pieces that add up to it."""
# ruff: noqa: F811 - the fixtures are imported

import os

import pytest

from ddq.ops.backup import entries, snapshot, transfer
from tests.store.test_restore import (  # noqa: F401 - fixtures
    contents,
    ddq,
    file,
    flush,
    full,
    tasks,
)


def state(queue):
    """Return the shard, with everything about its journal that a reader can notice."""
    client, key = queue.server.sync, queue.key("journal")
    groups = {
        group["name"]: (
            group["last-delivered-id"],
            [
                (each["message_id"], each["consumer"], each["times_delivered"])
                for each in client.xpending_range(key, group["name"], "-", "+", 1_000)
            ],
        )
        for group in client.xinfo_groups(key)
    }
    return tasks(queue.server), client.xinfo_stream(key)["last-generated-id"], groups


async def test_small_pieces_add_up_to_the_shard(full, ddq, monkeypatch):
    for number in range(150):
        await full.add(f"task-{number}", os.urandom(number * 10), delay_ms=number)
    client, key = full.server.sync, full.key("journal")
    client.xgroup_create(key, "audit", 0)
    client.xreadgroup("audit", "reader", {key: ">"}, count=9)
    client.xdel(key, client.xadd(key, {"last": "one"}))
    before = state(full)
    monkeypatch.setattr(entries, "PIECE_BYTES", 2_000)
    monkeypatch.setattr(entries, "PIECE_COUNT", 7)
    monkeypatch.setattr(snapshot, "JOURNAL_PAGE_COUNT", 4)
    monkeypatch.setattr(transfer, "BATCH_BYTES", 3_000)
    full.server.reset_stats()
    await ddq("backup")
    flush(full)
    assert (await ddq("restore")).status == 0
    assert {"dump", "restore"}.isdisjoint(full.server.commandstats())
    assert state(full) == before


@pytest.mark.parametrize("change", ["grows", "is trimmed", "is outrun", "loses one", "diverges"])
async def test_the_journal_is_saved_as_it_is_at_the_snapshot(full, ddq, monkeypatch, change):
    client, key = full.server.sync, full.key("journal")
    read_ahead, expected = snapshot.JournalReader.read_ahead, []

    async def racing(reader):
        await read_ahead(reader)
        ids = [entry_id for entry_id, _ in client.xrange(key)]
        for number in range(3):
            client.xadd(key, {"later": number})
        if change in {"is trimmed", "is outrun"}:
            client.xtrim(key, 5 if change == "is trimmed" else 2, approximate=False)
        elif change != "grows":
            client.xdel(key, ids[2 if change == "loses one" else -1])
        expected.append(state(full))

    monkeypatch.setattr(snapshot.JournalReader, "read_ahead", racing)
    full.server.reset_stats()
    await ddq("backup")
    # Only a journal that was changed in the middle is read again, and so blocks the store.
    attempts = 2 if change in {"loses one", "diverges"} else 1
    assert client.info("commandstats")["cmdstat_exec"]["calls"] == attempts
    flush(full)
    assert (await ddq("restore")).status == 0
    assert [state(full)] == expected


async def test_an_empty_journal_is_restored(full, ddq):
    full.server.sync.xtrim(full.key("journal"), 0, approximate=False)
    before = tasks(full.server)
    await ddq("backup")
    flush(full)
    assert (await ddq("restore")).status == 0
    assert tasks(full.server) == before


async def test_lost_pieces_are_noticed(full, ddq, monkeypatch):
    async def losing(self, shard, root, key, pieces):
        count = await write(self, shard, root, key, pieces)
        assert full.server.sync.ttl(key) > 0
        if root == "payloads":
            full.server.sync.hdel(key, "later")
        return count

    write = transfer.Transfer.write
    await ddq("backup")
    flush(full)
    with monkeypatch.context() as patch:
        patch.setattr(transfer.Transfer, "write", losing)
        assert "run this command again" in (await ddq("restore")).said
    assert contents(full.server) == {}
    assert (await ddq("restore")).status == 0
