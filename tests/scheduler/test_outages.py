"""A scheduler resumes promptly after an outage of the store, and leads only while it gets hints."""

import pytest

from ddq.errors import NotEnoughReplicas
from ddq.scheduler import loop
from tests.scheduler.simulation import simulation


def reject_promotions(it, until_s):
    """Fail promotions without an interruption of the hints, and return the times of the calls."""
    promote, rejected_s = it.store.promote, []

    async def rejecting(*args):
        if it.loop.time() < until_s:
            rejected_s.append(it.loop.time())
            raise NotEnoughReplicas("a full copy runs")
        return await promote(*args)

    it.store.promote = rejecting
    return rejected_s


@pytest.mark.parametrize("outage_s", [0.8, 3.5, 27.0])
def test_a_due_task_is_ready_soon_after_the_store_accepts_writes_again(outage_s):
    with simulation() as it:
        it.store.add("mail")
        it.store.enqueue("mail")
        reject_promotions(it, outage_s)
        it.start()
        it.run_until(outage_s + 6.0)
        (late_s,) = it.lateness_s("mail")
        assert outage_s <= late_s < outage_s + 0.3


def test_the_retries_of_many_shards_keep_to_a_rate(monkeypatch):
    monkeypatch.setattr(loop, "RETRIES_PER_S", 20)
    with simulation(sweep_interval_ms=10**10) as it:
        for number in range(40):
            it.store.add(f"topic{number}")
            it.store.enqueue(f"topic{number}")
        rejected_s = reject_promotions(it, 15.0)
        it.start()
        it.run_until(15.0)
        # The simulation steps from timer to timer, and needs a first timer to stop the scheduler.
        it.loop.call_later(1.0, lambda: None)
        assert 150 <= sum(at_s >= 5.0 for at_s in rejected_s) <= 200


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_scheduler_without_hints_takes_no_shard_from_its_leader(is_interrupted):
    with simulation(leader_lease_ms=2_000) as it:
        acquire, challenges = it.store.acquire, []

        async def recording(*args, challenge, **options):
            challenges.append(challenge)
            return await acquire(*args, **options)

        it.store.acquire = recording
        it.store.add("mail")
        it.store.enqueue("mail", in_s=3.0)
        it.start()
        it.store.hints.is_interrupted = is_interrupted
        it.run_until(4.0)
        assert challenges == [not is_interrupted]
        assert it.lateness_s("mail"), "a shard without a leader must still be scheduled"
