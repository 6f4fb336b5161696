"""A retried Retrieve leases nothing new while the shard that has its leases is silent (G13)."""

import asyncio
import itertools
from contextlib import suppress

import pytest

from ddq.errors import (
    InvalidArgument,
    StoreMalformed,
    StoreUnreachable,
    Unavailable,
    WriteOutcomeUnknown,
)
from tests.service.test_blocked_shards import A0, A1, play
from tests.service.test_fetch_cost import prepare
from tests.support.shards import FIRST, RETRY, Mode

SILENT = [Mode.AWAY, Mode.HANGING, Mode.MOVING, Mode.UNCONFIRMED]


async def lease_then_silence(store, mode):
    store.shards[A0].ready = ["x"]
    assert (await store.take("a", request_id="r"))[0] == ["x"]
    await asyncio.sleep(0.001)
    store.shards[A0].mode = mode


@pytest.mark.parametrize("mode", SILENT)
def test_a_retry_leaves_the_tasks_of_other_shards_to_the_next_request(mode):
    async def scenario(store):
        await lease_then_silence(store, mode)
        store.shards[A1].ready = ["y"]
        for _ in range(2):  # The second retry finds the shard marked absent.
            ids, took_s = await store.take("a", request_id="r", wait_s=5.0)
            assert (ids, took_s < 1.21) == ([], True)
        assert await store.take("a", request_id="next") == (["y"], 0.0)

    play(scenario)


@pytest.mark.parametrize("mode", SILENT)
def test_with_no_other_task_a_retry_fails_until_it_can_get_its_leases(mode):
    async def scenario(store):
        await lease_then_silence(store, mode)
        asyncio.get_running_loop().call_later(3.0, store.make_ready, A1, "y")
        with pytest.raises(Unavailable):
            await store.take("a", request_id="r", wait_s=5.0)
        store.shards[A0].mode = Mode.WELL
        await asyncio.sleep(5.0)
        assert (await store.take("a", request_id="r"))[0] == ["x"]

    play(scenario)


def test_a_lease_with_an_unknown_outcome_is_noted_too():
    async def scenario(store):
        store.shards[A0].ready, store.shards[A0].lost_answers_count = ["x"], 1
        with pytest.raises(WriteOutcomeUnknown):
            await store.take("a", request_id="r")
        store.shards[A0].error, store.shards[A0].errors_left_count = StoreUnreachable("down"), None
        store.shards[A1].ready = ["y"]
        await asyncio.sleep(0.001)
        assert (await store.take("a", request_id="r"))[0] == []

    play(scenario)


def leased_count(store):
    return sum(len(each) for shard in store.shards.values() for each in shard.records.values())


@pytest.mark.slow
@pytest.mark.parametrize("masters_count", [1, 2, 3])
@pytest.mark.parametrize("mode", [Mode.AWAY, Mode.LOST])
def test_two_attempts_lease_one_task_whichever_shards_each_reaches(mode, masters_count):
    for outages in itertools.product(itertools.product([Mode.WELL, mode], repeat=3), repeat=2):

        async def scenario(store, outages=outages):
            nodes = itertools.cycle([*store.nodes.values()][:masters_count])
            store.nodes = dict(zip(store.nodes, nodes, strict=False))
            for modes in (*outages, [Mode.WELL] * 3):
                for shard, its_mode in zip(store.shards.values(), modes, strict=True):
                    shard.mode, shard.ready = its_mode, ["x"]
                await asyncio.sleep(2.0)
                with suppress(Unavailable):
                    await store.take("a", request_id="r")
            assert leased_count(store) == 1, outages

        play(scenario)


def test_two_attempts_that_wait_at_the_same_time_lease_one_task():
    async def scenario(store):
        attempts = asyncio.gather(*(store.take("a", request_id="r", wait_s=5.0) for _ in "12"))
        await asyncio.sleep(1.0)
        store.make_ready(A0, "x")
        store.make_ready(A1, "y")
        await attempts
        assert leased_count(store) == 1

    play(scenario)


def test_the_attempt_that_loses_the_claim_returns_the_lease_of_the_other():
    async def scenario(store):
        async def slow_lease(*args, **options):
            await asyncio.sleep(0.01 * options["max_tasks"])
            return await store._retrieve(*args, **options)

        store._store.jobs.retrieve, store.shards[A0].ready = slow_lease, ["x"]
        servers = store, store.with_another_server()
        replies = await asyncio.gather(*(each.take("a", request_id="r") for each in servers))
        assert [ids for ids, _ in replies] == [["x"], ["x"]]

    play(scenario)


def test_a_note_lasts_as_long_as_the_lease_and_an_empty_reply_leaves_none():
    async def scenario(store):
        asyncio.get_running_loop().call_later(0.5, store.notifier.notify, A0, 1)
        await store.take("a", request_id="r", wait_s=1.0)
        assert not any(shard.notes for shard in store.shards.values())
        store.shards[A0].ready = ["x"]
        assert (await store.take("a", request_id="r", lease_s=90.0))[0] == ["x"]
        assert [shard.notes["r"][1] for shard in store.shards.values()] == [90_000] * 3

    play(scenario)


