"""A scheduler finishes its work after store errors, without a hint or a periodic scan."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from ddq import errors
from ddq.store.pipeline.pool import SlotMovingError
from ddq.store.scheduler_api import Moved
from ddq.store.schema.keys import ShardId
from tests.scheduler.simulation import simulation

PASSING = [
    errors.StoreUnreachable,
    errors.WriteOutcomeUnknown,
    errors.NotEnoughReplicas,
    errors.StoreFull,
    errors.Overloaded,
    errors.ClockUnsafe,
    errors.RollbackDetected,
    SlotMovingError,
]
OF_VISITS = ["require", "survey", "acquire", "promote", "reap", "expire", "collect"]
REQUESTS = ["version", "load_page", "load_many", *OF_VISITS]
RETRY_MAX_S = 5.1
YEAR_MS = 365 * 24 * 3_600_000


@contextmanager
def scheduler(sweep_ms):
    with simulation(sweep_interval_ms=sweep_ms) as sim:
        yield sim
        # The simulation steps from timer to timer, and needs a first timer to stop the scheduler.
        sim.loop.call_later(1.0, lambda: None)


def fail(store, request, error, count):
    """Make the next calls of a method fail, and return the list of the errors not yet raised."""
    real, left = getattr(store, request), [error("injected") for _ in range(count)]

    async def failing(*args, **options):
        if left:
            raise left.pop()
        return await real(*args, **options)

    setattr(store, request, failing)
    return left


def add_deadline(store):
    """Give the shard a task past its deadline, and return the list that expiring it empties."""
    deadlines_ms, plain = [store.now_ms()], store._next_wake_up
    store._next_wake_up = lambda its: replace(
        plain(its), deadline_ms=min(deadlines_ms, default=None)
    )

    async def expire(topic, shard, *_):
        deadlines_ms.clear()
        return Moved(False, 1, None, plain(store.shards[shard]))

    store.expire = expire
    return deadlines_ms


def work_left(request, error, count, *, sweep_ms, after_s):
    """Give a shard only the work that needs this request, since other work would wake the shard."""
    with scheduler(sweep_ms) as sim:
        store, deadlines_ms = sim.store, []
        if request == "load_many":
            sim.start()
            sim.run_until(1.0)
        store.add("mail")
        shard = store.shards[ShardId("mail", 0)]
        match request:
            case "reap":
                shard.expiry_ms.append(store.now_ms())
            case "expire":
                deadlines_ms = add_deadline(store)
            case "collect":
                shard.tombstones = 1
            case _:
                store.enqueue("mail")
        unraised = fail(store, request, error, count)
        if request == "load_many":
            sim.hint(store.enqueue("mail"))
        else:
            sim.start()
        sim.run_until(sim.loop.time() + after_s)
        work = [shard.due_ms, shard.expiry_ms, deadlines_ms, shard.tombstones]
        return [each for each in (unraised, *work) if each]


@pytest.mark.parametrize("count", [2, pytest.param(14, marks=pytest.mark.slow)])
@pytest.mark.parametrize("request_", REQUESTS)
def test_work_resumes_after_a_passing_error(request_, count):
    for error in PASSING:
        assert not work_left(request_, error, count, sweep_ms=YEAR_MS, after_s=count * RETRY_MAX_S)


@pytest.mark.parametrize("request_", REQUESTS)
def test_work_resumes_within_a_sweep_after_a_repair(request_):
    for error in (errors.StoreMalformed, errors.TopicNotFound):
        assert not work_left(request_, error, 2, sweep_ms=30_000, after_s=61.0)


@pytest.mark.parametrize("error", PASSING)
def test_a_backlog_resumes_after_an_error_between_two_batches(error):
    with scheduler(YEAR_MS) as sim:
        sim.store.add("mail")
        hint = sim.store.enqueue("mail", 4 * sim.store.settings.promote_batch_count)
        sim.start()
        while not sim.counts("promote"):
            sim.run_until(sim.loop.next_timer_s())
        unraised = fail(sim.store, "promote", error, 1)
        sim.run_until(RETRY_MAX_S)
        assert not unraised
        assert not sim.store.shards[hint.shard].due_ms
