"""What a storm draws, and when it ends."""

from collections import Counter
from dataclasses import replace
from unittest import mock

import pytest

from chaos.clusters import Ability
from chaos.faults import KINDS, FaultRow, Mode, kind
from chaos.faults.events import Event
from chaos.faults.model import LINK_TARGETS, PROCESS_TARGETS
from chaos.faults.nemesis import Schedule, Step
from chaos.plan.generator import complete, playable
from chaos.plan.plan import RunPlan, read_plan, save_plan
from chaos.plan.scenarios.catalogue import STORM
from chaos.runner.storm import play_storm


def planned(variant="plain", mode=Mode.QUORUM):
    return complete(RunPlan("storm", 1, mode, cluster="docker"), mode, variant)


def store_tracks(plan):
    (schedule,) = plan.schedules
    of_ddq = PROCESS_TARGETS | LINK_TARGETS
    return [track for track in schedule.tracks if {step.target for step in track} - of_ddq]


@pytest.mark.parametrize("mode", [Mode.QUORUM, Mode.ALL])
def test_storms_draw_exactly_the_faults_that_their_mode_covers(mode):
    steps = [s for n in range(30) for s in STORM.schedule(n, 2_000, mode, lambda *_: True).steps]
    assert {(step.kind, step.target) for step in steps} == {
        (each.name, target)
        for each in KINDS
        for target, modes in each.targets.items()
        if mode in modes and each.row not in {FaultRow.OPERATOR, FaultRow.ELECTION}
    }
    assert {step.on for step in steps} == {"", *Event}
    assert not any(step.settle or step.stays for step in steps)


def test_without_terms_one_host_fails_at_a_time():
    (track,) = store_tracks(planned("no-terms"))
    assert all(step.rejoin for step in track if Ability.KILL in kind(step.kind).needs)
    assert not any(step.rejoin for step in track if step.kind.startswith(("pause", "partition")))


def test_beyond_adds_a_second_failure_that_destroys_no_data():
    _, second = store_tracks(planned("beyond"))
    assert {step.kind for step in second} >= {"partition-any", "failover-lagging", "promote"}
    assert not any(Ability.KILL in kind(step.kind).needs for step in second)


def test_a_deposition_may_outlast_a_long_leader_lease():
    plan = complete(replace(planned(), leader_lease_ms=10_000))
    assert min(step.limit_ms for step in plan.schedules[0].steps if step.kind == "depose") > 12_000


def test_fast_gets_the_faults_of_quorum():
    assert planned(mode=Mode.FAST).schedules == planned().schedules


def test_a_saved_storm_keeps_its_hosts_and_its_faults(tmp_path):
    plan = planned("five-hosts,beyond")
    for played in (plan.schedules, []):
        save_plan(tmp_path / "schedule.json", plan, {}, played)
        assert playable(read_plan(tmp_path / "schedule.json")) == plan
    assert (STORM.needs(plan).hosts_count, STORM.needs(planned()).hosts_count) == (5, 3)


@pytest.mark.parametrize(
    ("failovers", "deposed", "seed", "duration_s", "played_s"),
    [
        pytest.param(99, 99, 1, 0, 90, id="its least duration"),
        pytest.param(99, 99, 1, 200, 200, id="the duration asked for"),
        pytest.param(11, 99, 1, 0, 481, id="too few failovers"),
        pytest.param(99, 4, 1, 0, 481, id="too few deposed schedulers"),
        pytest.param(99, 99, None, 0, 600, id="a replay"),
    ],
)
async def test_a_storm_saves_the_part_that_it_needed(
    failovers, deposed, seed, duration_s, played_s
):
    session = mock.Mock(
        plan=replace(planned(), duration_s=duration_s),
        has_lost_writes=False,
        failovers_count=failovers,
        sentinel=mock.AsyncMock(),
    )
    session.faults.verified = Counter(depose=deposed)
    with (
        mock.patch("chaos.faults.nemesis._play_step") as play_step,
        mock.patch("chaos.runner.storm.time", monotonic=lambda: play_step.call_count),
    ):
        await play_storm(session, Schedule(((Step("kill", "master"),) * 600,), 2_000, seed))
    (saved,) = session.begin_schedule.call_args.args
    assert (len(saved.steps), saved.seed) == (played_s, None)
