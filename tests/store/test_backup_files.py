"""A backup goes to files and pipes, and never replaces a better one."""
# ruff: noqa: F811 - the fixtures are imported

import asyncio
import errno
import json
import os
import signal
import subprocess
import tracemalloc
from pathlib import Path

import pytest
import typer

from ddq.cli import main
from ddq.cli.common.interrupt import interruptible
from ddq.errors import InvalidArgument
from ddq.ops.backup import files
from ddq.ops.backup.archive import open_backup
from ddq.ops.backup.save import save
from ddq.store.schema.keys import TOPICS, TOPICS_CONFIRMED, ShardId
from tests.cli.conftest import PROGRAM
from tests.store.test_restore import (  # noqa: F401 - fixtures
    contents,
    ddq,
    file,
    flush,
    full,
    save_without,
    tasks,
)
from tests.support.queue import Queue, error_of


@pytest.fixture
def shell(store_server, tmp_path):
    def run(line):
        function = 'p=("$@"); ddq() { "${p[@]}" store "$@" --store "$URL"; }; set -o pipefail; '
        return subprocess.run(
            ["bash", "-c", function + line, "-", *PROGRAM],
            cwd=tmp_path,
            env=os.environ | {"URL": store_server.url},
            capture_output=True,
            text=True,
            check=False,
        )

    return run


async def lose_a_write(queue):
    control = queue.server.sync.dump(queue.key("control"))
    await queue.reschedule("later", 1_000)
    queue.server.sync.restore(queue.key("control"), 0, control, replace=True)
    assert (await error_of(queue.add("a"))).reason == "ROLLBACK_DETECTED"


async def lose_the_registry(queue):
    queue.server.sync.hset(TOPICS_CONFIRMED, "lost", 1)


def lose(*keys):
    async def remove(queue):
        queue.server.sync.delete(*keys)

    return remove


SHARD = ShardId("jobs", 0)


@pytest.mark.parametrize(
    "damage",
    [lose_a_write, lose_the_registry, lose(*SHARD.keys)]
    + [lose(SHARD.key(root)) for root in ("control", "payloads")],
)
async def test_a_suspect_backup_gets_only_a_new_name(full, ddq, file, damage):
    await damage(full)
    file.write_text("good")
    ran = await ddq("backup", "--overwrite")
    assert (ran.status, "new file name" in ran.said) == (4, True)
    assert [each.read_text() for each in file.parent.iterdir()] == ["good"]
    file.unlink()
    ran = await ddq("backup")
    assert (ran.status, "keep your earlier backups" in ran.said) == (0, True)


@pytest.mark.parametrize("loss", ["writes", "everything", "a topic"])
async def test_a_store_that_is_behind_the_file_does_not_replace_it(full, ddq, file, loss):
    client = full.server.sync
    earlier = {key: client.dump(key) for key in client.keys("*")}
    if loss == "writes":
        await full.add("newer")
    elif loss == "a topic":
        await Queue(full.controlled_store, "other").create()
    await ddq("backup")
    good = file.read_bytes()
    client.flushdb()
    if loss == "everything":
        # The same store, name and ordinal, and another uid.
        earlier = {key: earlier[key.encode()] for key in (TOPICS, TOPICS_CONFIRMED)}
    for key, dump in earlier.items():
        client.restore(key, 0, dump)
    if loss == "everything":
        record = client.hget(TOPICS, "jobs")
        client.hset(TOPICS, "jobs", record[:8] + bytes(8) + record[16:])
        client.hset(SHARD.key("control"), "uid", record[:8] + bytes(8))

    ran = await ddq("backup", "--overwrite")
    name = "other" if loss == "a topic" else "jobs"
    assert (ran.status, f"later state of topic {name!r}" in ran.said) == (4, True)
    assert file.read_bytes() == good
    file.rename(file.with_suffix(".kept"))
    assert (await ddq("backup", "--overwrite")).status == 0


