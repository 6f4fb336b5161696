"""The promotions of a busy shard form batches, and a quiet shard does not wait for that."""

import pytest

from ddq.scheduler.shard import INTERVAL_S
from tests.scheduler.simulation import simulation

SCRIPT_S = 0.002


@pytest.mark.parametrize(
    ("per_s", "scripts_count", "late_s"), [(500, 120, INTERVAL_S + SCRIPT_S), (100, 100, SCRIPT_S)]
)
def test_only_a_busy_shard_waits(monkeypatch, per_s, scripts_count, late_s):
    monkeypatch.setattr("tests.scheduler.simulation.SCRIPT_S", SCRIPT_S)
    with simulation() as it:
        it.store.add("flow")
        it.store.add("quiet", node="other")
        it.start()
        it.run_until(1.0)
        it.hint(*[it.store.enqueue("flow", in_s=n / per_s) for n in range(per_s)])
        it.probe("quiet", until_s=2.1)
        assert len(it.lateness_s("flow")) <= scripts_count
        # The first visit also acquires the shard.
        assert max(it.lateness_s("flow")[1:]) <= late_s
        assert max(it.lateness_s("quiet")[1:]) <= SCRIPT_S
        assert not any(shard.due_ms for shard in it.store.shards.values())
