"""A large shard is saved and restored without blocking a master or dropping a replica."""
# ruff: noqa: F811 - the fixture is imported

import asyncio
import os
import signal
import subprocess
from types import SimpleNamespace

import pytest

from chaos.clusters.process import SentinelCluster
from ddq.cli import main
from ddq.config import Settings
from ddq.ops.backup import offload
from ddq.ops.backup.commands import PERMISSIONS
from ddq.store.runtime.open import open_store
from ddq.store.topology import open_topology, parse_store_url
from ddq.task import Durability, TopicSettings
from tests.cli.conftest import PROGRAM
from tests.store.test_restore import permissions_of_a_server
from tests.support.queue import call, new_task
from tests.topology.test_managed import start, until  # noqa: F401 - a fixture

pytestmark = pytest.mark.slow
COUNT = 40
PAYLOADS = "ddq:payloads:{jobs}"


@pytest.fixture
def ddq(tmp_path, capfd):
    async def run(command, url, *flags):
        arguments = ["store", command, str(tmp_path / "backup"), "--store", url, *flags]
        status = await asyncio.to_thread(main, arguments)
        return SimpleNamespace(status=status, said="".join(capfd.readouterr()))

    return run


async def fill(url):
    store = open_store(open_topology(parse_store_url(url)), Settings(durability="fast"))
    try:
        await store.topics.create("jobs", 1, TopicSettings(durability=Durability.FAST), call())
        for number in range(COUNT):
            await store.jobs.enqueue("jobs", [new_task(f"t{number}", os.urandom(2**19))], call())
    finally:
        await store.close()


@pytest.fixture
def pair(start, ddq):
    """Save a large topic, and return an empty master whose replica may lag by half of that."""

    async def make(without=""):
        source, replica = await start(), await start()
        master = await start("--client-output-buffer-limit replica 10mb 0 0", without)
        await fill(source.url)
        assert "warning" not in (await ddq("backup", source.url)).said
        replica.client.replicaof("127.0.0.1", master.port)
        await until(lambda: master.client.role()[2])
        await until(lambda: replica.client.info()["master_link_status"] == "up")
        return master, replica.client.info()["process_id"]

    return make


@pytest.mark.parametrize("without", ["", "INFO"])
async def test_a_restore_waits_for_a_slow_replica(pair, ddq, without):
    master, replica_pid = await pair(without)
    os.kill(replica_pid, signal.SIGSTOP)
    restoring = asyncio.create_task(ddq("restore", master.url))
    await until(lambda: "cmd=wait" in listed(master) or restoring.done())
    os.kill(replica_pid, signal.SIGCONT)
    assert not restoring.done()
    assert (await restoring).status == 0
    assert master.client.hlen(PAYLOADS) == COUNT


def listed(node):
    return " ".join(f"cmd={client['cmd']}" for client in node.client.client_list())


async def test_a_terminated_restore_leaves_nothing_behind(pair, tmp_path):
    master, replica_pid = await pair()
    os.kill(replica_pid, signal.SIGSTOP)
    command = [*PROGRAM, "store", "restore", tmp_path / "backup", "--store", master.url]
    with subprocess.Popen(command) as process:  # noqa: ASYNC220
        await until(lambda: "cmd=wait" in listed(master))
        process.terminate()
    assert process.returncode == 128 + signal.SIGTERM
    assert not master.client.keys("ddq:restoring:*")


async def restrict(cluster, nodes, *more):
    """Create a user with the documented permissions, and return the store's URL for it."""
    for node in nodes:
        rules = (*permissions_of_a_server(), *PERMISSIONS.split(), *more)
        await cluster.command(node, "ACL", "SETUSER", "ddq", "on", ">secret", *rules)
    return cluster.store_url.replace("://", "://ddq:secret@")


async def has_saved(cluster, node):
    return "cmdstat_exec" in str(await cluster.command(node, "INFO", "commandstats"))


async def test_a_sentinel_store_is_saved_on_a_replica_that_has_caught_up(
    tmp_path, ddq, monkeypatch
):
    cluster = SentinelCluster(folder=tmp_path, down_after_ms=60_000)
    try:
        await cluster.start()
        master = await cluster.master()
        url = await restrict(cluster, cluster.group(master))
        await fill(url)
        assert f"with {COUNT} tasks" in (await ddq("backup", url)).said
        assert not await has_saved(cluster, master)
        for replica in {*cluster.group(master)} - {master}:
            await cluster.command(replica, "CLIENT", "PAUSE", "60000", "WRITE")
        await cluster.command(master, "CONFIG", "SET", "min-replicas-to-write", "0")
        await cluster.command(master, "SET", "ddq:later", "1")
        monkeypatch.setattr(offload, "CATCH_UP_TIMEOUT_S", 0.2)
        assert "was read on its master" in (await ddq("backup", url, "--overwrite")).said
    finally:
        await cluster.stop()


async def test_a_cluster_is_saved_on_a_replica_if_the_user_may_read_there(sharded, ddq):
    master = await sharded.owner(sharded.slot_of(PAYLOADS))
    url = await restrict(sharded, sharded.nodes)
    await fill(url)
    ran = await ddq("backup", url)
    assert (ran.status, "add +readonly" in ran.said) == (0, True)
    await restrict(sharded, sharded.nodes, "+readonly")
    await sharded.command(master, "CONFIG", "RESETSTAT")
    assert "warning" not in (await ddq("backup", url, "--overwrite")).said
    assert not await has_saved(sharded, master)
    await sharded.command(master, "FLUSHALL")
    await sharded.command(await sharded.owner(sharded.slot_of("ddq:topics")), "FLUSHALL")
    assert (await ddq("restore", url, "--data-nodes", "3")).status == 0
    assert await sharded.command(master, "HLEN", PAYLOADS) == COUNT


async def test_a_slot_that_starts_to_move_is_saved_whole(sharded, ddq, monkeypatch):
    async def racing(self, send, shard):
        monkeypatch.undo()
        await sharded.open_slot(slot, source, target)
        await sharded.command(
            source, "MIGRATE", target.ip, str(target.port), "ddq:tasks:{jobs}", "0", "9000"
        )
        await self.catch_up(send, shard)
        moves.append(asyncio.create_task(finish()))

    async def finish():
        await asyncio.sleep(0.5)
        await sharded.migrate_slot(slot, target)

    slot, moves = sharded.slot_of(PAYLOADS), []
    source = await sharded.owner(slot)
    target = await sharded.master((sharded.shard_of(source) + 1) % 3)
    await fill(sharded.store_url)
    monkeypatch.setattr(offload._Replica, "catch_up", racing)
    assert (await ddq("backup", sharded.store_url)).status == 0
    await moves[0]
    for shard in range(3):
        await sharded.command(await sharded.master(shard), "FLUSHALL")
    ran = await ddq("restore", sharded.store_url, "--data-nodes", "3")
    assert (ran.status, "warning" in ran.said) == (0, False)