async def test_deleted_and_recreated_topics_are_no_sign_of_a_loss(full, ddq):
    other = Queue(full.controlled_store, "other")
    await other.create()
    await ddq("backup")
    for queue in (full, other):
        while not (await queue.delete_topic()).done:
            pass
    await full.create()
    assert (await ddq("backup", "--overwrite")).status == 0


async def test_a_master_that_rejects_writes_is_copied_by_its_folder(full, ddq):
    full.server.sync.config_set("min-replicas-to-write", 1)
    try:
        ran = await ddq("backup")
    finally:
        full.server.sync.config_set("min-replicas-to-write", 0)
    assert (ran.status, "copy the master's whole data folder" in ran.said) == (5, True)


async def test_a_backup_replaces_a_file_again_once_the_loss_is_accepted(full, ddq):
    await ddq("backup")
    await lose_a_write(full)
    arguments = ["store", "accept-rollback", "--yes", "--store", full.server.url]
    assert await asyncio.to_thread(main, arguments) == 0
    assert (await ddq("backup", "--overwrite")).status == 0


@pytest.mark.parametrize("suspect", [False, True])
async def test_a_fifo_carries_a_backup_both_ways(full, ddq, file, suspect):
    before = tasks(full.server)
    if suspect:
        await lose_the_registry(full)
    os.mkfifo(file)
    ran, content = await asyncio.gather(ddq("backup"), asyncio.to_thread(file.read_bytes))
    assert ran.status == (4 if suspect else 0)
    flush(full)
    ran, _ = await asyncio.gather(ddq("restore"), asyncio.to_thread(file.write_bytes, content[:-9]))
    assert (ran.status, "truncated" in ran.said, contents(full.server)) == (2, True, {})
    await asyncio.gather(ddq("restore"), asyncio.to_thread(file.write_bytes, content))
    assert tasks(full.server) == before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("save", "restore"),
    [
        ("ddq backup - | gzip >saved && [ ! -e - ]", "gunzip <saved | ddq restore -"),
        ("ddq backup /dev/stdout >>saved", "ddq restore - <saved"),
        ("ddq backup ./-", "ddq restore <(cat ./-)"),
    ],
)
async def test_the_standard_streams_carry_a_backup(full, shell, save, restore):
    before = tasks(full.server)
    assert shell(save).returncode == 0
    flush(full)
    assert shell(restore).returncode == 0
    assert tasks(full.server) == before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ddq backup - 2>&1 | cat", "remove `2>&1`"),
        ("ddq backup - >&-", "closed"),
        ("ddq backup - --json", "share stdout"),
        ("yes | ddq restore -", "not a backup"),
    ],
)
async def test_an_unusable_stream_is_rejected(full, shell, line, message):
    ran = shell(line)
    assert (ran.returncode, message in ran.stdout + ran.stderr) == (2, True)


@pytest.mark.slow
async def test_a_signal_stops_a_backup_to_a_stalled_pipe(queue):
    await queue.add("large", os.urandom(500_000))
    command = [*PROGRAM, "store", "backup", "-", "--store", queue.server.url]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:  # noqa: ASYNC220
        assert process.stdout.read(2) == b"PK"
        process.terminate()
        assert process.wait(30) == 128 + signal.SIGTERM


async def save_until_a_signal(queue, path, progress):
    work = save(queue.store, [await queue.topic()], path, progress, overwrite=True)
    with pytest.raises(typer.Exit):
        await asyncio.create_task(interruptible(work))


def terminate(*_):
    signal.raise_signal(signal.SIGTERM)


