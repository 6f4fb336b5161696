"""A detected loss stays detected until an operator accepts it."""

import asyncio

import pytest

from ddq.cli import main
from ddq.config import Settings
from ddq.errors import StoreUnreachable
from ddq.store.pipeline import rollback
from ddq.store.runtime import all_shards
from ddq.store.schema.keys import TOPICS_CONFIRMED
from ddq.task import Durability
from tests.support.queue import Queue, call, error_of
from tests.support.store import CLOCK_KEY

HOUR_MS = 3_600_000


def snapshot(queue):
    """Return a function that puts the store back to its present state."""
    client = queue.server.sync
    dumps = {key: client.dump(key) for key in client.keys("*") if key != CLOCK_KEY.encode()}

    def roll_back():
        flush(queue)
        for key, dump in dumps.items():
            client.restore(key, 0, dump)

    return roll_back


def flush(queue):
    queue.server.sync.flushdb()
    queue.clock.advance(1)


async def accept(queue, *flags):
    arguments = ["store", "accept-rollback", "--yes", "--store", queue.server.url, *flags]
    return await asyncio.to_thread(main, arguments)


async def assert_rejected(request):
    assert (await error_of(request)).reason == "ROLLBACK_DETECTED"


@pytest.fixture
async def rolled_back(queue):
    await queue.add("kept")
    roll_back = snapshot(queue)
    await queue.add("lost")
    roll_back()
    return queue


@pytest.mark.parametrize("hours", [1.1, 3, 100])
async def test_a_loss_is_detected_by_a_process_that_was_idle(rolled_back, hours):
    rolled_back.clock.advance(int(hours * HOUR_MS))
    await assert_rejected(rolled_back.add("a"))


@pytest.mark.parametrize("hours", [1.1, 100])
async def test_a_flush_is_detected_by_a_process_that_was_idle(queue, hours):
    await queue.add("lost")
    flush(queue)
    queue.clock.advance(int(hours * HOUR_MS))
    await assert_rejected(queue.store.topics.load("jobs", call()))
    await assert_rejected(queue.add("a"))


async def test_a_call_that_was_queued_before_the_lost_write_detects_the_loss(queue, monkeypatch):
    """Otherwise that call raises the store's counter over the gap, and hides the loss for good."""
    await queue.add("kept")
    roll_back = snapshot(queue)
    route, is_queued, may_send = queue.store.scripts.route, asyncio.Event(), asyncio.Event()

    async def hold_the_first_call(*arguments, **options):
        if not is_queued.is_set():
            is_queued.set()
            await may_send.wait()
        return await route(*arguments, **options)

    monkeypatch.setattr(queue.store.scripts, "route", hold_the_first_call)
    queued = asyncio.create_task(queue.add("queued"))
    await is_queued.wait()
    await queue.add("lost")
    roll_back()
    may_send.set()
    await assert_rejected(queued)


async def test_a_removed_counter_is_no_loss_and_detects_the_next_one(queue, open_store_here):
    await queue.add("a")
    queue.clock.advance(3 * HOUR_MS)
    for name in "bc":
        await Queue(open_store_here()).add(name)
    await queue.topic()
    await queue.add("d")
    await queue.add("e")
    roll_back = snapshot(queue)
    await queue.add("lost")
    roll_back()
    await assert_rejected(queue.add("f"))


async def test_a_counter_that_was_removed_while_all_clocks_were_ahead_is_no_loss(
    queue, open_store_here
):
    await queue.add("a")
    queue.clock.advance(3 * HOUR_MS)
    for name in "bc":
        await Queue(open_store_here()).add(name)
    queue.clock.advance(-3 * HOUR_MS)
    await queue.store.recovery_api.reset_clock(
        await queue.topic(), all_shards.operator_call(queue.store)
    )
    await queue.add("d")


async def test_a_detected_loss_outlasts_hours_and_the_process(rolled_back, open_store_here):
    await assert_rejected(rolled_back.add("a"))
    for _ in range(3):
        rolled_back.clock.advance(3 * HOUR_MS)
        restarted = Queue(open_store_here())
        await assert_rejected(restarted.add("a"))
        await assert_rejected(rolled_back.add("a"))
    for run in range(2):
        assert await accept(rolled_back) == 0
        await restarted.add(f"a{run}")
        await rolled_back.add(f"b{run}")


