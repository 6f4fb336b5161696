"""The limit per key (G16): what tests/stateful does not reach, such as damage, hints and cost."""

import asyncio
import uuid

import pytest

from ddq.base.task_options import KEY, KEY_LIMIT
from ddq.config import Settings
from ddq.scheduler.gauges import ShardGauges
from ddq.scheduler.shard import Shard
from ddq.scheduler.visit import Visitor
from ddq.store.hints import ReadyHint
from ddq.store.schema.options import pack_options
from ddq.store.schema.types import Settlement
from ddq.task import FullKey, OnConflict, TaskState
from ddq.telemetry.metrics import Metrics
from tests.store.test_hints import published  # noqa: F401 - a fixture
from tests.support.queue import Queue, call, errors, new_task


def limited(task_id, key="k", limit=1, **options):
    return new_task(task_id, **options)._replace(options=pack_options({KEY: key, KEY_LIMIT: limit}))


async def add_due(queue, ids, key="k", limit=1, **options):
    """Make tasks ready, later than all earlier tasks."""
    queue.clock.advance(1)
    await queue.enqueue(*(limited(each, key, limit, **options) for each in ids))
    await queue.promote()


def slot_members(queue):
    return queue.server.sync.zrangebylex(queue.key("by_key"), "-", b"( ")


async def drain(queue):
    """Ack all ready tasks, and return the ids that each retrieve delivered."""
    rounds = []
    while (await queue.survey()).oldest_ready_due_ms:
        leases = await queue.retrieve(1_000)
        items = [Settlement(each.task.id, each.token) for each in leases]
        await queue.store.jobs.ack(queue.name, items, call())
        rounds += [[each.id for each in items]] if items else []
    assert slot_members(queue) == []
    assert not queue.server.sync.exists(queue.key("ready"))
    return rounds


async def test_keys_take_turns_and_share_no_slots_with_similar_keys(queue):
    await add_due(queue, "abcde", limit=2)
    await add_due(queue, "xy", key="kä")
    assert await drain(queue) == [[*"abx"], [*"cdy"], ["e"]]


async def test_a_late_ack_of_a_waiting_task_frees_no_slot(queue):
    await add_due(queue, "abc", initial_backoff_ms=0)
    expired = await queue.lease("a")
    queue.clock.advance(10_000)
    await queue.reap()
    current = await queue.lease("b")
    await queue.ack(expired)
    assert await queue.retrieve() == []
    await queue.ack(current)
    assert await drain(queue) == [["c"]]


@pytest.mark.parametrize("settle", ["ack", "nack", "release", "snooze", "run_again"])
async def test_a_successor_waits_behind_the_other_tasks_of_its_key(queue, settle):
    await add_due(queue, "ab")
    lease = await queue.lease("a")
    await add_due(queue, "a", on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW)
    await getattr(queue, settle)(lease)
    await queue.promote()
    assert await drain(queue) == [["b"], ["a"]]


async def debounce_overdue(queue, task_id):
    await add_due(queue, [task_id], on_conflict=OnConflict.DEBOUNCE_OR_FOLLOW, debounce_limit_ms=1)


@pytest.mark.parametrize(("debounced", "backlog"), [("a", ""), ("ab", ""), ("a", "mnopqrstuvwxyz")])
async def test_steady_debounces_do_not_starve_a_task_in_a_busy_topic(queue, debounced, backlog):
    await add_due(queue, "123", key="other", limit=1_000)
    await add_due(queue, debounced)
    queue.clock.advance(5)
    await add_due(queue, backlog or "4", key="k" if backlog else "other")
    delivered = set()
    for number in range(12):
        # One busy worker: the debounces arrive while its handler runs.
        (lease,) = await queue.retrieve(1)
        await queue.add(f"plain{number}")
        for task_id in debounced:
            await debounce_overdue(queue, task_id)
        delivered.add(lease.task.id)
        await queue.ack(lease)
    assert delivered >= set(debounced)
    await drain(queue)


async def test_debouncing_a_waiting_task_does_not_put_it_ahead_of_other_keys(queue):
    await add_due(queue, "ab")
    queue.clock.advance(5)
    await add_due(queue, "x", key="other")
    await debounce_overdue(queue, "b")
    (lease,) = await queue.retrieve(1)
    await queue.ack(lease)
    assert await drain(queue) == [["x", "b"]]


async def test_pages_list_waiting_tasks_last_and_by_due_time(queue):
    ids = [str(uuid.uuid4()) for _ in range(5)]
    for each in ids:
        await add_due(queue, [each])
    await queue.add("plain")
    await queue.promote()
    assert await queue.list_ids(TaskState.READY, page=1) == [ids[0], "plain", *ids[1:]]
    assert await queue.list_ids(None, key="k", page=1) == sorted(ids)


