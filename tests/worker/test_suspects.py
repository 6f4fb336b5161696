"""Suspects run apart from the tasks that a crash would harm, and stall no others."""

import itertools

import pytest

from ddq.client import TopicSettings
from ddq.worker import Worker
from tests.worker.world import World, span


@pytest.fixture
def world(stateful_socket):
    with World(stateful_socket) as made:
        for topic in ("reports", "codes"):
            made.create_topic(topic, TopicSettings())
        yield made


def crash(world, times, *topics):
    for _ in range(times):
        process = world.start({"topics": topics, "concurrency": 50, "lease": span(1)})
        world.clock.run(0.2)
        process.crash()
        world.clock.run(4)
    world.journal.deliveries.clear()


def start_two_workers(world):
    process = world.start({"topics": ("reports",), "concurrency": 50})

    async def work():
        await Worker(world.client("second"), "codes", process._handle).run()

    process.second = process.app_loop.create_task(work())


def runs(world, *topics):
    every = world.journal.deliveries.values()
    return sorted((e.started_s, e.ended_s) for e in every if e.has_started and e.topic in topics)


def are_apart(spans):
    return all(first[1] <= second[0] for first, second in itertools.pairwise(spans))


def test_rounds_double_after_ten_harmless_suspects(world):
    world.enqueue("reports", 24, 0.5, attempts=5)
    crash(world, 2, "reports")
    world.start({"topics": ("reports",), "concurrency": 50})
    world.clock.run(10)
    widths = [len([*group]) for _, group in itertools.groupby(runs(world, "reports"))]
    assert widths == [1] * 10 + [2, 4, 8]


def test_last_attempts_run_singly_and_let_other_tasks_pass(world):
    world.enqueue("reports", 13, 1, attempts=2)
    crash(world, 1, "reports")
    world.enqueue("reports", 1, 0)
    world.start({"topics": ("reports",), "concurrency": 50, "stop_when_idle": span(0.5)})
    world.clock.run(20)
    spans = runs(world, "reports")
    assert [round(end_s - start_s) for start_s, end_s in spans] == [1] * 10 + [0] + [1] * 3
    assert are_apart(spans)


def test_a_suspect_starts_only_when_no_other_worker_holds_one(world):
    for topic in ("reports", "codes"):
        world.enqueue(topic, 2, 1, attempts=2)
    crash(world, 1, "reports", "codes")
    start_two_workers(world)
    world.clock.run(6)
    spans = runs(world, "reports", "codes")
    assert len(spans) == 4
    assert are_apart(spans)
    for each in world.journal.deliveries.values():
        if not each.has_started:
            assert not any(each.leased_s <= start_s < each.given_up_s for start_s, _ in spans)


@pytest.mark.parametrize(("attempts", "waits"), [(5, False), (1, False), (2, True)])
def test_after_the_first_suspect_other_workers_hold_back_only_last_retries(world, attempts, waits):
    world.enqueue("reports", 2, 2, attempts=2)
    crash(world, 1, "reports")
    start_two_workers(world)
    world.enqueue("codes", 1, attempts=5, delay_s=1)
    world.enqueue("codes", 1, 0, "fail", attempts=attempts, delay_s=2.5)
    world.clock.run(5)
    (_, first_end_s), (_, second_end_s) = runs(world, "reports")
    (early_s, _), *_, (late_s, _) = runs(world, "codes")
    assert first_end_s <= early_s < second_end_s
    assert (late_s >= second_end_s) == waits


@pytest.fixture(params=["two workers", "one worker"])
def start_both_topics(request, world):
    if request.param == "two workers":
        return lambda: start_two_workers(world)
    return lambda: world.start({"topics": ("reports", "codes"), "concurrency": 50})


@pytest.mark.parametrize(("attempts", "waits"), [(2, False), (1, True)])
def test_another_topic_waits_only_without_attempts_to_spare(
    world, start_both_topics, attempts, waits
):
    world.enqueue("reports", 1, 8, attempts=2)
    crash(world, 1, "reports")
    start_both_topics()
    world.clock.run(4)
    for topic in ("reports", "codes"):
        world.enqueue(topic, 1, attempts=attempts)
    world.clock.run(0.2)
    assert (len(runs(world, "reports")), len(runs(world, "codes"))) == (1, not waits)
    world.clock.run(6)
    assert (len(runs(world, "reports")), len(runs(world, "codes"))) == (2, 1)


def test_healthy_tasks_pass_a_suspect_that_waits_for_another_topic(world, start_both_topics):
    for topic in ("reports", "codes"):
        world.enqueue(topic, 1, 9, attempts=2)
    crash(world, 1, "reports", "codes")
    start_both_topics()
    world.clock.run(1)
    waiting = "codes" if runs(world, "reports") else "reports"
    world.enqueue(waiting, 3, attempts=2)
    world.clock.run(2.5)
    assert len(runs(world, waiting)) == 3
    world.clock.run(11)
    assert len(runs(world, waiting)) == 4
