"""Results (G17): their place in the tombstone, their budget, and what they cost other scripts."""

import uuid
from dataclasses import replace

import pytest

from ddq.config import HOUR_MS, LIMITS, MINUTE_MS, Settings
from ddq.store.schema.types import Cursor, ResultSettlement, Settlement
from ddq.task import ResultStatus, TaskState
from tests.support.formats import make_format_1
from tests.support.queue import Queue, call, new_task

NONE, KEPT, DROPPED = ResultStatus
LARGEST = b"\xff" * LIMITS.result_max_bytes


async def ack(queue, leases, result):
    items = [ResultSettlement(each.task.id, each.token, result) for each in leases]
    return [each.unwrap() for each in await queue.store.jobs.ack(queue.name, items, call())]


async def leased(queue, count, **options):
    await queue.enqueue(*(new_task(str(uuid.uuid4())) for _ in range(count)))
    await queue.promote()
    return await queue.retrieve(count, **options)


async def kept_count(queue, count=20, result=bytes(10)):
    acked = await ack(queue, await leased(queue, count), result)
    return sum(each.result_status is KEPT for each in acked)


@pytest.fixture
def tight(open_store_here):
    """A queue with a budget for ten results of ``kept_count``."""
    return Queue(open_store_here(settings=Settings(result_budget_bytes=100)))


async def test_the_first_result_is_kept_also_through_a_migration(queue):
    await queue.snooze(*await leased(queue, 1), 0)
    leases = await leased(queue, 1) + await queue.retrieve()
    for result, is_retry in ((b"first", False), (b"second", True)):
        acked = await ack(queue, leases, result)
        assert [(each.result_status, each.is_retry) for each in acked] == [(KEPT, is_retry)] * 2
    make_format_1(queue.server.sync, queue.shard)
    tasks = [await queue.get(each.task.id) for each in leases]
    assert {(task.result, task.snoozes) for task in tasks} == {(b"first", 0), (b"first", 1)}
    queue.clock.advance(HOUR_MS)
    await queue.collect()
    assert not queue.server.sync.exists(queue.key("states"))


async def test_a_mixed_batch_answers_each_item(queue):
    cases = [
        ((), None, None),
        ((b"",), KEPT, b""),
        ((LARGEST,), KEPT, LARGEST),
        ((LARGEST + b"x",), DROPPED, None),
        ((b"x", True), DROPPED, None),
    ]
    items = [
        (ResultSettlement if fields else Settlement)(lease.task.id, lease.token, *fields)
        for lease, (fields, _, _) in zip(await leased(queue, len(cases)), cases, strict=True)
    ]
    outcomes = await queue.store.jobs.ack(queue.name, items, call())
    for item, outcome, (_, status, value) in zip(items, outcomes, cases, strict=True):
        assert outcome.unwrap().result_status is status
        full, basic = await queue.get(item.id), await queue.get(item.id, full=False)
        assert (full.result_status, full.result) == (status or NONE, value)
        assert basic == full._replace(result=None)


@pytest.mark.parametrize("retention_ms", [0, HOUR_MS, LIMITS.tombstone_retention_max_ms])
async def test_even_the_smallest_results_use_up_the_budget(tight, retention_ms):
    await tight.create(tombstone_retention_ms=retention_ms)
    assert await kept_count(tight, 150, b"x") == 100


async def test_the_budget_returns_at_an_even_pace_and_is_not_saved_up(tight):
    for pause_ms, expected in ((0, 10), (0, 0), (HOUR_MS // 2, 5), (100 * HOUR_MS, 10)):
        tight.clock.advance(pause_ms)
        assert await kept_count(tight) == expected
    tight.clock.advance(HOUR_MS)
    tight.store.jobs.result_budget_bytes = 0
    assert await kept_count(tight, result=b"") == 0


async def test_a_shorter_retention_neither_renews_nor_blocks_the_budget(tight):
    await kept_count(tight)
    topic = await tight.topic()
    settings = replace(topic.settings, tombstone_retention_ms=10 * MINUTE_MS)
    await tight.store.topics.update(topic, replace(topic, settings=settings), call())
    assert await kept_count(tight) == 0
    tight.clock.advance(MINUTE_MS)
    assert await kept_count(tight) == 1


async def test_a_clock_that_is_set_back_neither_renews_nor_blocks_the_budget(tight):
    await kept_count(tight)
    tight.clock.advance(-100 * HOUR_MS)
    await tight.store.scripts.run_on_shard(await tight.topic(), 0, "reset_clock", [], call())
    assert await kept_count(tight) == 0
    tight.clock.advance(HOUR_MS // 10)
    assert await kept_count(tight) == 1


async def test_a_full_store_takes_a_result(queue):
    leases = await leased(queue, 1)
    queue.server.sync.config_set("maxmemory", 1)
    try:
        await ack(queue, leases, LARGEST)
        assert (await queue.get(leases[0].task.id)).result == LARGEST
    finally:
        queue.server.sync.config_set("maxmemory", 0)


async def test_other_scripts_read_few_results_and_return_none(queue):
    await ack(queue, await leased(queue, 100, request_id="r"), LARGEST)
    queue.server.reset_stats()
    assert await queue.retrieve(request_id="r") == []
    assert queue.server.commandstats()["hget"] < 10
    tasks, _ = await queue.store.jobs.list_tasks(
        queue.name, TaskState.SUCCEEDED, full=True, limit=100, cursor=Cursor(), call=call()
    )
    assert [task.result for task in tasks] == [None] * 100
    assert queue.server.sync.info("stats")["total_net_output_bytes"] < len(LARGEST)
    queue.clock.advance(HOUR_MS)
    assert 0 < await queue.collect() < 100


@pytest.mark.parametrize(("before_ms", "after_ms"), [(24 * HOUR_MS, HOUR_MS), (HOUR_MS, 0)])
async def test_a_shorter_retention_keeps_the_unused_budget(tight, before_ms, after_ms):
    topic = await tight.create(tombstone_retention_ms=before_ms)
    assert await kept_count(tight, 3) == 3
    settings = replace(topic.settings, tombstone_retention_ms=after_ms)
    await tight.store.topics.update(topic, replace(topic, settings=settings), call())
    assert await kept_count(tight) == 7