@pytest.mark.parametrize("max_leased", [0, 10])
async def test_hints_count_no_waiting_task(queue, published, max_leased):  # noqa: F811
    def ready_counts():
        return [hint.count for hint in published() if isinstance(hint, ReadyHint) and hint.count]

    await queue.create(max_leased=max_leased)
    await add_due(queue, "abcd", limit=2)
    assert ready_counts() == [2]
    leases, _, ready, _ = await queue.store.jobs.retrieve(
        await queue.topic(), 0, max_tasks=9, max_bytes=999, lease_ms=None, call=call()
    )
    assert (len(leases), ready) == (2, 0)
    plain = await queue.add_leased("plain")
    published()
    await queue.ack(plain)
    await add_due(queue, "e", limit=2)
    await queue.pause()
    await queue.ack(leases[0])
    assert ready_counts() == []
    await queue.pause(paused=False)
    assert ready_counts() == [1]
    await queue.ack(leases[1])
    assert set(ready_counts()) == {1}


async def test_statistics_name_ten_keys_and_first_that_with_the_longest_wait(queue):
    await add_due(queue, map(str, range(300)), key="z", limit=2)
    for key in "abcdefghijkl":
        await add_due(queue, [key + "1", key + "2"], key=key)
    await queue.retrieve(100)
    survey = await queue.survey()
    assert (survey.waiting_for_key, survey.oldest_ready_due_ms) == (310, None)
    others = [FullKey(key, 1, 1, 1) for key in "abcdefghi"]
    assert survey.full_keys == (FullKey("z", 2, 2, 298), *others)


async def test_a_purge_finds_the_tasks_that_get_a_slot_between_its_steps(open_store_here):
    settings = Settings(purge_batch_count=1, operator_steps_max_count=1)
    queue = Queue(open_store_here(settings=settings))
    await add_due(queue, "abcdef")
    await queue.lease("a")
    await queue.purge()
    await queue.enqueue(new_task("x"), limited("y", key="new"), limited("z", key="new"))
    await queue.promote()
    await queue.purge()
    # Replacing "a" passes its slot to a purged task, which then sorts before "x".
    await queue.add("a", delay_ms=1, on_conflict=OnConflict.REPLACE_IF_FINISHED)
    while not (await queue.purge()).done:
        pass
    assert (await queue.survey()).counts["purged"] == 6
    assert await drain(queue) == [[*"xy"], ["z"]]


def damage(queue, task_id, kind):
    client, payloads = queue.server.sync, queue.key("payloads")
    if kind == "options":
        # The length of the key now points beyond the limit.
        record = client.hget(payloads, task_id)
        client.hset(payloads, task_id, record.replace(b"\2\0\1k", b"\2\0\77k"))
    elif kind == "gone":
        client.hdel(payloads, task_id)
        client.hdel(queue.key("states"), task_id)
    else:
        client.hset(queue.key(kind), task_id, b"\xff")


@pytest.fixture
def unchecked(queue):
    """A queue whose counters need not add up at the end."""
    yield queue
    queue.server.sync.delete(*queue.shard.keys)


@pytest.mark.parametrize("kind", ["payloads", "states", "options", "gone"])
@pytest.mark.parametrize("place", ["waiting", "deliverable", "leased"])
async def test_a_damaged_task_does_not_block_its_key(unchecked, kind, place):
    queue, victim = unchecked, "b" if place == "waiting" else "a"
    await add_due(queue, "abc", initial_backoff_ms=0)
    if place == "leased":
        await queue.lease("a")
    damage(queue, victim, kind)
    queue.clock.advance(10_000)
    await queue.reap()
    await queue.promote()
    assert await drain(queue) == [[each] for each in "abc" if each != victim]


async def test_the_ack_of_a_task_with_damaged_options_frees_its_slot(queue):
    await add_due(queue, "ab")
    lease = await queue.lease("a")
    damage(queue, "a", "options")
    await queue.ack(lease)
    assert await drain(queue) == [["b"]]


async def test_a_purge_of_a_damaged_waiting_task_leaves_no_slot(unchecked):
    await add_due(unchecked, "abc")
    damage(unchecked, "b", "payloads")
    assert (await unchecked.purge()).done
    assert slot_members(unchecked) == []


async def test_a_new_task_does_not_wait_for_the_lost_task_with_its_id(unchecked):
    await add_due(unchecked, "ab")
    damage(unchecked, "a", "gone")
    await add_due(unchecked, "a")
    assert await drain(unchecked) == [["b"], ["a"]]


async def test_a_stray_index_entry_does_not_free_the_slot_of_a_leased_task(queue):
    await add_due(queue, "ab")
    await queue.lease("a")
    queue.server.sync.zadd(queue.key("ready"), {"a": 1})
    assert await queue.retrieve() == await queue.retrieve() == []


async def test_one_script_fills_a_bounded_number_of_slots_and_a_retrieve_continues(queue):
    for key in "xyz":
        await add_due(queue, [key + "a", key + "b"], key=key)
        await add_due(queue, [f"{key}{n}" for n in range(799)], key=key, limit=1_000)
    items = [Settlement(each.task.id, each.token) for each in await queue.retrieve()]
    await queue.store.jobs.ack(queue.name, items, call())
    assert (await queue.survey()).waiting_for_key == 400
    assert [len(ids) for ids in await drain(queue)] == [1_000, 1_000, 400]


