"""Which runs have terms, and what follows from that."""

from dataclasses import replace

import pytest

from chaos.clusters import Ability, NotAvailableError
from chaos.faults import Mode, kind
from chaos.plan.generator import complete
from chaos.plan.plan import RunPlan, read_plan, save_plan
from chaos.plan.scenarios.catalogue import ON_PLAIN_SENTINEL
from chaos.plan.scenarios.storm import takes_a_node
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
        ({"setup": Setup(store=("min-replicas-to-write 0",))}, True),
    ],
)
def test_a_run_has_terms_wherever_they_are_possible(changes, has_terms):
    plan = complete(replace(PLAN, **changes))
    assert plan.has_terms == has_terms
    assert plan.effective_mode is (Mode.QUORUM if has_terms else Mode.ALL)


def test_only_generated_runs_with_sentinels_have_terms():
    for seed in range(6):
        plan = complete(replace(PLAN, scenario="exploratory", seed=seed))
        assert plan.has_terms == {"cluster", "endpoint"}.isdisjoint(plan.variant)


@pytest.mark.parametrize("has_terms", [True, False])
def test_a_saved_plan_keeps_its_terms(tmp_path, has_terms):
    save_plan(path := tmp_path / "plan", PLAN.with_terms(has_terms), {}, [])
    assert read_plan(path).has_terms == has_terms
    assert read_plan(path).with_terms(True) == PLAN


@pytest.mark.parametrize("changes", [{"scenario": "storm"}, {"scenario": "exploratory"}])
@pytest.mark.parametrize("seed", range(6))
def test_bare_servers_lose_no_disk_and_no_node_stays_away(changes, seed):
    plan = complete(replace(PLAN, **changes, seed=seed), Mode.QUORUM, "no-terms")
    steps = [step for schedule in plan.schedules for step in schedule.steps]
    assert not any(Ability.GUARD in kind(step.kind).needs for step in steps)
    assert not any(step.stays and takes_a_node(step.target) for step in steps)


def test_a_scenario_that_needs_ddq_node_is_rejected_on_bare_servers():
    with pytest.raises(NotAvailableError, match="its faults need ddq node"):
        complete(replace(PLAN, scenario="cold-start"), variant="no-terms")
    for name in ON_PLAIN_SENTINEL:
        assert not complete(replace(PLAN, scenario=name), variant="no-terms").has_terms


def test_the_control_of_a_storm_has_the_faults_of_plain_sentinel():
    storm = replace(PLAN, scenario="storm")
    control = complete(replace(storm, mutation="rule-off"))
    assert control.schedules == complete(storm, variant="no-terms").schedules
