"""Which runs have terms, and what follows from that."""

from dataclasses import replace

import pytest

from chaos.faults import Mode
from chaos.plan.generator import complete
from chaos.plan.plan import RunPlan, read_plan, save_plan
from chaos.plan.user_config import Setup

PLAN = RunPlan("master-killed", 1, Mode.QUORUM, cluster="docker")


@pytest.mark.parametrize(
    ("changes", "has_terms"),
    [
        ({}, True),
        ({"scenario": "endpoint-moves"}, False),
        ({"scenario": "retries-under-resets"}, False),
        ({"mutation": "rule-off"}, False),
        ({"mutation": "wait-left-out"}, True),
        ({"setup": Setup(store=("min-replicas-to-write 1",))}, True),
        ({"setup": Setup(store=("min-replicas-to-write 0",))}, False),
    ],
)
def test_a_run_has_terms_wherever_they_are_possible(changes, has_terms):
    plan = complete(replace(PLAN, **changes))
    assert plan.has_terms == has_terms
    assert plan.bounds().recovery_ms == (4_000 if has_terms else 5_800)


def test_only_generated_runs_with_sentinels_have_terms():
    for seed in range(6):
        plan = complete(replace(PLAN, scenario="exploratory", seed=seed))
        assert plan.has_terms == {"cluster", "endpoint"}.isdisjoint(plan.variant)


@pytest.mark.parametrize("has_terms", [True, False])
def test_a_saved_plan_keeps_its_terms(tmp_path, has_terms):
    save_plan(path := tmp_path / "plan", PLAN.with_terms(has_terms), {}, [])
    assert read_plan(path).has_terms == has_terms
    assert read_plan(path).with_terms(True) == PLAN


def test_the_control_of_a_storm_has_the_same_faults():
    storm = replace(PLAN, scenario="storm")
    assert complete(storm).schedules == complete(storm, variant="no-terms,beyond").schedules
