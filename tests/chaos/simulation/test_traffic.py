"""The traffic of a simulation meets the faults, and finds planted bugs."""

from collections import Counter

import pytest

from chaos.checker.judge import judge
from chaos.history.run_folder import Run
from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.run import BOUNDS, play
from chaos.simulation.setup import Setup
from ddq.store.pipeline.group_commit import GroupCommit
from ddq.store.pipeline.sending import Committed

pytestmark = pytest.mark.long


def plan(seed, kind, target="leader", shards_count=1):
    faults = [
        Fault(kind, target, seed + number, begin_s=1.5 + 4 * number, hold_s=3.0, number=number)
        for number in range(2)
    ]
    setup = Setup(down_after_s=1.0, copy_s=0.1, shards_count=shards_count)
    return Plan(seed, setup, [Round(faults, is_storm=True)])


def is_found(engine, folder, *fault):
    findings = (
        each for seed in range(12) for each in play(engine, plan(seed, *fault), folder).findings
    )
    return any(each.rule.startswith("G") and each.rule not in {"G6", "G14"} for each in findings)


@pytest.mark.parametrize("shards_count", [1, 2])
def test_requests_race_with_the_faults(engine, tmp_path, shards_count):
    counts = Counter()
    for seed in range(3):
        outcome = play(engine, plan(seed, "partition-host", shards_count=shards_count), tmp_path)
        assert not outcome.findings
        view = judge(Run(tmp_path), BOUNDS).view
        cuts_ns = [window.begin_ns for window in view.timeline.windows]
        for case in view.cases:
            counts["reused"] += sum(entry.op == "enqueue" for _, entry in case.entries) > 1
            counts["unknown"] += any(op.outcome == "info" for op in case.all_ops())
            counts["last shard"] += any(e.shard == shards_count - 1 for _, e in case.entries)
            for op in case.cancels:
                counts["cancelled"] += op.ok and not op.process.startswith("drain")
                counts["cut"] += any(op.begin_ns < at_ns < op.closed_ns for at_ns in cuts_ns)
    assert min(counts.values()) >= 3, counts


def test_a_cancel_that_skips_the_barrier_is_found(engine, tmp_path, monkeypatch):
    settle = GroupCommit._deliver

    def answer_early(self, batch, sent, sources):
        for request, reply in zip(batch, sent.replies, strict=True):
            if request.script.name == "remove" and isinstance(reply, list):
                request.answer(Committed(reply, 1))
        return settle(self, batch, sent, sources)

    monkeypatch.setattr(GroupCommit, "_deliver", answer_early)
    assert is_found(engine, tmp_path, "partition-host")