async def test_a_second_loss_is_detected_and_accepted_by_a_clock_that_is_behind(rolled_back):
    roll_back, api = snapshot(rolled_back), rolled_back.store.recovery_api
    rolled_back.clock.set_apart(HOUR_MS)
    await api.accept_rollback(
        await rolled_back.topic(), all_shards.operator_call(rolled_back.store)
    )
    rolled_back.clock.set_apart(0)
    await rolled_back.add("lost too")
    roll_back()
    await assert_rejected(rolled_back.add("a"))
    assert await accept(rolled_back) == 0
    await rolled_back.add("a")


@pytest.mark.parametrize("flags", [(), ("--topic", "jobs")])
async def test_a_flush_stays_detected_and_can_be_accepted(queue, open_store_here, flags):
    idle = Queue(queue.controlled_store, "idle")
    await queue.add("lost")
    await idle.add("lost")
    flush(queue)
    await assert_rejected(queue.add("a"))
    restarted = Queue(open_store_here())
    # A server must still start: an embedded store is reachable only while its server runs.
    await restarted.store.topics.version(call())
    await assert_rejected(restarted.add("a"))
    for _ in range(2):
        assert await accept(queue, *flags) == 0
    assert not queue.server.sync.hexists(TOPICS_CONFIRMED, "lost")
    for each, name in ((queue, "a"), (restarted, "b"), (idle, "c")):
        assert (await each.add(name)).created


async def test_a_new_process_can_accept_a_loss_with_a_confirmed_call(rolled_back, open_store_here):
    await assert_rejected(rolled_back.add("a"))
    rolled_back.server.sync.hset(TOPICS_CONFIRMED, "lost", 1)
    api = open_store_here().store.recovery_api
    await api.accept_rollback_of_registry(call())
    await api.accept_rollback(await rolled_back.topic(), call())
    await rolled_back.add("a")


async def test_a_flush_is_not_accepted_silently_where_the_registry_is_fast(open_store_here):
    await Queue(open_store_here()).create(durability=Durability.QUORUM)
    queue = Queue(open_store_here(settings=Settings(durability="fast")))
    await queue.add("lost")
    flush(queue)
    for _ in range(2):
        await assert_rejected(queue.add("a"))
    assert await accept(queue) == 0
    await queue.add("a")


async def test_accepting_one_topic_leaves_the_others_rejected(queue, capfd):
    other = Queue(queue.controlled_store, "other")
    await other.create()
    roll_back = snapshot(queue)
    await queue.add("lost")
    await other.add("lost")
    roll_back()
    await assert_rejected(other.add("a"))
    assert await accept(queue, "--topic", "jobs") == 0
    await queue.add("a")
    await assert_rejected(other.add("a"))
    assert await accept(queue, "--topic", "typo") == 3
    assert "without --topic" in capfd.readouterr().err


async def test_a_failed_shard_is_reported_and_does_not_stop_the_others(rolled_back, capfd):
    damaged = Queue(rolled_back.controlled_store, "damaged")
    await damaged.create()
    damaged.server.sync.hset(damaged.key("control"), "sequence", "many")
    assert await accept(rolled_back) == 1
    assert "1 of 2 shards failed ({damaged})" in capfd.readouterr().err
    await rolled_back.add("a")


async def test_an_interrupted_run_resumes_and_each_shard_has_its_own_deadline(
    controlled_store, monkeypatch
):
    monkeypatch.setattr(all_shards, "BATCH_COUNT", 2)
    topics = [await Queue(controlled_store, name).create() for name in "abcdef"]
    visited, deadlines, shown = [], [], []

    async def step(topic, _, own):
        visited.append(topic.name)
        deadlines.append(own.deadline_s)

    def interrupt(done, _):
        if done == 4:
            raise StoreUnreachable("interrupted")

    async def run(progress):
        visited.clear()
        await all_shards.on_all_shards(controlled_store.store, topics, step, progress, bookmark="x")
        return "".join(visited)

    await error_of(run(interrupt))
    assert deadlines[0] < deadlines[2]
    assert await run(lambda *counts: shown.append(counts)) == "cdefab"
    assert shown == [(2, 6), (4, 6), (6, 6)]
    assert await run(lambda *_: None) == "abcdef"


def test_a_full_ledger_forgets_its_oldest_scopes(monkeypatch):
    monkeypatch.setattr(rollback, "SCOPES_MAX_COUNT", 4)
    ledger = rollback.Ledger("name")
    for number in range(5):
        ledger.confirm(bytes([number]), 1, 0, store_ms=number)
    assert list(ledger.confirmed) == [b"\x02", b"\x03", b"\x04"]
