"""A real store without terms lacks a node: the errors name it, and each way out works."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster, ShardedCluster
from chaos.clusters.resp import ReplyError, as_list, as_pairs, as_text
from ddq.client import Client
from ddq.config import Settings
from ddq.errors import NotEnoughReplicas, WriteOutcomeUnknown
from ddq.store.barrier import WAYS_OUT
from ddq.store.schema.keys import TERM, ShardId
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2
from tests.support.rpc import DEADLINE_S, Producer, failure_of
from tests.support.server import serving
from tests.topology.test_fsync import opened, stamp, write

pytestmark = pytest.mark.slow
NAME = "mymaster"


@asynccontextmanager
async def running(cluster):
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.stop()


@pytest.fixture
async def sentinels(tmp_path):
    made = SentinelCluster(
        folder=tmp_path, sentinel_periods_ms=FAST_PERIODS_MS, down_after_ms=2_000
    )
    async with running(made):
        yield made


@pytest.fixture
async def shards(tmp_path):
    async with running(ShardedCluster(folder=tmp_path)) as made:
        yield made


def served(cluster, data_nodes):
    settings = Settings(data_nodes=data_nodes, drain_ms=1, default_request_timeout_ms=3_000)
    return serving(SimpleNamespace(url=cluster.store_url), settings)


def enqueue(server, task_id, timeout_s=DEADLINE_S):
    request = pb.EnqueueRequest(topic="jobs", task=task_pb2.TaskSpec(id=task_id))
    return server.queue.Enqueue(request, timeout=timeout_s)


async def until_an_error_names(server, node):
    """Enqueue until the error names this node, and no other, as missing."""
    async with asyncio.timeout(60):
        while True:
            failure = await failure_of(enqueue(server, "unconfirmed", 4))
            if failure.message.endswith(f": {node.address}); {WAYS_OUT}"):
                return failure
            await asyncio.sleep(0.2)


async def confirm(server, task_id):
    """Enqueue with the client's retries."""
    async with Client(server.address, timeout_s=60) as client:
        await client.enqueue("jobs", b"", task_id=task_id)


async def has_task(cluster, node, task_id):
    return await cluster.command(node, "HEXISTS", ShardId("jobs", 0).key("payloads"), task_id)


async def test_writes_resume_when_the_node_is_back(sentinels):
    replica = sentinels.data[2]
    async with served(sentinels, "3") as server:
        await Producer(server.queue).add("before")
        await sentinels.pause(replica)
        assert (await until_an_error_names(server, replica)).reason == "WRITE_OUTCOME_UNKNOWN"
        await sentinels.kill(replica)
        request = pb.RetrieveRequest(topics=["jobs"], max_tasks=1)
        failure = await failure_of(server.queue.Retrieve(request, timeout=DEADLINE_S))
        assert failure.reason == "NOT_ENOUGH_REPLICAS"
        assert replica.address in failure.message
        await sentinels.restart(replica)
        await confirm(server, "after")
        leased = await Producer(server.queue).take(3)
        assert {each.task.attempt for each in leased} == {1}, "the outage has cost no attempt"


async def test_a_server_starts_during_the_outage_and_a_topic_can_choose_fast(sentinels):
    replica = sentinels.data[2]
    async with served(sentinels, "3") as early:
        await Producer(early.queue).add("before")
        await sentinels.kill(replica)
        async with served(sentinels, "3") as late:
            for server in (early, late):
                await until_an_error_names(server, replica)
            request = admin_pb.UpdateTopicRequest(name="jobs")
            request.settings.durability = task_pb2.DURABILITY_FAST
            request.update_mask.paths.append("durability")
            await late.admin.UpdateTopic(request, timeout=DEADLINE_S)
            for server in (early, late):
                await enqueue(server, server.address)


async def test_a_majority_confirms_only_while_both_the_store_and_the_server_use_terms(sentinels):
    master, _, replica = sentinels.data
    async with opened(sentinels) as store:
        await write(store, DEADLINE_S)
        await sentinels.kill(replica)
        await stamp(sentinels)
        with pytest.raises(WriteOutcomeUnknown, match="needs every data node"):
            await write(store, 2)
        store.pool.topology.suspect(store.pool.topology.known_node(""), "the periodic check")
        await write(store, DEADLINE_S)

        await sentinels.command(master, "HSET", TERM, "enabled", "0")
        with pytest.raises(WriteOutcomeUnknown, match="not the leader"):
            await write(store, DEADLINE_S)
        with pytest.raises((WriteOutcomeUnknown, NotEnoughReplicas), match="needs every data node"):
            await write(store, 4)


