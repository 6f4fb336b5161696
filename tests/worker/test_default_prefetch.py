"""The computed prefetch, in the model's world: when a default worker holds tasks, and how many."""

import math

import pytest

from ddq.client import TopicSettings
from tests.worker import invariants, network
from tests.worker.machine import finish
from tests.worker.world import World

SLOTS = 4
SHORT_S = 0.002
"""The slots then start 40 tasks in 20 ms."""


@pytest.fixture
def world(stateful_socket):
    with World(stateful_socket) as made:
        made.create_topic("free", TopicSettings())
        yield made
        finish(made)


def start(world, *topics, **options):
    return world.start({"topics": topics or ("free",), "concurrency": SLOTS, **options})


def backlog(world, count=400, duration_s=SHORT_S, topic="free", **options):
    world.enqueue(topic, count, duration_s, **{"attempts": 3, **options})
    world.clock.run(0.1)


def most_held(world, since_s=0.0):
    """Return the largest number of leases whose handlers had not finished."""
    own = invariants.deliveries(world)
    spans = [(each.leased_s, min(each.ended_s, each.given_up_s)) for each in own]
    moments = {begin_s for begin_s, _ in spans if begin_s >= since_s}
    return max(sum(begin_s <= at_s < end_s for begin_s, end_s in spans) for at_s in moments)


def released(world):
    return [each for each in invariants.deliveries(world) if each.given_up_s < math.inf]


def test_a_backlog_of_short_tasks_is_prefetched_for_20_ms_and_a_round_trip(world):
    backlog(world, 1_000)
    start(world)
    world.clock.run(2)
    assert SLOTS + 30 <= most_held(world) <= SLOTS + 42 + 2 * network.LATENCY_S * SLOTS / SHORT_S
    assert len(invariants.starts(world)) == len(invariants.deliveries(world)) == 1_000


def test_a_round_trip_of_over_20_ms_does_not_starve_the_slots(world, monkeypatch):
    monkeypatch.setattr(network, "LATENCY_S", 0.012)
    backlog(world, 1_000)
    start(world)
    world.clock.run(2.5)
    assert len(invariants.starts(world)) == 1_000
    assert not released(world)


@pytest.mark.parametrize(
    ("tasks", "options"),
    [
        ({}, {"prefetch": 0}),
        ({"duration_s": 0.03}, {"concurrency": 40}),
        ({"attempts": 1}, {}),
        ({"expire_s": 80}, {}),
    ],
    ids=["turned off", "slow handlers", "no attempt to spare", "near deadline"],
)
def test_a_backlog_is_not_prefetched(world, tasks, options):
    backlog(world, **tasks)
    process = start(world, **options)
    world.clock.run(2)
    assert most_held(world) == process.options["concurrency"]


def test_a_task_near_its_deadline_that_arrives_for_old_credit_does_not_wait(world):
    backlog(world, 200)
    backlog(world, SLOTS, 1)
    backlog(world, 60, expire_s=80)
    start(world)
    world.clock.run(5)
    waits_s = [each.given_up_s - each.leased_s for each in released(world)]
    assert 0 < max(waits_s) < 0.05


def test_a_distant_deadline_does_not_prevent_prefetch(world):
    backlog(world, expire_s=3_600)
    start(world)
    world.clock.run(2)
    assert most_held(world) > 2 * SLOTS


def test_prefetch_returns_some_time_after_a_last_attempt(world):
    backlog(world, 1, attempts=1)
    start(world)
    world.clock.run(9)
    backlog(world)
    assert most_held(world) == SLOTS
    world.clock.run(2)
    backlog(world)
    assert most_held(world) > 2 * SLOTS


@pytest.mark.parametrize("limit", [{"max_leased": 100}, {"max_leases_per_second": 10_000}])
def test_one_topic_with_limits_turns_prefetch_off(world, limit):
    world.create_topic("limited", TopicSettings(**limit))
    backlog(world, 100, topic="limited")
    backlog(world)
    start(world, "free", "limited")
    world.clock.run(2)
    assert most_held(world) == SLOTS


def test_short_tasks_without_a_backlog_leave_no_credit_for_slow_ones(world):
    start(world)
    world.clock.run(1)
    for _ in range(100):
        world.enqueue("free", 2, attempts=3)
    backlog(world, 20, 1)
    assert most_held(world) == SLOTS


def test_the_credit_of_a_finished_backlog_is_taken_back(world):
    backlog(world)
    start(world)
    world.clock.run(0.7)
    assert most_held(world) > 2 * SLOTS
    drained_s = world.clock.now_s
    backlog(world, 20, 1)
    assert most_held(world, drained_s) == SLOTS


def test_tasks_go_back_once_when_the_handlers_turn_slow(world):
    backlog(world)
    backlog(world, 60, 1)
    start(world)
    world.clock.run(20)
    assert 0 < len(released(world)) <= 42
    assert max(each.given_up_s - each.leased_s for each in released(world)) < 0.2
    assert len(invariants.starts(world)) == 460


@pytest.mark.parametrize("after_s", [0.2, 0.201, 0.202, 0.203])
def test_an_outage_during_prefetch_costs_no_attempt(world, after_s):
    backlog(world, 600)
    start(world)
    world.clock.run(after_s)
    assert most_held(world) > 2 * SLOTS
    world.outage(15)
    world.clock.run(20)
    assert [each.attempt for each in invariants.starts(world)] == [1] * 600


@pytest.mark.parametrize(
    ("limits", "attempts", "options", "waits"),
    [
        ({}, 3, {}, True),
        ({"max_leased": 100}, 3, {}, False),
        ({}, 1, {}, False),
        ({}, 3, {"prefetch": 0}, False),
        ({}, 3, {"concurrency": 3}, False),
    ],
    ids=["steady", "limited", "no attempt to spare", "turned off", "full batch"],
)
def test_the_acks_of_a_steady_flow_wait_briefly(world, limits, attempts, options, waits):
    world.create_topic("flow", TopicSettings(**limits))
    start(world, "flow", **{"concurrency": 20} | options)
    for number in range(40):
        world.enqueue("flow", 3, attempts=attempts, delay_s=1 + 0.006 * number)
    world.clock.run(2)
    waits_s = [each.acked_s - each.ended_s for each in invariants.deliveries(world)]
    assert len(waits_s) == 120
    assert (0.01 < max(waits_s) < 0.035) if waits else (max(waits_s) < 0.005)


def test_the_acks_of_tasks_with_a_key_limit_do_not_wait(world):
    world.create_topic("flow", TopicSettings())
    start(world, "flow", concurrency=20)
    for number in range(40):
        world.enqueue("flow", 3, attempts=3, delay_s=1 + 0.006 * number, key="k", key_limit=100)
    world.clock.run(2)
    waits_s = [each.acked_s - each.ended_s for each in invariants.deliveries(world)]
    assert len(waits_s) == 120
    assert max(waits_s) < 0.005


def test_no_timer_delays_the_next_task_of_a_full_key(world):
    world.create_topic("flow", TopicSettings())
    start(world, "flow", concurrency=20)
    world.enqueue("flow", 60, attempts=3, key="k", key_limit=1)
    world.clock.run(3)
    ends_s = [each.ended_s for each in invariants.deliveries(world)]
    assert len(ends_s) == 60
    # In virtual time, an ack and a delivery take 2 ms each.
    assert (max(ends_s) - min(ends_s)) / 59 < 0.005
