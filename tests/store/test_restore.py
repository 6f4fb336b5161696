"""`ddq store restore` restores what `ddq store backup` saved, or changes nothing."""

import asyncio
import base64
import gzip
import json
import re
import zipfile
from types import SimpleNamespace

import pytest

from ddq.cli import main
from ddq.errors import StoreUnreachable
from ddq.ops.backup.archive import MANIFEST
from ddq.ops.backup.commands import PERMISSIONS
from ddq.ops.backup.entries import encode
from ddq.store.pipeline.runner import ScriptRunner
from ddq.store.schema.keys import KEY_TYPES, ROOTS, TOPICS, TOPICS_CONFIRMED, ShardId, shard_of
from ddq.store.schema.records import FORMAT
from ddq.store.schema.scripts import script_texts
from ddq.task import TaskState
from tests.store.test_key_limit import add_due, drain, slot_members
from tests.store.test_recorded_stores import WRITTEN, put_back
from tests.support.conservation import assert_all_conserved
from tests.support.queue import Queue, error_of
from tests.support.store import CLOCK_KEY, own_store
from tests.topology.test_permissions import documented
from tools.repo import ROOT

NOT_OF_A_SHARD = {TOPICS, TOPICS_CONFIRMED, CLOCK_KEY}
DEAD = "topic-jobs/0/dead"
READS = {
    "hash": ["HGETALL"],
    "zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    "stream": ["XRANGE", "-", "+"],
}


@pytest.fixture
def file(tmp_path):
    return tmp_path / "backup"


@pytest.fixture
def ddq(store_server, file, capfd):
    async def run(command, *flags, url=store_server.url):
        arguments = ["store", command, str(file), "--store", url, *flags]
        status = await asyncio.to_thread(main, arguments)
        return SimpleNamespace(status=status, said="".join(capfd.readouterr()))

    return run


@pytest.fixture
async def full(controlled_store):
    """A topic with a task in each state, and so with every key."""
    queue = Queue(controlled_store)
    await queue.create(journal=True)
    await queue.add_dead("dead")
    await queue.ack(await queue.add_leased("done"))
    await queue.add("leased")
    await queue.promote()
    await queue.retrieve(request_id="r")
    await queue.add("ready")
    await queue.promote()
    await queue.add("later", b"\x00\xff", delay_ms=60_000, expire_after_ms=10**9, key="k")
    return queue


def contents(server):
    """Return all keys of shards, found by asking the store and not from ddq's list."""
    found = {}
    for key in {key.decode() for key in server.sync.keys("*")} - NOT_OF_A_SHARD:
        name, *arguments = READS[server.sync.type(key).decode()]
        found[key] = server.read(name, key, *arguments)
        assert server.sync.ttl(key) == -1
    return found


def tasks(server):
    """Return the contents without the fields of control that a restore sets."""
    found = contents(server)
    for key in (key for key in found if key.startswith("ddq:control:")):
        for name in (b"uid", b"settings_revision", b"nonce", b"leader_until_ms"):
            found[key].pop(name, None)
    return found


def permissions_of_a_server():
    """Return the documented ACL rules in the form that Redis 7.0 accepts too."""
    return [rule for rule in documented()[0] if rule != "+waitaof"]


def flush(queue):
    queue.server.sync.flushdb()
    queue.clock.advance(0)


def rewrite(file, change, compression=zipfile.ZIP_STORED):
    with zipfile.ZipFile(file) as archive:
        members = {name: archive.read(name) for name in archive.namelist()}
    change(members)
    with zipfile.ZipFile(file, "w", compression) as archive:
        for name, content in members.items():
            archive.writestr(name, content)


def save_without(queue, file, *roots):
    """Write a JSON backup that lacks some keys, as if they had appeared after its SCAN."""
    client = queue.server.sync
    client.set("ddq:heartbeat:{jobs}", 1)
    keys = {key.decode() for key in client.keys("ddq:*:{jobs}")} - {*map(queue.key, roots)}
    dumps = {key: base64.b64encode(client.dump(key)).decode() for key in keys}
    record = base64.b64encode(client.hget(TOPICS, "jobs")).decode()
    file.write_text(json.dumps({"topic": "jobs", "record": record, "keys": dumps}))


def test_the_list_of_keys_has_the_types_that_the_scripts_check():
    (listed,) = re.findall(r"KEY_TYPES = \{(.*?)\}", script_texts()["prelude/changes"], re.DOTALL)
    assert re.findall(r"\w+", listed) == list(KEY_TYPES.values())