def test_of_two_masters_only_that_of_the_witness_is_needed():
    async def scenario(store):
        store.shards[A0].ready, store.shards[A1].ready = ["x"], ["y"]
        store.shards[A1].mode = Mode.MOVING
        assert await store.take("a", request_id="r") == (["x"], 0.0)
        store.shards[A0].mode, store.shards[A1].mode = Mode.MOVING, Mode.WELL
        await asyncio.sleep(1.0)
        with pytest.raises(StoreUnreachable, match="could not rule out that request 'next'"):
            await store.take("a", request_id="next")
        assert await store.take("a", request_id="new", attempt=FIRST) == (["y"], 0.0)

    play(scenario, a=2)


def test_a_damaged_witness_does_not_block_the_other_shards():
    async def scenario(store):
        store.shards[A0].error, store.shards[A1].ready = StoreMalformed("damaged"), ["y"]
        assert (await store.take("a", request_id="r"))[0] == ["y"]

    play(scenario, a=2)


def test_a_possible_retry_leases_nothing_while_one_of_its_topics_is_unknown():
    async def scenario(store):
        store.registry.mode, store.shards[A0].ready = Mode.AWAY, ["x"]
        with pytest.raises(StoreUnreachable):
            await store.take("a", "unknown", request_id="r")
        assert leased_count(store) == 0

    play(scenario, a=1)


@pytest.mark.parametrize("kind", [WriteOutcomeUnknown, StoreUnreachable])
@pytest.mark.parametrize("mode", [*SILENT, Mode.LOST])
def test_a_retry_finds_its_note_on_a_node_whose_connection_broke_once(mode, kind):
    async def scenario(store):
        await lease_then_silence(store, mode)
        _, noted, third = store.shards.values()
        noted.error, noted.errors_left_count = kind("reset"), 1
        third.ready = ["y"]
        for _ in range(2):
            assert (await store.take("a", request_id="r"))[0] == []
        assert (await store.take("a", request_id="next"))[0] == ["y"]

    play(scenario)


def test_a_first_attempt_that_arrives_after_its_retry_is_the_only_one_to_lease():
    async def scenario(store):
        store.shards[A0].ready, store.shards[A1].ready = ["x"], ["y"]
        for attempt, ids in ((RETRY, []), (FIRST, ["x"]), (FIRST, ["x"]), (RETRY, ["x"])):
            assert await store.take("a", request_id="r", attempt=attempt, wait_s=5.0) == (ids, 0.0)
        with pytest.raises(InvalidArgument, match="request_id"):
            await store.take("a", attempt=RETRY)

    play(scenario)


@pytest.mark.parametrize("master_returns", [False, True])
def test_a_declared_retry_waits_for_its_leases_until_another_task_is_ready(master_returns):
    async def scenario(store):
        await lease_then_silence(store, Mode.MOVING)
        retry = asyncio.create_task(store.take("a", request_id="r", attempt=RETRY, wait_s=9.0))
        await asyncio.sleep(2.5)
        if master_returns:
            store.shards[A0].mode = Mode.WELL
        else:
            store.make_ready(A1, "y")
        ids, took_s = await retry
        assert (ids, round(took_s, 2)) == ((["x"], 3.0) if master_returns else ([], 2.5))

    play(scenario)


def test_an_undeclared_recovery_of_a_streamed_reply_leases_nothing_beside_a_silent_shard():
    async def scenario(store):
        store.shards[A0].ready = ["x"]
        await store.take("a", request_id="stream/2", attempt=FIRST)
        store.shards[A0].mode, store.shards[A1].ready = Mode.AWAY, ["y"]
        assert (await store.take("a", request_id="stream/2"))[0] == []

    play(scenario)


@pytest.mark.parametrize("masters_count", [1, 2, 3])
@pytest.mark.parametrize("backlog", [0, 10])
def test_a_first_attempt_that_a_proxy_repeats_gets_all_its_leases_at_once(masters_count, backlog):
    async def scenario(store):
        prepare(store, masters_count, backlog=1)
        request = {"request_id": "r", "attempt": FIRST, "count": 5, "wait_s": 9.0}
        leased, _ = await store.take("a", **request)
        prepare(store, masters_count, backlog)
        other = store.with_another_server()
        await other.take("a")  # The other server now knows which shards have tasks.
        ids, took_s = await other.take("a", **request)
        assert (sorted(ids), leased_count(store), took_s < 0.1) == (sorted(leased), 5, True)

    play(scenario, a=8)


def test_two_copies_of_a_first_attempt_that_wait_at_the_same_time_lease_one_task():
    async def scenario(store):
        servers = store, store.with_another_server()
        copies = [each.take("a", request_id="r", attempt=FIRST, wait_s=5.0) for each in servers]
        for server, shard in zip(servers, (A0, A1), strict=True):
            asyncio.get_running_loop().call_later(1.0, server.make_ready, shard, shard.tag)
        (first, _), (second, _) = await asyncio.gather(*copies)
        assert (first, leased_count(store)) == (second, 1)

    play(scenario)


@pytest.mark.parametrize("mode", [*SILENT, Mode.LOST])
def test_a_first_attempt_leases_although_its_witness_has_just_failed(mode):
    async def scenario(store):
        call = asyncio.create_task(store.take("a", request_id="r", attempt=FIRST, wait_s=5.0))
        await asyncio.sleep(1.0)
        store.shards[A0].mode = mode
        store.make_ready(A1, "y")
        ids, took_s = await call
        assert (ids, took_s < 1.11) == (["y"], True)

    play(scenario, a=2)