async def test_a_stopped_backup_writes_no_directory_to_a_pipe(full, file):
    """The pipe's reader may be slow, paused or gone."""
    os.mkfifo(file)
    with os.fdopen(os.open(file, os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        await save_until_a_signal(full, file, terminate)
        content = pipe.read()
    assert (content.startswith(b"PK\x03\x04"), b"PK\x01\x02" in content) == (True, False)


async def test_a_signal_during_the_sync_keeps_the_earlier_file(full, ddq, file, monkeypatch):
    await ddq("backup")
    earlier = file.read_bytes()
    monkeypatch.setattr(os, "fsync", terminate)
    await save_until_a_signal(full, file, lambda *_: None)
    assert (file.read_bytes(), list(file.parent.glob("*.partial"))) == (earlier, [])


def test_a_terminal_is_rejected(monkeypatch):
    ends = os.openpty()
    with pytest.raises(InvalidArgument, match="terminal"):
        files.open_input(Path(os.ttyname(ends[1])))
    for end in ends:
        os.close(end)
    monkeypatch.setattr(os, "isatty", lambda _: True)
    with (
        pytest.raises(InvalidArgument, match="terminal"),
        files.output(files.STDOUT, overwrite=True),
    ):
        pass


@pytest.mark.parametrize("has_unnamed_files", [True, False])
async def test_a_full_disk_keeps_the_file_behind_a_symlink(
    full, ddq, file, monkeypatch, has_unnamed_files
):
    def no_space(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    if not has_unnamed_files:
        monkeypatch.setattr(files, "_open_unnamed", lambda _: None)
    (real := file.with_name("real")).write_text("good")
    file.symlink_to(real)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", no_space)
        assert f"cannot write {file}: No space" in (await ddq("backup", "--overwrite")).said
    assert [each.read_text() for each in file.parent.iterdir()] == ["good", "good"]
    assert (await ddq("backup", "--overwrite")).status == 0
    assert (file.is_symlink(), real.read_bytes()[:2]) == (True, b"PK")


@pytest.mark.skipif(not hasattr(os, "O_TMPFILE"), reason="only Linux has unnamed files")
def test_a_killed_backup_would_leave_no_file(file):
    with files.new_file(file, overwrite=False):
        assert not [*file.parent.iterdir()]
    assert [*file.parent.iterdir()] == [file]


@pytest.mark.parametrize("target", ["/dev/null", ".", "backup"])
async def test_a_device_a_folder_and_a_symlink_loop_are_rejected(full, ddq, file, target):
    file.symlink_to(target)
    assert "not a regular file" in (await ddq("backup", "--overwrite")).said


@pytest.mark.parametrize("start", [b"", b"PK\x03\x04", b'{"topic": "jobs", "record": "a"}\n'])
def test_a_huge_wrong_file_is_rejected_without_being_read(file, start):
    file.write_bytes(start)
    os.truncate(file, 3 * 2**30)
    tracemalloc.start()
    try:
        with pytest.raises(InvalidArgument), open_backup(file):
            pass
        assert tracemalloc.get_traced_memory()[1] < 2**20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
async def test_a_json_backup_must_be_utf_8(full, ddq, file, encoding):
    before = tasks(full.server)
    save_without(full, file)
    text = file.read_text()
    file.write_text(text, encoding)
    flush(full)
    with pytest.raises(InvalidArgument, match="iconv -f UTF-16 -t UTF-8"), open_backup(file):
        pass
    file.write_text(text)
    assert (await ddq("restore")).status == 0
    assert tasks(full.server) == before


async def test_a_large_reformatted_json_backup_is_restored(full, ddq, file):
    for name in "abc":
        await full.add(name, os.urandom(500_000))
    before = tasks(full.server)
    save_without(full, file)
    full.server.sync.delete("ddq:heartbeat:{jobs}")
    reformatted = json.dumps(json.loads(file.read_text()), indent=2, sort_keys=True)
    file.write_text(reformatted, "utf-8-sig")
    flush(full)
    assert (await ddq("restore")).status == 0
    assert tasks(full.server) == before


async def test_a_full_store_is_saved(controlled_store, ddq):
    """Only Redis 7.0 rejects the transaction; `make test-store` runs this test on it."""
    queue = Queue(controlled_store)
    await queue.add("a")
    before = tasks(queue.server)
    queue.server.sync.config_set("maxmemory", 1)
    try:
        assert (await ddq("backup")).status == 0
    finally:
        queue.server.sync.config_set("maxmemory", 0)
    flush(queue)
    assert (await ddq("restore")).status == 0
    assert tasks(queue.server) == before
