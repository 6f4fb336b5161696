"""Level 3 without a fault: how leadership moves between schedulers; no safety depends on it."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest

from ddq.scheduler import Scheduler
from ddq.scheduler.table import rank
from tests.profiles import seeds
from tests.stateful.deployment import SETTINGS, SHARD, START_MS
from tests.stateful.quiet import LATE_MAX_MS, lateness_ms, promotions, quiet, run_until_sent

LEASE_MS = SETTINGS["leader_lease_ms"]
LEASE_S = LEASE_MS / 1_000
INTERVAL_S = 0.01


def busy(it, count):
    """Make a task due every now and then, so that the shard always has a leader."""

    async def produce(client):
        for number in range(count):
            await client.add(f"task{number}", 5)
            await asyncio.sleep(INTERVAL_S)

    it.spawn("producer", produce(it.client("producer")))


def held(it, number):
    """Return the leadership that a scheduler believes to hold."""
    (shard,) = it.shards(number)
    return shard.leadership


def leader(it):
    """Return the number of the scheduler that leads according to the store."""
    nonce = it.command("HGET", "control", "nonce")
    leaders = [n for n in it.schedulers if (by := held(it, n)) is not None and by.nonce == nonce]
    assert len(leaders) == 1, "G12 one leader"
    return leaders[0]


def outranking(it):
    """Return the number of the scheduler with the higher rank on the shard."""
    return max(it.schedulers, key=lambda number: rank(it.schedulers[number]._table._name, SHARD))


def assert_on_time(it, count, limit_ms=LATE_MAX_MS):
    late_ms = [entry.at_ms - entry.due_ms for entry in promotions(it)]
    assert len(late_ms) == count
    assert max(late_ms) <= limit_ms, f"G6 bounded lateness: {late_ms}"


@pytest.mark.parametrize("first", [1, 2])
def test_a_busy_shard_goes_to_who_outranks_its_leader_and_stays_there(engine, first):
    """With many shards each scheduler outranks the others on its part of them."""
    with quiet(engine) as it:
        it.start_scheduler(first)
        busy(it, 50)
        it.loop.run(0.1)
        it.start_scheduler(3 - first)
        it.loop.run(0.1 + LEASE_S / 2)
        assert leader(it) == first, "who has just started takes no shard from another"
        it.loop.run(0.6)
        assert leader(it) == outranking(it)
        assert len({entry.epoch for entry in promotions(it)}) == 1 + (first != outranking(it))
        assert_on_time(it, 50)


@pytest.mark.parametrize("seed", seeds(20))
def test_a_leader_that_stops_hands_over_at_once(engine, seed):
    """The other one does not wait for the lease to run out, though a reply said when that is: also
    if nothing is due then, and if the hint comes before the reply that says so."""
    with quiet(engine, seed) as it:
        stops = {number: it.start_scheduler(number) for number in (1, 2)}
        busy(it, 60)
        it.loop.run(0.3)
        old = leader(it)
        run_until_sent(it, f"scheduler{3 - old}", "acquire")
        it.loop.run(it.loop.now_s + 0.001 * (seed % 2))
        # A reply asks it to come back in a lease. For even seeds, that reply is still to come.
        stops[old].set()
        it.loop.run(it.loop.now_s + LEASE_S / 2)
        assert leader(it) == 3 - old
        it.loop.run(1.0)
        assert_on_time(it, 60)


def test_a_scheduler_that_does_not_lead_asks_once_a_lease(engine):
    """Not at each task that becomes due: else each scheduler costs as much as the leader."""
    with quiet(engine) as it:
        for number in (1, 2):
            it.start_scheduler(number)
        it.loop.run(0.05)
        busy(it, 80)
        it.loop.run(0.2)
        other = f"scheduler{3 - leader(it)}"
        before = it.sent[other, "acquire"]
        it.loop.run(0.8)
        # The leader renews its lease with each task, so a reply names up to an interval less.
        assert 1 <= it.sent[other, "acquire"] - before <= 1 + 0.6 / (LEASE_S - INTERVAL_S)


def test_an_idle_shard_has_no_leader_and_is_taken_when_work_is_due(engine):
    """A leadership that is not used lapses by itself: it costs no command to keep or to give up."""
    with quiet(engine) as it:
        for number in (1, 2):
            it.start_scheduler(number)
        it.loop.run(5.0)
        assert sum(count for (_, script), count in it.sent.items() if script == "acquire") == 0
        busy(it, 1)
        it.loop.run(5.1)
        leader(it)
        ran = sum(it.sent.values())
        it.loop.run(30.0)
        assert sum(it.sent.values()) == ran


def test_a_scheduler_whose_clock_is_off_does_not_keep_its_shard(engine):
    """It could not tell what is due, and must not keep others from it: it prolongs no leadership,
    moves nothing, and is deposed when its clock is right again."""
    with quiet(engine) as it:
        for number in (1, 2):
            it.start_scheduler(number)
        busy(it, 60)
        it.loop.run(0.2)
        off = leader(it)
        it.world.clock_errors_s[f"scheduler{off}"] = 2 * it.world.settings.max_clock_skew_ms / 1_000
        before = it.sent[f"scheduler{off}", "promote"]
        it.loop.run(0.7)
        assert leader(it) == 3 - off
        assert it.sent[f"scheduler{off}", "promote"] > before
        it.world.clock_errors_s.clear()
        it.loop.run(1.5)
        assert leader(it) == 3 - off
        assert_on_time(it, 60, LEASE_MS + 50)


def test_a_leader_goes_on_where_it_was_after_the_store_stood_still(engine):
    """The answer is late by more than the accepted skew, and its lease still runs: were it to
    forget by what it leads, it would be kept out by its own lease."""
    with quiet(engine) as it:
        it.start_scheduler(leader_lease_ms=30_000, max_clock_skew_ms=50)
        busy(it, 80)
        it.loop.run(0.2)
        run_until_sent(it, "scheduler1", "promote")
        before, back_s = held(it, 1), it.loop.now_s + 0.3
        it.world.leader.node.process.hold(back_s)
        it.loop.run(2.0)
        assert held(it, 1) == before
        promoted = promotions(it)
        assert len(promoted) == 80
        back_ms = START_MS + round(back_s * 1_000)
        late_ms = [entry.at_ms - max(entry.due_ms, back_ms) for entry in promoted]
        assert max(late_ms) <= LATE_MAX_MS, f"G6 bounded lateness: {late_ms}"


def test_a_stopping_scheduler_leaves_the_rest_of_a_backlog_to_others(engine):
    """Else it would last for as long as new tasks keep coming."""
    with quiet(engine) as it:
        client = it.client("flood")
        for number in range(30):
            it.finish(client.add(f"flood{number}", 0))
        it.loop.run(0.05)
        stop = it.start_scheduler()
        for _ in range(3):
            run_until_sent(it, "scheduler1", "promote")
        stop.set()
        it.loop.run(0.06)
        assert it.sent["scheduler1", "promote"] <= 4
        assert it.sent["scheduler1", "resign"] == 1
        assert it.command("HGET", "control", "nonce") is None


@pytest.mark.parametrize("sweep_s", [0.3, 0.7, 1.1])
def test_a_sweep_is_one_survey_and_nothing_else(engine, sweep_s):
    """Whatever the clock's fractions round to: else it asks again and again until time moves on."""
    with (
        quiet(engine) as it,
        mock.patch.object(Scheduler, "_sweep_s", property(lambda _: sweep_s)),
    ):
        busy(it, 1)
        it.start_scheduler(1)
        it.loop.run(1.0)
        before = it.sent.copy()
        it.loop.run(101.0)
        ran = {script: n for (_, script), n in (it.sent - before).items()}
        assert ran.keys() == {"survey"}
        assert ran["survey"] == pytest.approx(100 / sweep_s, rel=0.03)


def test_a_scheduler_that_lost_a_shard_still_knows_when_it_is_due(engine):
    """If its successor dies, no other scheduler would know, until the next scan."""
    with quiet(engine) as it:
        it.start_scheduler(1)
        it.loop.run(0.01)
        client = it.client("client")
        # In the order of their due times, so that the first one alone is announced.
        for name, delay_ms in {"a": 100, "b": 800, "c": 1_500, "d": 3_000}.items():
            it.finish(client.add(name, delay_ms))
        it.loop.run(0.15)
        it.start_scheduler(2)
        it.loop.run(2.0)
        assert leader(it) == outranking(it) == 2
        it.world.processes["scheduler2"].kill()
        it.loop.run(30.0)
        late_ms = lateness_ms(it)
        assert late_ms.keys() == set("abcd")
        assert max(late_ms.values()) <= LEASE_MS + 60
