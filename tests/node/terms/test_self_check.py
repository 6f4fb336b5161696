"""A guard reports the sicknesses of its own node that INFO does not show."""

import asyncio
import errno
import os
import threading

import pytest

from chaos.eventually import eventually
from ddq.node.guard import disk_probe
from ddq.node.guard.self_check import CopyWatch, SelfCheck
from ddq.node.guard.settings import stored_promise
from ddq.node.guard.state import read_state
from ddq.node.local.config import NAME
from ddq.store.sickness import REPORT_SETTING, Sickness
from tests.node.terms.bare import PATIENCE_S, PROGRAMS, servers

pytestmark = pytest.mark.slow


@pytest.fixture(params=PROGRAMS, ids=PROGRAMS.get)
async def start(request, monkeypatch):
    monkeypatch.setattr(disk_probe, "SLOW_S", PATIENCE_S)
    async with servers(request.param) as start_server:
        yield start_server


def checker(node, folder=None):
    """Return a function that checks the node once, and returns what all guards then see."""
    check = SelfCheck(lambda _: node.link(), node.address, folder or node.folder)

    async def step():
        await check.step()
        _, report = await node("CONFIG", "GET", REPORT_SETTING)
        return next((each for each in Sickness if each.report == report.decode()), None)

    return step


async def until(step, sickness):
    async def is_reported():
        return await step() is sickness

    await eventually(is_reported, PATIENCE_S, f"the report is not {sickness}", poll_s=0.05)


async def test_a_healthy_node_loses_a_stale_report_and_gains_no_file(start):
    node = await start(f"{REPORT_SETTING} {Sickness.FAILING_COPY.report}")
    before = {path: path.stat().st_ino for path in node.folder.iterdir()}
    step = checker(node)
    assert [await step() for _ in range(3)] == [None] * 3
    assert {path: path.stat().st_ino for path in node.folder.iterdir()} == before
    assert b"name=ddq-self-check" in await node("CLIENT", "LIST")


async def test_a_promise_is_stored_before_a_cured_node_counts_again(start, monkeypatch, caplog):
    def fail(_file):
        raise OSError(errno.ENOSPC, "No space left on device")

    node = await start(f"{REPORT_SETTING} own-name")
    step = checker(node)
    await node("CONFIG", "SET", "masteruser", "ddq-term-7")
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        assert [await step() for _ in range(3)] == [Sickness.NO_PROMISE] * 3
    state = await read_state(node.address, await node.link(), replication_user="default")
    assert state.sickness is Sickness.NO_PROMISE
    assert caplog.text.count("No space left on device") == 1
    assert stored_promise(node.folder) is None
    assert await step() is None
    assert stored_promise(node.folder) == 7
    assert b"own-name" in await node("CONFIG", "GET", REPORT_SETTING)


async def test_a_rewrite_that_fails_on_a_healthy_disk_is_reported(start):
    node = await start()
    moved = node.folder.rename(node.folder.with_name("moved"))
    step = checker(node, moved)
    await node("CONFIG", "SET", "masteruser", "ddq-term-7")
    assert [await step() for _ in range(3)] == [None, Sickness.NO_PROMISE, Sickness.NO_PROMISE]
    node.folder.symlink_to(moved)
    assert await step() is None
    (moved / NAME).unlink()
    assert [await step() for _ in range(2)] == [None] * 2
    assert stored_promise(moved) == 7


async def test_a_hung_disk_is_reported_and_holds_one_daemon_thread(start, monkeypatch):
    step, cured = checker(await start()), threading.Event()
    with monkeypatch.context() as patch:
        patch.setattr(disk_probe, "SLOW_S", 0.05)
        patch.setattr(os, "fsync", lambda _: cured.wait(PATIENCE_S))
        assert [await step() for _ in range(3)] == [Sickness.SLOW_DISK] * 3
        assert [each.daemon for each in threading.enumerate() if each.name == "ddq disk"] == [True]
    cured.set()
    await until(step, None)


async def test_failing_copies_are_reported_until_the_node_is_in_sync(start):
    master, node = await start(), await start()
    (node.folder / "dump.rdb").mkdir()
    step = checker(node)
    await node.follow(master)
    await until(step, Sickness.FAILING_COPY)
    await node("REPLICAOF", node.ip, 0)
    assert [await step() for _ in range(3)] == [Sickness.FAILING_COPY] * 3
    (node.folder / "dump.rdb").rmdir()
    await node.follow(master)
    await until(step, None)
    assert await node.info("master_link_status") == "up"


@pytest.mark.parametrize("load", ["disabled", "swapdb"])
async def test_one_long_copy_is_no_sickness(start, load):
    master = await start("rdb-key-save-delay 3000")
    node = await start(
        f"repl-diskless-load {load}",
        "key-load-delay 2000",
        "loading-process-events-interval-bytes 1024",
    )
    await master.send(*(("SET", key, os.urandom(8_000)) for key in range(150)))
    step = checker(node)
    await node.follow(master)
    async with asyncio.timeout(PATIENCE_S):
        while await node.info("master_link_status") != "up":
            assert await step() is None
            await asyncio.sleep(0.02)


def down(total, **fields):
    return {"total_net_repl_input_bytes": total, **fields}


UP = {"master_link_status": "up"}
HISTORIES = {
    "an unreachable master": (False, [UP, UP, down(900), down(900), down(900)]),
    "a master that fails": (False, [down(0), down(900, master_sync_read_bytes=850), down(2000)]),
    "new terms": (False, [down(n * 900, user=n // 2) for n in range(6)]),
    "rare reconnections": (False, [down(0), UP, UP, down(900), UP, UP, down(1800)]),
    "a promotion": (False, [down(0), down(900), down(1800), {"role": "master"}]),
    "timeouts": (True, [down(n * 900, master_sync_read_bytes=500) for n in (1, 2, 3)]),
    "a full output buffer": (True, [down(0), UP, down(900), UP, down(1800), UP]),
    "long loads": (True, [down(900, loading_start_time=1), down(900), down(1800)]),
    "loads from the socket": (True, [down(0, loading_start_time=n) for n in range(3)]),
}


@pytest.mark.parametrize(("is_failing", "samples"), HISTORIES.values(), ids=HISTORIES)
def test_only_repeated_failures_count(is_failing, samples):
    watch = CopyWatch()
    for fields in samples:
        info = {"role": "slave", "master_host": "a", "master_port": "1", "user": "", **fields}
        watch.sample({name: str(value) for name, value in info.items()}, str(info["user"]))
    assert watch.is_failing == is_failing
