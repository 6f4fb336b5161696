"""Level 3 without a fault: commands take no time, so what is late was slept through (G6).

There is no sweep in here: a scheduler that neither its own knowledge nor a hint wakes sleeps on.
"""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from ddq.store.hints import Reset
from tests.profiles import seeds
from tests.stateful.deployment import START_MS, TOPIC
from tests.stateful.quiet import LATE_MAX_MS, lateness_ms, quiet, run_until_sent

END_S = 1.0


def assert_on_time(entries, expiries_ms):
    """Require each promotion when it was due, and each expiry when its lease was over."""
    for entry in entries:
        if entry.op in {"promote", "expire"}:
            due_ms = entry.due_ms if entry.op == "promote" else expiries_ms[entry.attempt]
            late_ms = entry.at_ms - due_ms
            assert 0 <= late_ms <= LATE_MAX_MS, f"G6 bounded lateness: {late_ms} ms: {entry}"


def reset_hints(it):
    """Tell the scheduler that it may have missed hints, as after a new subscription."""
    it.world.processes["scheduler1"].soon(it.schedulers[1].on_hint, Reset())


def test_a_scheduler_remembers_times_from_replies_without_a_hint(engine):
    """Due times and expiries come with each answer of the store."""
    with quiet(engine, hints=False) as it:
        client = it.client("client")
        it.finish(client.add("x", 20))
        it.finish(client.add("y", 60))
        it.start_scheduler()
        it.loop.run(0.040)
        it.finish(client.lease())
        (lease,) = it.history().ops[-1].reply.leases
        it.loop.run(END_S)
        entries = it.journal().entries
        assert [entry.op for entry in entries] == [
            "enqueue", "enqueue", "promote", "lease", "promote", "expire", "promote",
        ]  # fmt: skip
        assert_on_time(entries, {lease.attempt: lease.expire_ms})
        assert entries[0].due_ms < START_MS + 40


@pytest.mark.parametrize("schedulers", [1, 2])
def test_hints_wake_a_scheduler_whatever_it_is_doing(engine, schedulers):
    """Also while it is in the middle of a visit, or another one leads."""

    async def produce(client, random):
        for number in range(3):
            await asyncio.sleep(random.choice((0.0, 0.0, 0.01, 0.1)))
            await client.add(f"{client.process}{number}", random.choice((0, 0, 10, 100, 150)))

    for seed in seeds(40):
        random = Random(seed)
        with quiet(engine, seed) as it:
            for number in range(schedulers):
                it.start_scheduler(number)
            for name in "ab":
                it.spawn(name, produce(it.client(name), random))
            it.loop.run(END_S)
            entries = it.journal().entries
            promoted = [entry.id for entry in entries if entry.op == "promote"]
            assert len(promoted) == 6, f"G6 bounded lateness: only {promoted} are ready"
            if schedulers == 1:
                assert_on_time(entries, {})


def test_expired_leases_are_not_starved_by_a_flood(engine):
    """Promotion and reaping take turns: a long backlog keeps no expired lease waiting."""
    with quiet(engine) as it:
        client = it.client("client")
        for number in range(2):
            it.finish(client.add(f"held{number}", 0))
        it.start_scheduler()
        it.loop.run(0.01)
        expiry = it.finish(client.lease())[0].expire_time
        for number in range(8):
            it.finish(client.enqueue(TOPIC, task_id=f"flood{number}", due=expiry))
        it.loop.run(END_S)
        moves = [
            "flood" if entry.id.startswith("flood") else "expiry"
            for entry in it.journal().entries
            if entry.op == "expire" or (entry.op == "promote" and "flood" in entry.id)
        ]
        assert sorted(moves) == ["expiry"] * 2 + ["flood"] * 8
        assert "expiry" not in moves[5:], f"G6 bounded lateness: {moves}"


def test_after_lost_hints_everything_is_looked_at(engine):
    """As when the connection that hints come by was made again."""
    with quiet(engine, hints=False) as it:
        it.start_scheduler()
        it.loop.run(0.01)
        it.finish(it.client("client").add("x", 0))
        it.loop.run(0.05)
        assert not lateness_ms(it), "there was no hint"
        reset_hints(it)
        it.loop.run(0.06)
        assert list(lateness_ms(it)) == ["x"]


def test_hints_that_are_lost_during_a_visit_lead_to_another_one(engine):
    with quiet(engine) as it:
        it.start_scheduler()
        it.loop.run(0.01)
        surveys = it.sent["scheduler1", "survey"]
        it.spawn("client", it.client("client").add("x", 0))
        run_until_sent(it, "scheduler1", "acquire")
        reset_hints(it)
        it.loop.run(0.02)
        assert it.sent["scheduler1", "survey"] == surveys + 1
        assert list(lateness_ms(it)) == ["x"]


def test_shards_of_a_topic_that_has_gone_are_forgotten(engine):
    """Else they are asked for until the process ends."""
    with quiet(engine) as it:
        it.start_scheduler()
        it.loop.run(0.01)
        assert len(it.shards()) == 1
        it.finish(it.client("operator").delete_topic(TOPIC))
        it.loop.run(0.02)
        reset_hints(it)
        it.loop.run(0.03)
        assert not it.shards()


def test_a_failure_after_a_success_waits_as_a_first_one(engine):
    """Otherwise a scheduler that has run for long would be slow to come back."""
    with quiet(engine) as it:
        it.start_scheduler()
        it.loop.run(0.1)
        failures_left = 0

        def fail(end, message):
            nonlocal failures_left
            if failures_left and end.process.name == "scheduler1" and it.scripts_in(end, message):
                failures_left -= 1
                end.reset()

        it.network.interceptors.append(fail)
        for failures_count in (4, 1):
            failures_left = failures_count
            it.finish(it.client("client").add(f"x{failures_count}", 0))
            it.loop.run(it.loop.now_s + 10)
        late_ms = lateness_ms(it)
        assert 700 <= late_ms["x4"] <= 900, "0.1 + 0.2 + 0.25 + 0.25 s"
        assert 90 <= late_ms["x1"] <= 120, f"G6 bounded lateness: {late_ms}"
