"""A seed generates a run, and a round of seeds covers every deployment and class of faults."""

import shlex
from dataclasses import replace

import pytest

from chaos.application.generator import Deployed, draw_design
from chaos.cli.app import main
from chaos.faults import KINDS, FaultRow, Mode, kind
from chaos.faults.model import Topology
from chaos.plan.features import ONE_SCHEDULER, server_mode, topology
from chaos.plan.generator import generate, round_seeds
from chaos.plan.plan import RunPlan, read_plan, save_plan
from chaos.plan.scenarios.catalogue import CORE
from chaos.plan.shrink import faults
from chaos.plan.user_config import Setup
from chaos.runner.campaign import RunOutcome
from ddq.client import Durability

PLAN = RunPlan("exploratory", 0, Mode.QUORUM, cluster="docker")
ROUNDS = range(40)


@pytest.fixture(autouse=True)
def toxiproxy_is_built(monkeypatch):
    monkeypatch.setattr("chaos.plan.preflight.has_toxiproxy", lambda _: True)


@pytest.fixture
def started(monkeypatch):
    """Collect the plans that a command starts; the second run is INVALID if it has a mutation."""
    plans = []

    def run_one(plan, *_, **__):
        plans.append(plan)
        return RunOutcome(plan.name, "INVALID" if plan.mutation and plans[1:] else "VALID")

    monkeypatch.setattr("chaos.runner.campaign.run_one", run_one)
    monkeypatch.setattr("chaos.cli.runs.run_drills", lambda *_: RunOutcome("drills", "VALID"))
    return plans


def dealt(number, mode=None, template=PLAN):
    return [generate(replace(template, seed=seed), mode) for seed in round_seeds(number)]


def test_every_round_has_every_topology_class_of_faults_and_task_of_the_operator():
    tasks = {each.name for each in KINDS if each.row is FaultRow.OPERATOR}
    for number in ROUNDS:
        plans = dealt(number)
        steps = [step for plan in plans for step in faults(plan.schedules)]
        assert set(map(topology, plans)) == set(Topology)
        # The default scenarios cut connections.
        assert {kind(step.kind).row for step in steps} >= set(FaultRow) - {FaultRow.CONNECTIONS}
        assert {step.kind for step in steps} >= tasks
        hit = {(step.kind, step.target) for step in steps}
        assert hit >= {("kill", "worker"), ("kill", "api"), ("pause", "scheduler-leader")}
        assert any(step.stays and step.target == "master-host" for step in steps)
        together = [{s.target for s in each.steps} for plan in plans for each in plan.schedules]
        assert {"client-api", "master-host"} in together, "a failover while the servers are idle"
        assert any(server_mode(plan) is Mode.FAST for plan in plans)
        assert any(ONE_SCHEDULER in plan.variant for plan in plans)
        (keyed,) = (plan for plan in plans if plan.workload == "reminders")
        assert topology(keyed) is Topology.SENTINEL
        assert any(step.stays and step.target == "master-host" for step in faults(keyed.schedules))
    assert dealt(1) == dealt(1)
    assert [plan.workload for plan in dealt(1)] != [plan.workload for plan in dealt(2)]


def test_a_lone_scheduler_is_cut_off_and_no_fault_hides_its_recovery():
    lone = [plan for n in range(8) for plan in dealt(n) if ONE_SCHEDULER in plan.variant]
    assert len(lone) == 16
    for plan in lone:
        at = next(n for n, each in enumerate(plan.schedules) if any(s.stays for s in each.steps))
        (cut,) = plan.schedules[at - 1].steps
        assert (cut.kind, cut.target) == ("cut", "scheduler-store")
        assert min(step.wait_ms for step in plan.schedules[at].steps) >= 2 * plan.down_after_ms


@pytest.mark.parametrize("mode", [None, *Mode])
def test_a_run_has_only_faults_that_its_deployment_bears_and_leaves_one_in_place(mode):
    for plan in (plan for number in ROUNDS for plan in dealt(number, mode)):
        steps = faults(plan.schedules)
        assert plan.mode is (mode or plan.mode)
        assert all(plan.mode in kind(step.kind).targets[step.target] for step in steps)
        (stays,) = (step for step in steps if step.stays)
        assert all(kind(step.kind).last for step in steps[steps.index(stays) + 1 :])
        if any(step.kind == "cold-start" for step in steps):
            assert stays.wait_ms >= 3_000
        if plan.effective_mode is Mode.ALL:
            assert not stays.target.startswith(("master", "replica"))
        else:
            assert topology(plan) is not Topology.ENDPOINT
        if ONE_SCHEDULER in plan.variant:
            assert not {step.target for step in steps} & {"scheduler", "scheduler-leader"}