async def test_every_key_is_restored(full, ddq, file):
    before = tasks(full.server)
    assert before.keys() == {*ShardId("jobs", 0).keys}
    saved = await ddq("backup")
    assert "saved 1 of 1 shards" in saved.said
    assert file.stat().st_mode & 0o077 == 0
    flush(full)
    assert (await ddq("restore", "--check")).status == 0
    assert contents(full.server) == {}
    assert "Restored 1 topic with 4 tasks." in (await ddq("restore")).said
    assert tasks(full.server) == before
    assert (await ddq("restore")).status == 4


@pytest.mark.parametrize("lost", [None, "leases", "states"])
async def test_a_successor_is_restored_even_if_the_backup_lacks_a_key(
    controlled_store, ddq, file, lost
):
    queue = Queue(controlled_store)
    await queue.create(max_bytes=100)
    await queue.add_leased("a")
    await queue.follow("a", b"next", key="k", expire_after_ms=10**9)
    if lost:
        save_without(queue, file, lost, "by_key")
    else:
        await ddq("backup")
    await queue.delete_topic()
    assert (await ddq("restore")).status == 0
    assert_all_conserved(queue.server.sync)
    assert queue.server.sync.zrange(queue.key("by_key"), 0, -1) == [b"k\0a"]
    queue.clock.advance(10_000)
    await queue.reap()
    assert (await queue.lease("a")).task.payload == b"next"
    assert queue.server.sync.hget(queue.key("control"), "n:bytes") == b"4"


@pytest.mark.parametrize("lost", ["", "dead", "by_key", "ready", "by_key ready leases"])
async def test_slots_are_restored_even_if_the_backup_lacks_a_key(queue, ddq, file, lost):
    await add_due(queue, "abcde", limit=2)
    await add_due(queue, "f", limit=3)
    lease, before = await queue.lease("a"), slot_members(queue)
    if lost:
        save_without(queue, file, *lost.split())
    else:
        await ddq("backup")
    assert (await queue.delete_topic()).done
    assert (await ddq("restore")).status == 0
    assert slot_members(queue) == before
    await queue.ack(lease)
    assert await drain(queue) == [[*"bc"], [*"def"]]


async def test_the_slot_of_a_skipped_task_goes_to_the_next_task(queue, ddq):
    await add_due(queue, "abc")
    queue.server.sync.hdel(queue.key("payloads"), "a")
    await ddq("backup")
    assert (await queue.delete_topic()).done
    assert (await ddq("restore", "--skip-incomplete-tasks")).status == 0
    assert await drain(queue) == [["b"], ["c"]]


@pytest.mark.parametrize("version", WRITTEN)
async def test_format_1_is_restored_and_migrated_at_its_first_use(
    store_server, open_store_here, ddq, version
):
    put_back(store_server, version)
    queue, before = Queue(open_store_here()), tasks(store_server)
    assert (await ddq("backup")).status == 0
    flush(queue)
    assert (await ddq("restore")).status == 0
    assert tasks(store_server) == before
    queue.clock.set(WRITTEN[version]["now_ms"] + 10)
    assert (await queue.get("later")).payload == b"due in an hour"
    control = ShardId("jobs", shard_of("later", 2)).key("control")
    assert store_server.sync.hget(control, "format") == b"%d" % FORMAT


async def test_a_restore_gives_an_older_store_the_current_format(full, ddq):
    await ddq("backup")
    await full.delete_topic()
    full.server.sync.hset(TOPICS_CONFIRMED, "format", 1)
    assert (await ddq("restore")).status == 0
    assert full.server.sync.hget(TOPICS_CONFIRMED, "format") == b"%d" % FORMAT


async def test_an_existing_topic_is_kept_and_a_running_server_serves_the_restored_one(
    full, ddq, open_store_here
):
    await ddq("backup")
    newer = await full.add("newer")
    before = contents(full.server)
    rejected = await ddq("restore")
    assert (rejected.status, "ddq topics delete jobs" in rejected.said) == (4, True)
    assert contents(full.server) == before
    await Queue(open_store_here()).delete_topic()
    assert (await ddq("restore")).status == 0
    assert (await full.add("newer")).incarnation > newer.incarnation
    assert [lease.task.id for lease in await full.retrieve()] == ["ready"]
    assert_all_conserved(full.server.sync)


