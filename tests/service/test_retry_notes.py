"""A retried Retrieve leases nothing new while the shard that has its leases is silent (G13)."""

import asyncio

import pytest

from ddq.errors import StoreMalformed, StoreUnreachable, Unavailable, WriteOutcomeUnknown
from ddq.store.pipeline.router import SlotMovingError
from tests.service.test_blocked_shards import A0, A1, play
from tests.support.shards import Mode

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
            assert (ids, took_s < 1.01) == ([], True)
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


def test_on_one_node_no_note_is_written_and_an_unconfirmed_shard_is_asked():
    async def scenario(store):
        store.nodes[A1] = store.nodes[A0]
        await lease_then_silence(store, Mode.UNCONFIRMED)
        store.shards[A1].ready = ["y"]
        assert (await store.take("a", request_id="r"))[0] == []
        assert not any(shard.notes for shard in store.shards.values())

    play(scenario)


def test_a_note_lasts_as_long_as_the_lease_and_an_empty_reply_leaves_none():
    async def scenario(store):
        await store.take("a", request_id="empty")
        store.shards[A0].ready = ["x"]
        await store.take("a", request_id="r", lease_s=90.0)
        await asyncio.sleep(0.001)
        assert [shard.notes for shard in store.shards.values()] == [{}, {"r": 90_000}]

    play(scenario)


@pytest.mark.parametrize("kind", [WriteOutcomeUnknown, StoreUnreachable])
def test_a_retry_leases_nothing_if_its_record_and_its_note_both_fail_to_load(kind):
    async def scenario(store):
        store.nodes[A1] = store.nodes[A0]
        await lease_then_silence(store, Mode.WELL)
        store.shards[A0].error, store.shards[A0].errors_left_count = kind("reset"), 3
        store.shards[A1].ready = ["y"]
        assert (await store.take("a", request_id="r"))[0] == []
        assert (await store.take("a", request_id="r"))[0] == ["x"]
        assert (await store.take("a", request_id="next"))[0] == ["y"]

    play(scenario)


@pytest.mark.parametrize("kind", [SlotMovingError, StoreMalformed])
def test_a_fault_of_one_shard_does_not_block_the_others_on_its_node(kind):
    async def scenario(store):
        store.nodes[A1] = store.nodes[A0]
        store.shards[A0].error = kind("only this shard")
        store.shards[A1].ready = ["y"]
        assert (await store.take("a", request_id="r"))[0] == ["y"]

    play(scenario)


@pytest.mark.parametrize("kind", [WriteOutcomeUnknown, StoreUnreachable])
@pytest.mark.parametrize("mode", [*SILENT, Mode.LOST])
def test_a_retry_finds_its_note_on_a_node_whose_connection_broke_once(mode, kind):
    async def scenario(store):
        await lease_then_silence(store, mode)
        (noted,) = (shard for shard in store.shards.values() if shard.notes)
        (third,) = (each for each in store.shards.values() if not (each.notes or each.records))
        noted.error, noted.errors_left_count = kind("reset"), 1
        third.ready = ["y"]
        for _ in range(2):
            assert (await store.take("a", request_id="r"))[0] == []
        assert (await store.take("a", request_id="next"))[0] == ["y"]

    play(scenario, a=3)