def test_an_operators_files_keep_their_topology_and_durability():
    own = replace(PLAN, mode=Mode.ALL, setup=Setup(ddq={"durability": "all"}))
    assert {(topology(plan), server_mode(plan)) for plan in dealt(3, None, own)} == {
        (Topology.SENTINEL, Mode.ALL)
    }


def test_the_saved_plan_and_the_printed_command_both_repeat_a_run(started, tmp_path):
    for plan in dealt(5):
        save_plan(tmp_path / "plan", plan, {}, list(plan.schedules))
        assert read_plan(tmp_path / "plan") == plan
        assert main(shlex.split(plan.command)[3:]) == 0
        assert started.pop() == plan


def test_make_chaos_plays_a_round_and_the_default_scenarios(started):
    main(["all", "--seed=4", "--cluster=docker"])
    assert started[:6] == dealt(4)
    assert [plan.scenario for plan in started[6:]] == list(CORE)


def test_fail_fast_stops_at_the_first_invalid_run(started):
    assert main(["all", "--cluster=docker", "--mutation=rule-off", "--fail-fast"]) == 1
    assert len(started) == 2


def test_a_failed_drill_makes_the_whole_round_invalid(started, monkeypatch):
    monkeypatch.setattr("chaos.cli.runs.run_drills", lambda *_: RunOutcome("drills", "INVALID"))
    assert main(["all", "--seed=4", "--cluster=docker"]) == 1
    assert len(started) == 6 + len(CORE)


def test_cold_starts_damage_the_disk_of_each_role():
    steps = (step for n in ROUNDS for plan in dealt(n) for step in faults(plan.schedules))
    drawn = {step.strength["disk"] for step in steps if step.kind == "cold-start"}
    roles, damages = ("", "master-", "current-"), ("empty", "truncated")
    assert drawn == {"stale", *(role + damage for role in roles for damage in damages)}


def test_the_cluster_of_every_round_loses_a_master():
    for number in ROUNDS:
        (plan,) = (plan for plan in dealt(number) if topology(plan) is Topology.CLUSTER)
        kills = [step.target for step in faults(plan.schedules) if step.kind == "kill"]
        assert any(target.startswith("master") for target in kills), plan.name


def test_every_round_has_a_long_outage_without_a_failover():
    for number in ROUNDS:
        plans = dealt(number)
        steps = [step for plan in plans for step in faults(plan.schedules)]
        (outage,) = (step for step in steps if step.kind == "writes-rejected")
        assert outage.hold_ms >= 12_000


def test_no_topic_is_deleted_while_the_default_durability_is_unavailable():
    def deletes(*durabilities):
        deployed = Deployed(durabilities, Durability.ALL)
        return "deletion" in draw_design(1, deployed, always=["deletion"]).features

    assert deletes(Durability.QUORUM, Durability.ALL)
    assert not deletes(Durability.QUORUM)


def test_a_cluster_in_containers_is_partitioned_without_root(monkeypatch):
    monkeypatch.setattr("chaos.clusters.process.firewall.why_unavailable", lambda: "needs root")
    drawn = {Mode.QUORUM: set(), Mode.ALL: set()}
    for plan in (plan for number in ROUNDS for plan in dealt(number)):
        assert plan.cluster == "docker"
        if topology(plan) is Topology.CLUSTER:
            kinds = (kind(step.kind) for step in faults(plan.schedules))
            drawn[plan.mode] |= {each.name for each in kinds if each.row is FaultRow.PARTITION}
    assert all(len(kinds) >= 4 for kinds in drawn.values())


@pytest.mark.parametrize(
    ("store", "flags", "is_quick"),
    [("", [], True), ("valkey-8", [], False), ("", ["--cluster=docker"], False)],
)
def test_only_plain_make_chaos_has_the_quick_cluster(store, flags, is_quick, started, monkeypatch):
    monkeypatch.setattr("chaos.runner.deployment.docker_missing", lambda: None)
    monkeypatch.setenv("STORE", store)
    main(["all", "--seed=0", *flags])
    (plan,) = (plan for plan in started if topology(plan) is Topology.CLUSTER)
    rows = {kind(step.kind).row for step in faults(plan.schedules)}
    assert (plan.cluster == "process") == (FaultRow.PARTITION not in rows) == is_quick
    assert main(shlex.split(plan.command)[3:]) == 0
    assert started.pop() == plan