async def test_a_restore_comes_before_the_loss_is_accepted(full, ddq):
    await ddq("backup")
    flush(full)
    assert (await error_of(full.add("a"))).reason == "ROLLBACK_DETECTED"
    restored = await ddq("restore")
    assert (restored.status, "accept-rollback" in restored.said) == (0, True)
    arguments = ["store", "accept-rollback", "--yes", "--store", full.server.url]
    assert await asyncio.to_thread(main, arguments) == 0
    assert await full.state("ready") is TaskState.READY


async def test_tasks_that_the_registry_lost_are_replaced_only_on_request(full, ddq):
    await ddq("backup")
    await full.add("newer")
    full.server.sync.hdel(TOPICS, "jobs")
    before = contents(full.server)
    assert "--discard-leftover-tasks" in (await ddq("restore")).said
    assert contents(full.server) == before
    assert (await ddq("restore", "--discard-leftover-tasks")).status == 0


@pytest.mark.parametrize("then", ["resume", "delete"])
async def test_an_interrupted_restore_serves_no_partial_topic(
    controlled_store, open_store_here, ddq, monkeypatch, then
):
    first, queue = Queue(controlled_store, "first"), Queue(controlled_store)
    await first.add("a")
    await queue.create(shards=2)
    for name in "abcdef":
        await queue.add(name)
    await ddq("backup")
    flush(queue)
    run = ScriptRunner.route

    async def failing(runner, script, keys, *arguments, **options):
        if script.name == "restore" and keys[0].endswith("{jobs:1}"):
            raise StoreUnreachable("the link broke")
        return await run(runner, script, keys, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(ScriptRunner, "route", failing)
        assert "again to resume" in (await ddq("restore")).said
    assert not queue.server.sync.keys("ddq:restoring:*")
    first, queue = Queue(open_store_here(), "first"), Queue(open_store_here())
    await first.add("since")
    assert (await error_of(queue.add("g"))).reason == "TOPIC_NOT_FOUND"
    if then == "delete":
        assert (await queue.delete_topic()).done
    assert (await ddq("restore")).status == 0
    assert sorted(await queue.list_ids(TaskState.SCHEDULED)) == [*"abcdef"]
    assert await first.state("since") is TaskState.SCHEDULED
    assert_all_conserved(queue.server.sync)


def flip_a_bit(file):
    content = bytearray(file.read_bytes())
    content[content.index(b"topic-jobs/0/payloads") + 100] ^= 1
    file.write_bytes(content)


def change_manifest(old, new):
    return lambda file: rewrite(file, lambda m: m.update({MANIFEST: m[MANIFEST].replace(old, new)}))


def swap(root, other):
    at = "topic-jobs/0/"
    return lambda file: rewrite(file, lambda m: m.update({at + root: m[at + other]}))


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda file: file.unlink(), "cannot read"),
        (lambda file: file.write_bytes(b""), "not a backup"),
        (lambda file: file.write_bytes(b"REDIS0011"), "not a backup"),
        (lambda file: file.write_text('{"name": "x"}'), "not a backup"),
        (lambda file: file.write_text('{"topic": "jobs", "rec'), "truncated"),
        (lambda file: file.write_bytes(gzip.compress(file.read_bytes())), "gzip"),
        (lambda file: file.write_bytes(file.read_bytes()[:-30]), "truncated"),
        (flip_a_bit, "damaged"),
        (lambda file: rewrite(file, lambda m: m.pop(MANIFEST)), "not a backup"),
        (lambda file: rewrite(file, lambda m: m.pop("topic-jobs/0/ready")), "damaged"),
        (lambda file: rewrite(file, lambda m: m.update({DEAD: b"x"})), "damaged"),
        (change_manifest(b'"version":2', b'"version":3'), "newer ddq"),
        (change_manifest(b'"journal"', b'"unknown"'), "does not know"),
        (change_manifest(b'"ready":1', b'"ready":2'), "entry counts"),
        (swap("ready", "states"), "rejects an entry of its key ready"),
        (swap("journal", "states"), "not a stream"),
        (lambda file: rewrite(file, lambda m: m.update({DEAD: m[DEAD][:-1]})), "ends too early"),
        (lambda file: rewrite(file, lambda m: m.update({DEAD: encode([b"odd"])})), "not a zset"),
    ],
)
async def test_a_bad_file_changes_nothing(full, ddq, file, damage, message):
    await Queue(full.controlled_store, "first").add("a")
    await ddq("backup")
    flush(full)
    damage(file)
    ran = await ddq("restore")
    assert (ran.status, message in ran.said) == (2, True), ran.said
    assert contents(full.server) == {}
    assert full.server.sync.hkeys(TOPICS) in ([], [b"#"])


