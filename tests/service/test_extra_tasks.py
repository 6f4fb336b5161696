"""Retrieve's extra_tasks over several shards and topics, in long polls, and in retries."""

import asyncio
from typing import Any

import pytest

from ddq.server.delivery.notifier import ReadyNotifier
from ddq.server.services.queue import QueueService
from ddq.store.schema.keys import ShardId, shard_of
from ddq.v1 import delay_queue_service_pb2 as pb
from models.queue import BACKLOG_MS
from tests.service.test_round_robin import fill, sharded
from tests.support.queue import Queue, call, new_task


@pytest.fixture
async def service(queue: Queue) -> QueueService:
    return QueueService(queue.store, ReadyNotifier(queue.store.hints))


async def take(service: QueueService, *queues: Queue, **fields: Any) -> list[pb.LeasedTask]:
    """Let the ready tasks become a backlog, and retrieve once."""
    queues[0].clock.advance(BACKLOG_MS)
    request = pb.RetrieveRequest(topics=[queue.name for queue in queues], **fields)
    return [*(await service.retrieve(request, call(request.request_id))).tasks]


async def test_each_shard_of_each_topic_supplies_a_reply_in_turn(queue, service):
    queues = [await sharded(queue, 2, name) for name in "ab"]
    for each in queues:
        await fill(each, 6)
    sources = []
    for _ in range(4):
        leases = await take(service, *queues, max_tasks=2, extra_tasks=3)
        assert len(leases) == 5
        sources += {(lease.task.topic, shard_of(lease.task.id, 2)) for lease in leases}
    assert sorted(sources) == [("a", 0), ("a", 1), ("b", 0), ("b", 1)]


@pytest.mark.parametrize("shard", range(3))
async def test_empty_shards_do_not_prevent_extra_tasks(queue, service, shard):
    many = await sharded(queue, 3)
    await fill(many, 4, [shard])
    assert len(await take(service, many, extra_tasks=9)) == 4


async def test_a_reply_from_several_shards_only_fills_the_slots(queue, service):
    many = await sharded(queue, 3)
    await fill(many, 3)
    assert len(await take(service, many, max_tasks=4, extra_tasks=9)) == 4


@pytest.mark.parametrize(
    ("first", "retry"), [(0, 0), (pb.RETRIEVE_ATTEMPT_FIRST, pb.RETRIEVE_ATTEMPT_RETRY)]
)
@pytest.mark.parametrize("shards", [1, 3])
async def test_a_retry_returns_the_leases_in_the_same_order(queue, service, shards, first, retry):
    many = await sharded(queue, shards)
    await fill(many, 6)
    fields = {"max_tasks": 2, "extra_tasks": 3, "request_id": "r"}
    leases = await take(service, many, attempt=first, **fields)
    again = await take(service, many, attempt=retry, **fields)
    assert len(leases) == 5
    assert [each.lease_token for each in again] == [each.lease_token for each in leases]


async def test_a_long_poll_takes_extra_tasks_but_does_not_wait_for_more(queue):
    notifier = ReadyNotifier(queue.store.hints)
    for task_id in "abc":
        await queue.add(task_id)
    service = QueueService(queue.store, notifier)
    poll = asyncio.create_task(take(service, queue, extra_tasks=9, wait={"seconds": 50}))
    done, _ = await asyncio.wait([poll], timeout=0.1)
    assert not done
    await queue.promote()
    notifier.notify(ShardId(queue.name, 0), 1)
    assert [lease.task.id for lease in await asyncio.wait_for(poll, 25)] == ["a", "b", "c"]


async def test_a_reply_fits_into_one_batch(queue, service):
    for batch in range(11):
        tasks = [new_task(f"{batch}-{number}") for number in range(100)]
        await queue.store.jobs.enqueue(queue.name, tasks, call())
        await queue.promote()
    assert len(await take(service, queue, max_tasks=900, extra_tasks=200)) == 1_000