async def remove_from_sentinels(cluster, left, lost):
    """Follow steps 2 and 3 of the runbook, on the remaining Sentinels."""
    master = await cluster.wait_for_master(lost)
    await cluster.command(master, "CLIENT", "KILL", "TYPE", "replica")
    for sentinel in left:
        await cluster.command(sentinel, "SENTINEL", "RESET", NAME)

        async def has_met_the_others(sentinel=sentinel):
            state = as_pairs(await cluster.command(sentinel, "SENTINEL", "MASTER", NAME))
            return (state["num-slaves"], state["num-other-sentinels"]) == ("1", str(len(left) - 1))

        await cluster.until(has_met_the_others, 60.0, "the Sentinel lacks a node")
        listed = as_list(await cluster.command(sentinel, "SENTINEL", "REPLICAS", NAME))
        assert lost.address not in {as_pairs(each)["name"] for each in listed}
    return master


@pytest.mark.parametrize("index", [0, 2], ids=["master", "replica"])
async def test_the_runbook_continues_without_a_host(sentinels, index):
    lost, lost_sentinel = sentinels.data[index], sentinels.sentinels[index]
    async with served(sentinels, "3") as server:
        await Producer(server.queue).add("before")
        await sentinels.kill(lost)
        await sentinels.kill(lost_sentinel)
        await until_an_error_names(server, lost)
    left = [each for each in sentinels.sentinels if each != lost_sentinel]
    master = await remove_from_sentinels(sentinels, left, lost)
    addresses = ",".join(node.address for node in sentinels.data if node != lost)
    url = f"sentinel://{','.join(each.address for each in left)}/{NAME}"
    async with served(SimpleNamespace(store_url=url), addresses) as server:
        await confirm(server, "after")

    # The removed node runs again by mistake, and is even preferred.
    await sentinels.kill(master)
    await sentinels.restart(lost)
    await sentinels.until(lambda: sentinels.answers(lost), 30.0, "the node does not start")
    await sentinels.command(lost, "CONFIG", "SET", "replica-priority", "1")
    successor = await sentinels.wait_for_master(master, 60.0)
    assert successor != lost
    assert await has_task(sentinels, successor, "before")
    assert await has_task(sentinels, successor, "after")


async def test_without_its_removal_the_node_is_promoted_and_a_task_is_lost(sentinels):
    master, other, lost = sentinels.data
    await sentinels.kill(lost)
    async with served(sentinels, f"{master.address},{other.address}") as server:
        await confirm(server, "after")
    await sentinels.kill(master)
    await sentinels.kill(other)
    await sentinels.restart(lost)
    assert await sentinels.wait_for_master(master, 60.0) == lost
    assert not await has_task(sentinels, lost, "after")


@pytest.mark.parametrize("index", [0, 2], ids=["master", "replica"])
async def test_the_runbook_continues_without_a_node_of_each_shard(shards, index):
    slot = shards.slot_of(ShardId("jobs", 0).key("control"))
    number = shards.shard_of(await shards.owner(slot))
    lost = shards.shards[number][index]
    removed = [lost, *(shard[2] for at, shard in enumerate(shards.shards) if at != number)]
    ids = [as_text(await shards.command(node, "CLUSTER", "MYID")) for node in removed]
    async with served(shards, "3") as server:
        await Producer(server.queue).add("before")
        await shards.kill(lost)
        await until_an_error_names(server, lost)
    for node in removed[1:]:
        await shards.kill(node)
    left = [node for node in shards.nodes if node not in removed]

    async def no_removed_node_has_slots():
        views = [view for node in left for view in await shards.views(node)]
        return not any(view.slots for view in views if view.id in ids)

    await shards.until(no_removed_node_has_slots, 60.0, "the failover has not ended")
    for node in left:
        for node_id in ids:
            try:
                await shards.command(node, "CLUSTER", "FORGET", node_id)
            except ReplyError as error:
                assert "Unknown node" in str(error)  # noqa: PT017 - gossip may be quicker
    async with served(shards, "2") as server:
        await confirm(server, "after")

    # The removed node runs again by mistake, and is the only node of its shard for a while.
    master = await shards.owner(slot)
    (other,) = set(shards.shards[number]) - {master, lost}
    await shards.pause(other)
    await shards.kill(master)
    await shards.restart(lost, guarded=False)
    await shards.until(lambda: shards.answers(lost), 30.0, "the node does not start")
    if index:
        await shards.command(lost, "CLUSTER", "FAILOVER", "FORCE")
    await asyncio.sleep(2 * shards.node_timeout_ms / 1_000)
    for node in set(left) - {master, other}:
        assert ids[0] not in {view.id for view in await shards.views(node)}
    await shards.resume(other)

    async def has_taken_over():
        views = await shards.views(other)
        return any("myself" in view.flags and view.slots for view in views)

    await shards.until(has_taken_over, 60.0, "the remaining replica was not promoted")
    assert await has_task(shards, other, "before")
    assert await has_task(shards, other, "after")
