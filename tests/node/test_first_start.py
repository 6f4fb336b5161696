"""First starts of real data nodes, from folders that bare servers or ddq 0.10 wrote."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import sys
from pathlib import Path

import pytest

from chaos.clusters import Role
from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from chaos.systems.ddq.previous_release import released
from ddq.node.peers import Gates
from ddq.node.position import State
from ddq.store.schema.keys import ShardId

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

CONTROL = ShardId("orders", 0).key("control")
PATIENCE_S = 90
FORCED = "import sys, ddq.cli; sys.argv.append('--force-master'); sys.exit(ddq.cli.main())"
CRASH = """
import os, signal
from ddq.cli import main
from ddq.node import gate

def crash(*_):
    os.kill(os.getppid(), signal.SIGKILL)
    os._exit(1)

gate.{} = crash
main()
"""


class Store(SentinelCluster):
    """Three bare servers, unless the options say otherwise."""

    def __init__(self, folder: Path, **options) -> None:
        usual = {"failover_timeout_ms": 2_000, "down_after_ms": 60_000}
        super().__init__(folder=folder, sentinel_periods_ms=FAST_PERIODS_MS, **usual | options)

    async def __aenter__(self):
        try:
            await self.start()
        except BaseException:
            await self.stop()
            raise
        return self

    async def __aexit__(self, *_) -> None:
        await self.stop()
        assert not any("Traceback" in self.log(node).read_text() for node in self.data)

    async def write(self, node, sequence: int, key: str = CONTROL) -> None:
        await self.command(node, "HSET", key, "sequence", str(sequence), "mark_ms", str(sequence))

    async def stop_unevenly(self) -> None:
        """Stop all data nodes. The last one has 1 call, and the others have 51."""
        master, current, stale = self.data
        await self.write(master, 1)
        await self.wait_until_in_sync(PATIENCE_S)
        await self.terminate(stale)
        await self.write(master, 51)
        await self.until(lambda: self.in_sync(master, [current]), PATIENCE_S, "not in sync")
        await self.stop_nodes()

    async def stop_nodes(self) -> None:
        for node in reversed(self.data):
            if self.alive(node):
                await self.terminate(node)

    async def start_nodes(self, *nodes) -> None:
        """Start these data nodes, or else all, with today's `ddq node`."""
        self.uses_node, self.has_terms, self.program = True, True, ()
        await self.set_down_after(1_000)
        for node in nodes or self.data:
            await self.restart(node)

    async def until_loaded(self) -> None:
        async def have_loaded() -> bool:
            started = (node.address for node in self.data if self.alive(node))
            replies = await asyncio.gather(*map(Gates(None).query, started))
            return all(report not in (State.UNREACHABLE, State.LOADING) for report, _ in replies)

        await self.until(have_loaded, PATIENCE_S, "a data node does not report its data")

    async def ddq(self, *words: str) -> tuple[int | None, str]:
        await self.until_loaded()
        process = await asyncio.create_subprocess_exec(
            *(self.program or [Path(sys.executable).parent / "ddq"]),
            *words,
            env=os.environ | {"DDQ_NODE_SENTINELS": ",".join(s.address for s in self.sentinels)},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        said, _ = await process.communicate()
        return process.returncode, said.decode()

    async def assert_nothing_is_lost(self) -> None:
        await self.wait_until_in_sync(PATIENCE_S)
        for node in self.data:
            assert await self.command(node, "HGET", CONTROL, "sequence") == "51"


class OldStore(Store):
    """Three nodes of ddq 0.10."""

    def __init__(self, folder: Path, *, terms: bool) -> None:
        folder.mkdir(exist_ok=True)
        super().__init__(folder, bootstrap=True, program=released(), terms=terms)

    def _environment(self, node):
        return super()._environment(node) | {"DDQ_NODE_TERMS": str(self.has_terms)}


@pytest.fixture
async def stopped(tmp_path: Path):
    async with Store(tmp_path) as store:
        await store.stop_unevenly()
        yield store


async def test_the_slow_replica_is_waited_for_when_the_master_lost_its_tail(stopped) -> None:
    master, current, stale = stopped.data
    await stopped.truncate_log(master, 5)
    await stopped.start_nodes(master, stale)
    for node in (master, stale):
        await stopped.until_it_says(node, f"may be on {current.address}.", PATIENCE_S)
        assert await stopped.role(node) is Role.UNREACHABLE
    await stopped.start_nodes(current)
    await stopped.assert_nothing_is_lost()


async def test_the_advice_starts_a_store_whose_master_is_missing(stopped) -> None:
    master, current, stale = stopped.data
    await stopped.start_nodes(current, stale)
    _, said = await stopped.ddq("cold-start", "status")
    assert f"`ddq cold-start elect {current.address}`" in said
    assert [line.split()[2] for line in said.splitlines() if " waiting " in line] == ["51", "1"]
    status, said = await stopped.ddq("cold-start", "elect", stale.address, "--yes")
    assert (status, f"{current.address} has newer data" in said) == (4, True)
    assert (await stopped.ddq("cold-start", "elect", current.address, "--yes"))[0] == 0

    async def has_majority() -> bool:
        return await stopped.in_sync(current, [stale]) or await stopped.in_sync(stale, [current])

    await stopped.until(has_majority, PATIENCE_S, "the two nodes form no term")
    await stopped.start_nodes(master)
    await stopped.assert_nothing_is_lost()


async def test_diverged_folders_wait_for_the_operator(stopped) -> None:
    master, _, stale = stopped.data
    await stopped.launch(stale)
    await stopped.until(lambda: stopped.answers(stale), PATIENCE_S, "the server is down")
    await stopped.command(stale, "REPLICAOF", "NO", "ONE")
    await stopped.command(stale, "CONFIG", "SET", "min-replicas-to-write", "0")
    await stopped.write(stale, 999, ShardId("other", 0).key("control"))
    await stopped.command(stale, "CONFIG", "REWRITE")
    await stopped.terminate(stale)
    await stopped.start_nodes()
    await stopped.until_it_says(master, "data has diverged", PATIENCE_S)
    assert "`ddq cold-start elect IP:PORT`" in (await stopped.ddq("cold-start", "status"))[1]
    assert {await stopped.role(node) for node in stopped.data} == {Role.UNREACHABLE}
    assert (await stopped.ddq("cold-start", "elect", master.address, "--yes"))[0] == 0
    await stopped.assert_nothing_is_lost()


@pytest.mark.parametrize(
    "step", ["Joining.stamp_first", "Joining.prepare", "HiddenServer.open", "keep"]
)
async def test_a_crash_during_the_first_start_loses_nothing(stopped, step) -> None:
    master, winner, stale = stopped.data
    await stopped.truncate_log(master, 5)
    await stopped.start_nodes(master, stale)
    stopped.program = [sys.executable, "-c", CRASH.format(step)]
    await stopped.restart(winner)
    await stopped.child(winner).wait()
    for node in (master, stale):
        await stopped.kill(node)
    await stopped.start_nodes(master, stale)
    await stopped.until_loaded()
    assert {await stopped.role(node) for node in (master, stale)} == {Role.UNREACHABLE}
    await stopped.start_nodes(winner)
    await stopped.assert_nothing_is_lost()


async def test_a_disk_that_missed_the_comparison_keeps_its_data(stopped) -> None:
    master, late, stale = stopped.data
    await stopped.truncate_log(master, 5)
    await stopped.copy_disk(late)
    await stopped.empty_disk(late)
    await stopped.start_nodes()
    await stopped.wait_until_in_sync(PATIENCE_S)
    await stopped.terminate(late)
    await stopped.put_disk_back(late)
    await stopped.start_nodes(late)
    await stopped.until_it_says(late, "this node keeps its data", PATIENCE_S)
    assert "move the folders with terms aside" in (await stopped.ddq("cold-start", "status"))[1]

    await stopped.stop_nodes()
    for node in (master, stale):
        await stopped.empty_disk(node)
    await stopped.start_nodes()
    await stopped.until_loaded()
    # The node that the Sentinels name needs no operator.
    if await stopped.master() != late:
        await stopped.until_it_says(late, f"`ddq cold-start elect {late.address}`", PATIENCE_S)
        assert (await stopped.ddq("cold-start", "elect", late.address, "--yes"))[0] == 0
    await stopped.assert_nothing_is_lost()


async def test_one_folder_with_only_a_snapshot_starts_the_store(tmp_path: Path) -> None:
    async with Store(tmp_path, options={"*": {"appendonly": "no"}}) as store:
        master, *others = store.data
        await store.write(master, 51)
        await store.command(master, "SAVE")
        await store.stop_nodes()
        for node in others:
            await store.empty_disk(node)
        for _ in range(2):
            await store.start_nodes()
            await store.assert_nothing_is_lost()
            await store.stop_nodes()


async def test_force_master_needs_no_other_node_but_the_sentinels_consent(stopped) -> None:
    master, current, stale = stopped.data
    await stopped.start_nodes(stale)
    stopped.program = [sys.executable, "-c", FORCED]
    await stopped.restart(current)
    assert await stopped.child(current).wait() == 4
    await stopped.restart(master)
    await stopped.until(lambda: stopped.in_sync(master, [stale]), PATIENCE_S, "there is no term")
    await stopped.start_nodes(current)
    await stopped.assert_nothing_is_lost()


async def test_a_node_leaves_a_running_store_without_terms_alone(tmp_path: Path) -> None:
    async with OldStore(tmp_path, terms=False) as store:
        master, old, new = store.data

        async def upgrade(node) -> None:
            await store.terminate(node)
            store.program = ()
            await store.restart(node)

        await upgrade(new)
        await store.until_it_says(new, f"runs without terms on {master.address}", PATIENCE_S)
        assert await store.role(new) is Role.UNREACHABLE
        assert "`ddq terms enable`" in (await store.ddq("cold-start", "status"))[1]
        await store.write(master, 50)
        await store.until(lambda: store.in_sync(master, [old]), PATIENCE_S, "not in sync")

        await store.terminate(new)
        store.program = released()
        await store.restart(new)
        await store.wait_until_in_sync(PATIENCE_S)
        assert await store.command(new, "HGETALL", "ddq:term") == []

        await upgrade(new)
        await store.write(master, 51)
        await upgrade(old)
        # A node of each version waits for the other, so no store without terms starts again.
        await store.terminate(master)
        store.program = released()
        await store.restart(master)
        await store.until_it_says(new, f"{master.address} runs ddq 0.10", PATIENCE_S)
        await store.until_it_says(master, f"may be on {old.address}", PATIENCE_S)
        await store.terminate(master)
        await store.start_nodes(master)
        await store.assert_nothing_is_lost()


async def test_a_store_with_disabled_terms_gets_them_back_and_can_return(tmp_path: Path) -> None:
    async with OldStore(tmp_path, terms=True) as store:
        status, said = await store.ddq("terms", "disable")
        assert status == 0, said
        store.has_terms = False
        await store.stop_unevenly()
        await store.start_nodes()
        await store.assert_nothing_is_lost()
        assert await store.command(store.data[0], "HGET", "ddq:term", "enabled") == "1"
        await store.stop_nodes()
        store.program = released()
        for node in store.data:
            await store.restart(node)
        await store.assert_nothing_is_lost()


async def test_a_foreign_disk_with_terms_replaces_no_folder(stopped, tmp_path: Path) -> None:
    master, _, stale = stopped.data
    (tmp_path / "other").mkdir()
    async with Store(tmp_path / "other", bootstrap=True, terms=True) as other:
        await other.write(other.data[0], 999)
    folder = stopped.config(stale).parent
    shutil.rmtree(folder)
    shutil.copytree(other.config(other.data[0]).parent, folder)
    await stopped.start_nodes()
    await stopped.until_it_says(master, f"because {stale.address} has terms", PATIENCE_S)
    await stopped.stop_nodes()
    shutil.rmtree(folder)
    folder.mkdir()
    await stopped.start_nodes()
    await stopped.assert_nothing_is_lost()


async def test_an_acl_file_needs_no_change_and_stays_in_use(tmp_path: Path) -> None:
    acl = tmp_path / "users.acl"
    user = "user default on nopass ~* &* +@all\nuser copier on >secret +psync +replconf +ping"
    acl.write_text(f"{user}\n")
    settings = {"aclfile": str(acl), "masteruser": "copier", "masterauth": "secret"}
    async with Store(tmp_path, options={"*": settings}) as store:
        await store.stop_unevenly()
        await store.start_nodes()
        await store.assert_nothing_is_lost()
        assert acl.read_text() == f"{user}\n"

        replica = store.data[-1]
        await store.command(replica, "ACL", "SETUSER", "saved")
        await store.command(replica, "ACL", "SAVE")
        assert {"copier", "saved"} <= {*re.findall(r"^user (\S+)", acl.read_text(), re.MULTILINE)}
        acl.write_text(f"{user}\nuser loaded off\n")
        await store.command(replica, "ACL", "LOAD")
        assert await store.command(replica, "ACL", "USERS") == ["copier", "default", "loaded"]
