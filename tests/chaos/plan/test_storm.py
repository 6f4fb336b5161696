"""What a storm draws."""

from dataclasses import replace

import pytest

from chaos.clusters import Ability
from chaos.faults import KINDS, FaultRow, Mode, kind
from chaos.faults.events import Event
from chaos.faults.model import LINK_TARGETS, PROCESS_TARGETS
from chaos.plan.generator import complete, playable
from chaos.plan.plan import RunPlan, read_plan, save_plan
from chaos.plan.scenarios.catalogue import STORM
from chaos.runner.nemesis import scenario_experiment


def planned(variant="plain", mode=Mode.QUORUM):
    return complete(RunPlan("storm", 1, mode, cluster="docker"), mode, variant)


def store_tracks(plan):
    (schedule,) = plan.schedules
    of_ddq = PROCESS_TARGETS | LINK_TARGETS
    return [track for track in schedule.tracks[:-1] if {step.target for step in track} - of_ddq]


@pytest.mark.parametrize("mode", [Mode.QUORUM, Mode.ALL])
def test_storms_draw_exactly_the_faults_that_their_mode_covers(mode):
    steps = [s for n in range(60) for s in STORM.schedule(n, 2_000, mode, lambda *_: True).steps]
    assert {(step.kind, step.target) for step in steps} == {
        (each.name, target)
        for each in KINDS
        for target, modes in each.targets.items()
        if mode in modes and each.row is not FaultRow.OPERATOR and each.name != "disk-image"
    }
    assert {step.on for step in steps} == {"", *Event}
    assert not any(step.settle for step in steps)


def test_a_restarted_node_rejoins_before_the_next_node_loses_data():
    track, _ = store_tracks(planned())
    assert all(step.rejoin for step in track if Ability.KILL in kind(step.kind).needs)
    assert not any(step.rejoin for step in track if step.kind.startswith(("pause", "partition")))


@pytest.mark.parametrize("variant", ["plain", "no-terms"])
def test_a_second_failure_destroys_no_data(variant):
    _, second = store_tracks(planned(variant))
    assert {step.kind for step in second} >= {"partition-any", "failover-lagging", "promote"}
    assert not any(Ability.KILL in kind(step.kind).needs for step in second)


def test_a_deposition_may_outlast_a_long_leader_lease():
    plan = complete(replace(planned(), leader_lease_ms=10_000))
    assert min(step.limit_ms for step in plan.schedules[0].steps if step.kind == "depose") > 12_000


def test_fast_gets_the_faults_of_quorum():
    assert planned(mode=Mode.FAST).schedules == planned().schedules


def test_a_saved_storm_keeps_its_hosts_and_its_faults(tmp_path):
    plan = planned("five-hosts")
    for played in (plan.schedules, []):
        save_plan(tmp_path / "schedule.json", plan, {}, played)
        assert playable(read_plan(tmp_path / "schedule.json")) == plan
    assert (STORM.needs(plan).hosts_count, STORM.needs(planned()).hosts_count) == (5, 3)


def test_five_hosts_get_less_traffic_and_the_same_gates():
    three, five = (scenario_experiment(planned(variant)) for variant in ("plain", "five-hosts"))
    assert five.rate_share == three.rate_share / 2
    assert five.gates == three.gates


@pytest.mark.parametrize("seed", range(10))
def test_the_first_six_rounds_have_every_class_of_faults(seed):
    (schedule,) = complete(replace(planned(), seed=seed)).schedules
    steps = [step for step in schedule.steps if step.round <= 6 and step.tries]
    assert {kind(s.kind).row for s in steps} == set(FaultRow) - {FaultRow.OPERATOR}
    killed = {s.target.removesuffix("-host") for s in steps if s.kind == "kill"}
    assert killed == {"master", "replica", "api", "worker", "scheduler-leader"}
    assert {"restart-then-isolate", "older-disk", "full-disk", "slow-disk", "stop-guard"} < {
        s.kind for s in steps
    }
    assert len({step.round for step in steps if step.kind == "strand"}) == 2
    lasting = [step for step in steps if step.stays]
    assert [step.round for step in lasting] == [1, 2, 3, 4, 5, 6]
    assert "master-host" in {step.target for step in lasting}


@pytest.mark.parametrize(
    ("variant", "mode", "more"), [("plain", Mode.ALL, {"guard"}), ("no-terms", Mode.QUORUM, set())]
)
def test_no_node_stays_away_if_writes_may_wait_for_it(variant, mode, more):
    (schedule,) = planned(variant, mode).schedules
    lasting = {step.target for step in schedule.steps if step.stays}
    assert lasting == {"api", "scheduler-leader", *more}


def test_a_storm_can_have_large_payloads_despite_its_full_disk():
    assert "large-payloads" in planned("large-payloads").variant
