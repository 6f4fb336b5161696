"""Disks after a power loss, and disks that have no space for the master's data."""

from __future__ import annotations

import asyncio
import os
import subprocess
from contextlib import suppress

import pytest
import redis

from ddq.node.guard.change import promise_settings
from ddq.node.guard.first_sync import DiskWatch
from ddq.node.local.config import DEFAULTS, Directives
from ddq.node.local.repair import repair_log
from ddq.store.runtime.append_only import AllZerosError, trim_zeros
from ddq.store.runtime.binary import StoreStartError, wheel_server
from ddq.store.runtime.embedded import EmbeddedStore
from ddq.store.schema.keys import TERM, TOPICS, TOPICS_CONFIRMED
from tests.node.test_process import node_command
from tests.node.test_verify import master
from tests.topology.test_real_tls import free_port

MIB = 1024 * 1024
COMMAND = b"*3\r\n$3\r\nSET\r\n$4\r\nkept\r\n$2\r\n\0\0\r\n"


@pytest.mark.parametrize("contents", [b"", COMMAND, COMMAND + COMMAND[:9]])
@pytest.mark.parametrize("zeros_count", [0, 1, 200_000])
def test_only_the_zeros_at_the_end_of_the_last_file_are_removed(tmp_path, contents, zeros_count):
    files = {"base": b"REDIS\0\0", "a 9": COMMAND + b"\0", "a 10": contents}
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    os.truncate(tmp_path / "a 10", len(contents) + zeros_count)
    (tmp_path / "log.manifest").write_text(
        'file "a 9" seq 9 type i\nfile "a 10" seq 10 type i\nfile base seq 1 type b\n'
    )
    trim_zeros(tmp_path.parent, wheel_server(), tmp_path.name, "log")
    assert {name: (tmp_path / name).read_bytes() for name in files} == files


@pytest.fixture
def damaged(tmp_path):
    """Return a data folder, named after a free port, whose log ends in a torn command and zeros."""
    folder = tmp_path / str(free_port()) / "appendonlydir"
    folder.mkdir(parents=True)
    (folder / "appendonly.aof.manifest").write_text("file log seq 1 type i\n")
    (folder / "log").write_bytes(COMMAND + COMMAND[:9] + bytes(600))
    return folder.parent


@pytest.mark.slow
async def test_a_data_node_starts_after_a_power_loss(damaged) -> None:
    async with master(damaged.parent, int(damaged.name), "") as log:
        assert "removed 600 zero bytes" in log
        with redis.Redis("127.0.0.1", int(damaged.name), password="secret") as client:
            assert client.get("kept") == b"\0\0"


async def test_the_embedded_store_starts_after_a_power_loss(damaged) -> None:
    store = EmbeddedStore(damaged)
    await store.start()
    try:
        with redis.Redis(unix_socket_path=str(store.socket_path)) as client:
            assert client.get("kept") == b"\0\0"
    finally:
        await store.stop()


@pytest.mark.parametrize("key", [TERM, TOPICS_CONFIRMED, TOPICS])
async def test_a_file_of_zeros_starts_no_empty_store_unasked(tmp_path, key) -> None:
    store, folder = EmbeddedStore(tmp_path), tmp_path / "appendonlydir"
    await store.start()
    try:
        with redis.Redis(unix_socket_path=str(store.socket_path)) as client:
            client.hset(key, "#", 1)
            client.save()
        await store.stop()
        (tmp_path / "dump.rdb").replace(*folder.glob("*.base.rdb"))
        (log,) = folder.glob("*.incr.aof")
        log.write_bytes(bytes(600))
        if key != TOPICS:
            with pytest.raises(StoreStartError, match=f"only zeros.*move {folder} away"):
                await store.start()
            assert log.read_bytes() == bytes(600)
            folder.rename(tmp_path / "damaged")
        await store.start()
    finally:
        await store.stop()


@pytest.mark.slow
@pytest.mark.parametrize("promise", [None, 3], ids=["without terms", "with terms"])
def test_a_data_node_does_not_start_from_a_file_of_zeros(damaged, promise) -> None:
    (damaged / "appendonlydir/log").write_bytes(bytes(600))
    if promise:
        (damaged / "node.conf").write_text(f"masteruser {promise_settings(3, None)['masteruser']}")
    command = node_command(damaged.parent, int(damaged.name), free_port(), "--force-master")
    ran = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert ran.returncode
    assert "only zeros" in ran.stderr


@pytest.mark.slow
async def test_only_a_running_master_with_topics_replaces_a_file_of_zeros(damaged) -> None:
    log, port = damaged / "appendonlydir/log", free_port()
    log.write_bytes(bytes(600))

    async def is_repaired():
        directives = Directives(DEFAULTS, "secret")
        others = [f"127.0.0.1:{each}" for each in (free_port(), port)]
        with suppress(AllZerosError):
            await asyncio.to_thread(repair_log, directives, None, damaged, others, wheel_server())
        return not log.read_bytes()

    assert not await is_repaired()
    async with master(damaged.parent, port, "min-replicas-to-write 0"):
        assert not await is_repaired()
        with redis.Redis("127.0.0.1", port, db=2, password="secret") as client:
            client.hset(TOPICS, "#", 1)
            client.replicaof("127.0.0.1", 0)  # as a node that waits for a term
            assert not await is_repaired()
            client.replicaof("NO", "ONE")
        assert await is_repaired()


@pytest.mark.parametrize(
    ("samples", "is_full"),
    [
        pytest.param([(0, 900), (880, 20), (950, 850)], True, id="the download starts again"),
        pytest.param([(0, 900), (880, 20)], False, id="the download just fits"),
        pytest.param([(0, 900), (5_000, 800)], False, id="the network breaks each download"),
        pytest.param([(70, 9), (75, 4)], False, id="an earlier master sent data too"),
        pytest.param([(0, 9), (30, 9), (31, 500)], False, id="the disk was enlarged"),
    ],
)
def test_a_failed_download_is_blamed_only_on_a_full_disk(samples, is_full) -> None:
    watch = DiskWatch()
    for received_mib, free_mib in samples:
        watch.sample({"total_net_repl_input_bytes": received_mib * MIB}, free_mib * MIB)
    assert ("Enlarge the disk" in str(watch.problem)) == is_full


@pytest.mark.parametrize(("free_mib", "words"), [(3, "Enlarge the disk"), (900, "server's log")])
def test_a_failed_rewrite_after_the_download_is_reported(free_mib, words) -> None:
    watch = DiskWatch()
    watch.sample({"master_link_status": "up", "aof_last_bgrewrite_status": "err"}, free_mib * MIB)
    assert words in watch.problem
    watch.sample({"master_link_status": "up", "aof_last_bgrewrite_status": "ok"}, free_mib * MIB)
    assert watch.problem is None