async def test_commands_do_not_grow_with_the_backlog_of_a_key(queue):
    async def commands(name, backlog):
        await add_due(queue, [f"{name}{n}" for n in range(backlog)])
        queue.server.reset_stats()
        await add_due(queue, [name])
        await queue.ack(*await queue.retrieve())
        await queue.survey()
        return queue.server.commandstats()

    await commands("warm", 10)
    assert await commands("few", 10) == await commands("many", 1_000)


async def test_a_full_store_still_passes_slots_on(queue):
    await queue.enqueue(*map(limited, "ab"))
    queue.server.sync.config_set("maxmemory", 1)
    try:
        await queue.promote()
        assert await drain(queue) == [["a"], ["b"]]
    finally:
        queue.server.sync.config_set("maxmemory", 0)


async def test_a_topic_with_several_shards_rejects_only_the_limited_tasks(controlled_store):
    await Queue(controlled_store).create(shards=2)
    tasks = [limited("a"), new_task("b", key="k")]
    outcomes = await controlled_store.store.jobs.enqueue("jobs", tasks, call())
    assert errors(outcomes) == ["INVALID_ARGUMENT", "OK"]
    assert "to a topic with one shard" in outcomes[0].error.message


async def test_statistics_name_a_large_backlog_among_many_full_keys(queue):
    for key in "abcdefghijklxyz":
        await add_due(queue, [key + "1", key + "2"], key=key)
    await add_due(queue, map(str, range(5)), key="m")
    full_keys = (await queue.survey()).full_keys
    assert full_keys[:2] == (FullKey("a", 1, 1, 1), FullKey("m", 1, 1, 4))
    assert len(set(full_keys)) == len(full_keys) == 10


async def test_a_debounce_past_its_limit_does_not_pass_the_slot_to_a_sibling(queue):
    await add_due(queue, "abc")
    await queue.ack(await queue.lease("a"))
    queue.clock.advance(5)
    await debounce_overdue(queue, "b")
    assert await drain(queue) == [["b"], ["c"]]


async def test_a_debounce_that_lowers_the_key_limit_gives_up_the_slot(queue):
    await add_due(queue, "ab", limit=2)
    queue.clock.advance(5)
    await debounce_overdue(queue, "b")
    assert await drain(queue) == [["a"], ["b"]]


@pytest.mark.parametrize("damage", ["payloads", "states"])
async def test_a_damaged_task_frees_the_slot_that_it_kept_in_a_debounce(queue, damage):
    await add_due(queue, "ab")
    queue.clock.advance(5)
    await queue.enqueue(limited("a", on_conflict=OnConflict.DEBOUNCE, debounce_limit_ms=1))
    assert await queue.retrieve() == []
    queue.server.sync.hset(queue.key(damage), "a", b"x")
    await queue.promote()
    assert [each.task.id for each in await queue.retrieve()] == ["b"]
    queue.server.sync.flushall()  # The fixture would report the planted damage.


async def test_a_key_counts_as_stalled_only_while_the_same_leases_hold_it(queue):
    metrics, shard = Metrics(), Shard(queue.shard, 0)
    gauges = ShardGauges(metrics, {}, 50)

    async def stalled_after(pause_ms):
        queue.clock.advance(pause_ms)
        gauges.note(shard, await queue.survey())
        return gauges.groups[queue.name].key_stalled_s()

    await add_due(queue, [f"m{n}" for n in range(20)], "moving", 2)
    # Without a lease, the tasks wait for a worker.
    assert [await stalled_after(each) for each in (0, 9_000)] == [0, 0]
    slow, quick = await queue.retrieve(2, lease_ms=600_000)
    for _ in range(3):
        queue.clock.advance(8_000)
        await queue.ack(quick)
        (quick,) = await queue.retrieve(2, lease_ms=600_000)
        assert await stalled_after(1_000) == 1
    await add_due(queue, ["s1", "s2"], "stuck")
    (stuck,) = await queue.retrieve(2, lease_ms=600_000)
    await queue.ack(quick)
    for expected_s in (9, 18, 27):
        assert await stalled_after(9_000) == expected_s
        await queue.extend(stuck)
        await queue.ack(slow)
        (slow,) = await queue.retrieve(1, lease_ms=600_000)
    await queue.cancel("s1", revoke=True)
    assert await stalled_after(0) == 0


async def test_a_shard_with_a_newly_full_key_is_scanned_again_sooner(queue):
    shard, gauges = Shard(queue.shard, 0, spread=False), ShardGauges(Metrics(), {}, 50)
    visitor = Visitor(
        queue.store, gauges, call=call, scan_interval_s=lambda: 3_000, challenges=lambda: False
    )

    async def thirds_until_the_next_scan():
        due_s = await visitor.scan(await queue.topic(), shard)
        return round((due_s - asyncio.get_running_loop().time()) / 1_000)

    await add_due(queue, "ab")
    assert await thirds_until_the_next_scan() == 3
    await queue.retrieve(lease_ms=3_600_000)
    assert await thirds_until_the_next_scan() == 1
    queue.clock.advance(1_000_000)
    assert await thirds_until_the_next_scan() == 3