async def test_an_existing_file_is_replaced_only_on_request_by_a_complete_backup(full, ddq, file):
    file.write_text("older")
    assert "--overwrite" in (await ddq("backup")).said
    assert (await ddq("backup", "--overwrite", "--topic", "typo")).status == 3
    full.server.sync.rename(full.key("control"), "aside")
    full.server.sync.set(full.key("control"), "another type")
    assert (await ddq("backup", "--overwrite")).status == 1
    assert [each.read_text() for each in file.parent.iterdir()] == ["older"]
    full.server.sync.rename("aside", full.key("control"))
    assert (await ddq("backup", "--overwrite")).status == 0
    flush(full)
    assert (await ddq("backup", "--overwrite")).status == 3
    assert (await ddq("restore", "--topic", "typo")).status == 3
    assert (await ddq("restore", "--topic", "jobs")).status == 0


@pytest.mark.parametrize("root", [each for each in ROOTS if each not in {"control", "payloads"}])
async def test_an_old_file_that_lacks_a_key_strands_no_task(full, ddq, file, open_store_here, root):
    save_without(full, file, root)
    flush(full)
    assert (await ddq("restore")).status == 0
    assert_all_conserved(full.server.sync)
    queue = Queue(open_store_here())
    await queue.promote()
    assert await queue.state("later") is TaskState.SCHEDULED
    for _ in range(2):
        queue.clock.advance(600_000)
        await queue.reap()
        await queue.promote()
    assert {lease.task.id for lease in await queue.retrieve()} >= {"leased", "ready", "later"}


@pytest.mark.parametrize("roots", [("deadlines",), ("by_key",), ("deadlines", "by_key")])
async def test_the_indexes_of_options_are_rebuilt(full, ddq, file, roots):
    await full.add("moved", expire_after_ms=5_000, key="ключ")
    await full.reschedule("moved", 1_000)
    before = tasks(full.server)
    if len(roots) == 1:
        save_without(full, file, *roots)
    else:
        # As a writer that knows only format 2 saves the shard.
        full.server.sync.delete(*map(full.key, roots))
        await ddq("backup")
    flush(full)
    assert "rebuilt" in (await ddq("restore")).said
    after = tasks(full.server)
    assert [after[full.key(root)] for root in roots] == [before[full.key(root)] for root in roots]


async def test_an_old_file_that_lacks_payloads_is_restored_only_on_request(full, ddq, file):
    save_without(full, file, "payloads")
    file.write_text(file.read_text() + "\r\n", encoding="utf-8-sig")
    flush(full)
    assert re.search(r"payloads of 4 tasks.*--skip-incomplete-tasks", (await ddq("restore")).said)
    assert contents(full.server) == {}
    assert (await ddq("restore", "--skip-incomplete-tasks")).status == 0
    assert_all_conserved(full.server.sync)


async def test_an_old_file_without_control_or_with_a_foreign_key_is_rejected(full, ddq, file):
    save_without(full, file, "control")
    flush(full)
    assert "control key is missing" in (await ddq("restore")).said
    file.write_text(file.read_text().replace("ddq:ready:{jobs}", "cache:1"))
    assert "cache:1 is not a key of topic" in (await ddq("restore")).said
    assert contents(full.server) == {}


async def test_the_permissions_that_the_error_names_are_enough(ddq):
    (listed,) = re.findall(r"`(\+multi [^`]*)`", (ROOT / "docs/OPERATIONS.md").read_text())
    assert {*PERMISSIONS.split()} <= {*listed.split()}
    async with own_store() as server:
        put_back(server, "0.2.0")
        server.read("ACL", "SETUSER", "admin", "on", "nopass", "~*", "+@all")
        server.read("AUTH", "admin", "any")
        server.read("ACL", "SETUSER", "default", *permissions_of_a_server())
        assert PERMISSIONS in (await ddq("backup", url=server.url)).said
        server.read("ACL", "SETUSER", "default", *PERMISSIONS.split())
        assert (await ddq("backup", url=server.url)).status == 0
        server.sync.flushdb()
        assert (await ddq("restore", url=server.url)).status == 0
