"""Backup and restore on a Cluster, beside a running server and scheduler."""

import asyncio
from types import SimpleNamespace

import pytest

from ddq.cli import main
from ddq.config import Settings
from ddq.ops.backup.commands import sender
from ddq.store.runtime.open import open_store
from ddq.store.schema.keys import ShardId
from ddq.store.topology import open_topology, parse_store_url
from ddq.store.topology.refresh import ANSWER_TIMEOUT_S
from ddq.task import TopicSettings
from tests.support.queue import call
from tests.support.rpc import Producer
from tests.support.server import serving

SETTINGS = Settings(data_nodes="3", drain_ms=1)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--data-nodes", "3")])
async def test_a_topic_spread_over_a_cluster_is_restored(sharded, tmp_path, flags):
    async def ddq(command):
        arguments = ["store", command, str(tmp_path / "backup"), "--store", sharded.store_url]
        assert await asyncio.to_thread(main, [*arguments, *flags]) == 0

    ids = {f"task-{number}" for number in range(20)}
    operator = open_store(open_topology(parse_store_url(sharded.store_url)), SETTINGS)
    try:
        topic, _ = await operator.topics.create("jobs", 8, TopicSettings(), call())
        async with serving(SimpleNamespace(url=sharded.store_url), SETTINGS) as server:
            producer = Producer(server.queue)
            for task_id in ids:
                await producer.add(task_id)
            await ddq("backup")
            assert (await operator.operator_api.delete_topic(topic, call())).done
            await ddq("restore")
            await producer.add("later")
            ids.add("later")
            while ids:
                leased = await producer.take(len(ids))
                assert leased
                ids -= {each.task.id for each in leased}
    finally:
        await operator.close()


@pytest.mark.slow
async def test_a_backup_waits_for_a_node_that_is_silent_for_longer_than_one_lookup(
    sharded, tmp_path, capsys
):
    operator = open_store(open_topology(parse_store_url(sharded.store_url)), SETTINGS)
    try:
        await operator.topics.create("jobs", 1, TopicSettings(), call())
    finally:
        await operator.close()
    seed = sharded.shards[0][-1]
    arguments = ["store", "backup", str(tmp_path / "backup"), "-s", f"cluster://{seed.address}"]
    await sharded.pause(seed)
    assert await asyncio.to_thread(main, [*arguments, "--store-timeout-ms", "500"]) == 5
    said = capsys.readouterr().err
    assert seed.address in said
    assert "raise --store-timeout-ms" in said
    backup = asyncio.create_task(
        asyncio.to_thread(main, [*arguments, "--store-timeout-ms", "60000"])
    )
    await asyncio.wait([backup], timeout=3 * ANSWER_TIMEOUT_S)
    await sharded.resume(seed)
    assert await backup == 0


@pytest.mark.slow
async def test_temporary_keys_are_cleared_on_every_master(sharded):
    shards = [ShardId("jobs", index) for index in range(8)]
    prefix = "ddq:restoring:0123456789abcdef:control:"
    operator = open_store(open_topology(parse_store_url(sharded.store_url)), SETTINGS)
    try:
        async with sender(operator) as send:
            for shard in shards:
                assert await send(shard, [("HSET", prefix + shard.tag, "a", "b")]) == [1]
            arguments = ["store", "clear-restore", "--yes", "--store", sharded.store_url]
            assert await asyncio.to_thread(main, arguments) == 0
            for shard in shards:
                assert await send(shard, [("HLEN", prefix + shard.tag)]) == [0]
    finally:
        await operator.close()
