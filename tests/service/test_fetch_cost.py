"""A declared first attempt queries few shards, and starves none."""

import asyncio
import itertools
from collections import Counter

import pytest

from ddq.server.delivery.shard_health import COUNTS_VALID_S
from ddq.store.hints import TopicHint
from ddq.store.schema.keys import ShardId
from tests.service.test_blocked_shards import A0, A1, play
from tests.service.test_silent_master import BOUND_S, stream
from tests.support.shards import FIRST, Mode

IDS = map(str, itertools.count())
LAYOUTS = pytest.mark.parametrize("layout", [{"a": 32}, dict.fromkeys("abcdefghijklmnop", 1)])


def prepare(store, masters_count, backlog=0):
    nodes = itertools.cycle([*store.nodes.values()][:masters_count])
    store.nodes = dict(zip(store.nodes, nodes, strict=False))
    for name, shard in store.shards.items():
        shard.ready = [name.tag] * backlog


async def fetch(store, **options):
    return await store.take(*store.topics, request_id=next(IDS), attempt=FIRST, **options)


@LAYOUTS
@pytest.mark.parametrize(("masters_count", "scripts_count"), [(1, 1), (3, 4)])
def test_a_backlog_is_served_in_turn_at_a_fixed_cost(layout, masters_count, scripts_count):
    async def scenario(store):
        prepare(store, masters_count, backlog=10)
        await fetch(store)
        store.asked.clear()
        served = Counter([(await fetch(store))[0][0] for _ in store.shards])
        assert served == {name.tag: 1 for name in store.shards}
        assert store.asked.total() == scripts_count * len(store.shards)
        assert sum(bool(shard.notes) for shard in store.shards.values()) == masters_count

    play(scenario, **layout)


def test_a_stream_queries_all_shards_only_for_its_first_reply():
    async def scenario(store):
        prepare(store, 1, backlog=1_000)
        async with stream(store, "a", credit=5_000) as delivered:
            await asyncio.sleep(0.1)
            assert (delivered.qsize(), store.asked.total()) == (5_000, 32 + 5)

    play(scenario, a=32)


@pytest.mark.parametrize("ready_at_s", [0.0, 0.5])
def test_a_long_poll_without_a_backlog_queries_only_the_hinted_shard(ready_at_s):
    async def scenario(store):
        prepare(store, 1)
        await fetch(store)
        store.asked.clear()
        asyncio.get_running_loop().call_later(ready_at_s, store.make_ready, A1, "x")
        await asyncio.sleep(0.1)
        assert (await fetch(store, wait_s=2.0, count=10))[0] == ["x"]
        assert store.asked == {A1: 1}

    play(scenario, a=32)


@pytest.mark.parametrize("is_announced", [False, True])
def test_a_task_without_a_hint_does_not_starve_behind_a_backlog(is_announced):
    async def scenario(store):
        prepare(store, 1)
        store.shards[A0].ready = ["backlog"] * 100
        await fetch(store)
        store.shards[A1].ready = ["x"]
        if is_announced:
            store.notifier.on_hint(TopicHint("a"))
        while (await fetch(store))[0] != ["x"]:  # noqa: ASYNC110 - a slow worker
            await asyncio.sleep(1.0)
        assert asyncio.get_running_loop().time() <= (0 if is_announced else COUNTS_VALID_S)

    play(scenario, a=32)


@pytest.mark.parametrize("wait_s", [0.0, 2.0])
def test_tasks_that_another_server_took_do_not_hide_the_rest(wait_s):
    async def scenario(store):
        prepare(store, 1, backlog=10)
        await fetch(store)
        prepare(store, 1)
        store.shards[ShardId("a", 20)].ready = ["x"]
        assert await fetch(store, wait_s=wait_s) == (["x"], 0.0)

    play(scenario, a=32)


def test_a_hint_that_overtakes_an_empty_reply_is_not_forgotten():
    async def scenario(store):
        prepare(store, 1)
        store.late_s = 0.05
        asyncio.get_running_loop().call_later(0.01, store.make_ready, A1, "x")
        assert (await fetch(store))[0] == []
        assert await fetch(store, wait_s=2.0) == (["x"], pytest.approx(0.05))

    play(scenario, a=32)


@pytest.mark.parametrize("masters_count", [2, 3])
def test_a_master_that_falls_silent_under_a_backlog_delays_no_fetch_for_long(masters_count):
    async def scenario(store):
        prepare(store, masters_count, backlog=10)
        await fetch(store)
        for name, shard in store.shards.items():
            if store.nodes[name] == store.nodes[A0]:
                shard.mode = Mode.HANGING
        for _ in range(20):
            ids, took_s = await fetch(store)
            assert (len(ids), took_s < BOUND_S) == (1, True)
        assert took_s == 0

    play(scenario, a=12)
