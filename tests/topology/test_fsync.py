"""Barriers that wait for disks, on real replicas."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from chaos.clusters import Ability
from chaos.clusters.process import SentinelCluster
from chaos.clusters.resp import as_info
from ddq.config import Settings
from ddq.errors import WriteOutcomeUnknown
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline.runner import Call
from ddq.store.pipeline.safety import SafeConnection
from ddq.store.pipeline.sending import wait_commands
from ddq.store.runtime.open import open_store
from ddq.store.schema.keys import TERM
from ddq.store.term import Stamp
from ddq.store.topology import Node, open_topology, parse_store_url
from ddq.task import Durability
from tests.support.store import WRITE, needs_waitaof

pytestmark = needs_waitaof
with_and_without_terms = pytest.mark.parametrize("has_terms", [False, True])


@pytest.fixture
async def cluster(tmp_path):
    made = SentinelCluster(folder=tmp_path, down_after_ms=60_000, power=True)
    try:
        await made.start()
        yield made
    finally:
        await made.stop()


@asynccontextmanager
async def opened(cluster):
    topology = open_topology(parse_store_url(cluster.store_url))
    store = open_store(topology, Settings(data_nodes=cluster.data_nodes))
    try:
        yield store
    finally:
        await store.close()


async def write(store, timeout_s):
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    await store.scripts.route(
        WRITE, ["ddq:a"], [], Call(deadline_s), DurabilityLevel(Durability.QUORUM)
    )


async def stamp(cluster):
    """Make the master the leader of a term, as far as a server can tell."""
    master = cluster.data[0]
    run_id = as_info(await cluster.command(master, "INFO", "server"))["run_id"]
    members = {node.address: run_id for node in cluster.data}
    words = Stamp(1, 0, run_id, members, "store", enabled=True).words()
    await cluster.command(master, "HSET", TERM, *map(str, words))


async def need_a_fresh_replica(cluster, has_terms):
    """Return a replica that QUORUM needs, and whose rewrite after a full sync takes a minute."""
    master, other, fresh = cluster.data
    await cluster.command(master, "DEBUG", "POPULATE", "60")
    if has_terms:
        await stamp(cluster)
    await cluster.command(fresh, "CONFIG", "SET", "rdb-key-save-delay", "1000000")
    # Valkey 9.1 would otherwise keep the received snapshot as its file, and need no rewrite.
    await cluster.command(fresh, "CONFIG", "SET", "aof-use-rdb-preamble", "no")
    await cluster.command(fresh, "REPLICAOF", "NO", "ONE")
    await cluster.command(fresh, "REPLICAOF", master.ip, str(master.port))
    await cluster.until(lambda: cluster.in_sync(master, [other, fresh]), 30.0, "no full sync")
    assert await is_rewriting(cluster, fresh)
    if has_terms:
        await cluster.pause(other)
    return fresh


async def is_rewriting(cluster, node):
    info = as_info(await cluster.command(node, "INFO", "persistence"))
    return "1" in {info["aof_rewrite_in_progress"], info["aof_rewrite_scheduled"]}


async def survives_a_power_loss(cluster, node):
    """Return whether the node's own disk has the write after all hosts have lost their power."""
    if why := cluster.unavailable.get(Ability.POWER):
        pytest.skip(why)
    await cluster.lose_power(cluster.nodes)
    await cluster.restart(node)
    await cluster.until(lambda: cluster.answers(node), 30.0, "the node does not start")
    return bool(await cluster.command(node, "EXISTS", "ddq:a"))


@with_and_without_terms
async def test_a_fresh_replica_counts_once_its_disk_has_the_write(cluster, has_terms):
    fresh = await need_a_fresh_replica(cluster, has_terms)
    async with opened(cluster) as store:
        held = asyncio.create_task(write(store, 60))
        await cluster.until(lambda: cluster.command(fresh, "EXISTS", "ddq:a"), 30.0, "no write")
        assert store.pool.has_terms == has_terms
        assert not (await asyncio.wait([held], timeout=0.5))[0]
        # Begin the rewrite again, at full speed.
        await cluster.command(fresh, "CONFIG", "SET", "rdb-key-save-delay", "0", "appendonly", "no")
        await cluster.command(fresh, "CONFIG", "SET", "appendonly", "yes")
        await held
    assert await survives_a_power_loss(cluster, fresh)


@with_and_without_terms
async def test_a_write_that_a_power_loss_takes_from_a_fresh_replica_was_not_confirmed(
    cluster, has_terms
):
    fresh = await need_a_fresh_replica(cluster, has_terms)
    async with opened(cluster) as store:
        await store.pool.topology.masters(asyncio.get_running_loop().time() + 30)
        with pytest.raises(WriteOutcomeUnknown):
            await write(store, 2)
    assert await cluster.command(fresh, "EXISTS", "ddq:a")
    assert not await survives_a_power_loss(cluster, fresh)


@with_and_without_terms
async def test_wait_alone_would_confirm_that_write(cluster, has_terms, monkeypatch):
    check = SafeConnection.open

    async def without_waitaof(*arguments):
        return await check(*arguments) and False

    monkeypatch.setattr(SafeConnection, "open", without_waitaof)
    fresh = await need_a_fresh_replica(cluster, has_terms)
    async with opened(cluster) as store:
        await write(store, 30)
    assert not await survives_a_power_loss(cluster, fresh)


async def test_a_replica_has_synced_a_write_when_it_responds_to_wait(cluster):
    """So the WAITAOF behind WAIT needs one round trip, also after a script that wrote nothing."""
    master, *replicas = cluster.data
    async with opened(cluster) as store:
        await write(store, 30)
        connection = store.pool.topology.connect(Node(master.ip, master.port))
        barrier = wait_commands(2, 20.0, fsync=True)
        assert [command[0] for command in barrier[:3]] == ["ROLE", "WAIT", "WAITAOF"]
        for script in ("return 1", *[WRITE.source] * 10, "return 1"):
            await connection.send([("EVAL", script, 1, "ddq:a"), *barrier[:2]], 60)
            for replica in replicas:
                info = as_info(await cluster.command(replica, "INFO", "persistence"))
                assert info["aof_buffer_length"] == info["aof_pending_bio_fsync"] == "0"
            assert (await connection.send(barrier[2:], 60))[-2] == [1, 2]
        await connection.close()
