"""A full copy makes progress only while each of its receivers takes data."""

import asyncio

from chaos.clusters.resp import as_info
from tests.chaos.simulation.conformance.stage import KEYS_COUNT, now_s, on_both, until

LAST_IO, READ = "master_sync_last_io_seconds_ago", "master_sync_read_bytes"


async def large_master(stage, **settings):
    """Return a master with more data than the sockets' buffers hold."""
    master = await stage.node(copy_s=3, **settings)
    await master(";".join(f"SETRANGE {key} 4000000 x" for key in range(KEYS_COUNT)))
    return master


async def until_at_least(node, name, least):
    async def has_reached():
        return int(await node.info(name) or 0) >= least

    await until(has_reached, True)


@on_both
async def test_a_silent_receiver_blocks_all_copies_until_the_master_drops_it(stage):
    master = await large_master(stage, repl_timeout=4, repl_ping_replica_period=1)
    first, silent, other, late = [await stage.node() for _ in range(4)]
    # The next two replicas wait for the transfer to the first replica, and then share a transfer.
    for node in (first, silent, other):
        await node(f"REPLICAOF {master}")
        await first.until("master_sync_in_progress", 1)
    await until_at_least(other, READ, 1)
    await silent.pause()
    began_s = now_s()
    await late(f"REPLICAOF {master}")
    await until_at_least(other, LAST_IO, 2)
    read_bytes = await other.info(READ)
    await until_at_least(other, LAST_IO, 3)
    assert await other.info(READ) == read_bytes
    assert await late.info("master_sync_in_progress") == "0"
    assert (await master("INFO")).count("state=wait_bgsave") == 3
    assert int(await master.info("rdb_current_bgsave_time_sec")) >= 2
    for node in (other, late):
        await node.until("master_link_status", "up")
        assert now_s() > began_s + 4
    assert [await master.info(name) for name in ("connected_slaves", "sync_full")] == ["3", "4"]


@on_both
async def test_a_transfer_continues_after_a_pause_of_either_side(stage):
    master, replica = await large_master(stage), await stage.node()
    await replica(f"REPLICAOF {master}")
    await until_at_least(replica, READ, 1)
    await master.pause()
    await until_at_least(replica, LAST_IO, 2)
    await replica.pause()
    master.resume()
    await until_at_least(master, "rdb_current_bgsave_time_sec", 5)
    replica.resume()
    await replica.until("master_link_status", "up")
    assert await master.info("sync_full") == "1"


@on_both
async def test_a_receiver_with_a_stalled_disk_responds_while_its_transfer_stands_still(stage):
    stage.allow_stalls()
    master, replica = await large_master(stage), await stage.node()
    await replica(f"REPLICAOF {master}")
    await until_at_least(replica, READ, 1)
    replica.stall_for(5)
    await until_at_least(replica, LAST_IO, 2)
    before = as_info(await replica("INFO"))
    await asyncio.sleep(1)
    after = as_info(await replica("INFO"))
    assert (after[READ], after[LAST_IO] > before[LAST_IO]) == (before[READ], True)
    assert "state=wait_bgsave" in await master.info("slave0")
    await replica.until("master_link_status", "up")
    assert await master.info("sync_full") == "1"


@on_both
async def test_a_receiver_with_a_stalled_disk_cannot_end_its_transfer(stage):
    stage.allow_stalls()
    master, replica = await large_master(stage), await stage.node()
    await replica(f"REPLICAOF {master}")
    await until_at_least(replica, READ, 1)
    began_s = now_s()
    replica.stall_for(5)
    await until_at_least(replica, LAST_IO, 2)
    await master("CLIENT KILL TYPE replica")
    await asyncio.sleep(1.2)
    assert await replica.info("master_sync_in_progress") == "1"
    assert await master.info("sync_full") == "1"
    await replica(f"REPLICAOF {replica.ip} 0")
    assert now_s() > began_s + 4.9, "the command blocks the server until the stall ends"


@on_both
async def test_a_replica_needs_a_copy_if_the_backlog_does_not_reach_back_to_it(stage):
    old, new, behind = await stage.store(repl_backlog_size=16_384)
    for node in (new, behind):
        await node(f"REPLICAOF {node.ip} 0")
    await old(";".join([f"SET a {'x' * 500}"] * 200))
    await new(f"REPLICAOF {old}")
    await new.until("master_link_status", "up")
    assert await old.info("sync_full") == "3", "the backlog is too small"
    await new("CONFIG SET repl-backlog-size 10000000; REPLICAOF NO ONE")
    await behind(f"REPLICAOF {new}")
    await behind.until("master_link_status", "up")
    assert await new.info("sync_full") == "1", "the backlog begins at the new master's own copy"


@on_both
async def test_the_bytes_of_a_lost_transfer_stay_in_the_total(stage):
    master, replica = await large_master(stage), await stage.node()
    await replica(f"REPLICAOF {master}")
    await until_at_least(replica, READ, 1_000_000)
    await master("CLIENT KILL TYPE replica")
    await master.until("sync_full", 2)
    await until_at_least(replica, READ, 1)
    info = as_info(await replica("INFO"))
    assert int(info["total_net_repl_input_bytes"]) - int(info[READ]) >= 1_000_000
