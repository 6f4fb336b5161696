"""How many rounds a storm plays, and what it saves for a replay."""

import time
from collections import Counter
from dataclasses import replace
from pathlib import Path
from unittest import mock

import msgspec
import pytest

from chaos.checker.gates import RECOVERIES, STRANDED
from chaos.faults.nemesis import Schedule, Step
from chaos.history.waits import WaitSample
from chaos.plan.scenarios.catalogue import STORM
from chaos.runner.nemesis import required_gates
from chaos.runner.rounds import Rounds
from chaos.runner.starvation import was_starved
from chaos.runner.storm import play_storm
from tests.chaos.plan.test_storm import planned

ROUND_S = 25
STEPS = tuple(Step("kill", "master", round=number) for number in range(1, 31))


async def played(
    steps=STEPS, *, seed=1, duration_s=0, failovers=99, stalls=False, starves=(), **verified
):
    session = mock.Mock(
        plan=replace(planned(), duration_s=duration_s),
        has_lost_writes=False,
        problems=[],
        has_stalled=stalls,
        failovers_count=failovers,
        sentinel=mock.AsyncMock(sentinels=[]),
    )
    session.faults.verified = Counter({"depose": 9, "kill": 99} | verified)
    rounds = mock.Mock(judged_count=0, verified=[], unjudged=set())

    async def play_round(schedule):
        rounds.judged_count += 1
        lasting = [step for step in schedule.steps if step.stays]
        rounds.unjudged |= {step.target for step in lasting}
        rounds.starved = lasting[0] if lasting and rounds.judged_count in starves else None
        rounds.needs_a_round = rounds.judged_count in starves
        rounds.verified += lasting if starves and not rounds.starved else []
        return schedule.only(lambda step: step not in lasting[1:])

    rounds.play = play_round
    with (
        mock.patch("chaos.runner.storm.Rounds", return_value=rounds),
        mock.patch("chaos.runner.storm.time", monotonic=lambda: ROUND_S * rounds.judged_count),
    ):
        await play_storm(session, Schedule((steps,), 2_000, seed))
    (saved,) = session.begin_schedule.call_args.args
    assert saved.seed is None
    return saved.steps, session


@pytest.mark.parametrize(
    ("run", "count"),
    [
        ({}, 6),
        ({"duration_s": 200}, 8),
        ({"failovers": 11}, 20),
        ({"depose": 4}, 20),
        ({"kill": 40}, 20),
        ({"stalls": True}, 1),
        ({"seed": None}, 30),
    ],
)
async def test_a_storm_saves_the_rounds_that_it_needed(run, count):
    steps, _ = await played(**run)
    assert steps == list(STEPS[:count])


async def test_a_card_without_effect_is_dealt_again_and_then_reported():
    steps, session = await played((Step("kill", "worker", round=6, tries=3), *STEPS))
    assert [step.round for step in steps if step.target == "worker"] == [6, 7, 8]
    session.leave_out.assert_called_once_with("kill worker", "it never had its effect")


@pytest.mark.parametrize(("starves", "numbers"), [({6}, [6, 7]), (range(6, 99), [6, 7, 8])])
async def test_a_starved_round_is_dealt_again_with_its_lasting_fault(starves, numbers):
    steps, _ = await played((Step("kill", "api", stays=True, round=6), *STEPS), starves=starves)
    assert [step.round for step in steps if step.stays] == numbers


async def test_a_storm_does_not_end_with_a_starved_round():
    steps, _ = await played(starves={6, 7})
    assert steps == list(STEPS[:8])


@pytest.mark.parametrize(("strand", "count"), [(2, 6), (1, 20)])
async def test_a_storm_continues_until_it_has_stranded_two_leaders(strand, count):
    steps, _ = await played((Step("strand", "master-host", round=1), *STEPS), strand=strand)
    assert max(step.round for step in steps) == count


@pytest.mark.parametrize(("share", "is_starved"), [(0.8, True), (0.5, False)])
def test_the_runner_sees_a_starved_round_in_the_samples_so_far(tmp_path, share, is_starved):
    now_ms = time.time_ns() // 10**6
    samples = (
        WaitSample(now_ms + n, "server", "1", int(n * share)) for n in range(-20_000, 9_000, 50)
    )
    (path := tmp_path / "waits").write_bytes(msgspec.json.Encoder().encode_lines(samples) + b'{"at')
    assert was_starved(path, 11 * 10**9) == is_starved


def test_a_storm_needs_six_recoveries():
    assert required_gates(planned(), STORM)[RECOVERIES] == 6


def test_a_storm_without_partitions_keeps_the_gate_of_stranded_leaders():
    drawn = STORM.schedule(1, 2_000, planned().mode, lambda each, _: each.name != "strand")
    assert required_gates(replace(planned(), schedules=(drawn,)), STORM)[STRANDED] == 2


async def test_a_lasting_fault_that_is_never_judged_gets_its_tries_and_rules_out_valid():
    cards = [Step("kill", target, stays=True, round=1, tries=3) for target in ("api", "worker")]
    steps, session = await played((*cards, *STEPS))
    assert [step.target for step in steps if step.stays] == ["api"] * 3 + ["worker"] * 3
    assert len(session.problems) == 2


@pytest.mark.parametrize(
    ("target", "has_rejoined", "before"),
    [("master-host", True, ["replica"]), ("master-host", False, []), ("api", True, [])],
)
async def test_a_replica_of_a_whole_store_restarts_before_the_leader_is_lost(
    target, has_rejoined, before
):
    session = mock.AsyncMock(plan=planned(), has_stalled=False, writer=mock.Mock(now_ns=int))
    session.sentinel.nodes, session.deployment.folder = [], Path()
    session.inspect_while = mock.Mock()
    clock = mock.Mock(
        run=mock.AsyncMock(return_value=has_rejoined), started_ns=0, deadline_ns=1, postponed_ms={}
    )
    with (
        mock.patch("chaos.runner.rounds.RecoveryClock", return_value=clock),
        mock.patch("chaos.runner.rounds.have_joined", return_value=has_rejoined),
        mock.patch("chaos.faults.nemesis._play_step") as play_step,
    ):
        await Rounds(session).play(Schedule(((Step("kill", target, stays=True),),), 2_000))
    assert [call.args[0].target for call in play_step.call_args_list] == [*before, target]


@pytest.mark.parametrize(("tries", "first"), [(3, {"strand", "kill"}), (0, {"strand"})])
async def test_the_card_of_a_busy_worker_does_not_wait_for_the_end_of_a_stranding(tries, first):
    session = mock.Mock(plan=planned(), has_stalled=True)
    worker = Step("kill", "worker", {"busy": True}, tries=tries)
    schedule = Schedule(((Step("strand", "master-host"),), (Step("pause", "api"), worker)), 2_000)
    with mock.patch("chaos.runner.rounds.play", side_effect=lambda part, *_, **__: part) as play:
        replay = await Rounds(session).play(schedule)
        await Rounds(session).play(replay)
    parts = [{step.kind for step in call.args[0].steps} for call in play.call_args_list]
    assert parts == [first, {"strand", "kill", "pause"} - first] * 2


@pytest.mark.parametrize(("number", "is_slow"), [(3, True), (4, False)])
async def test_copies_are_slow_in_the_faults_of_the_first_rounds(number, is_slow):
    session = mock.AsyncMock(plan=planned(), has_stalled=False, writer=mock.Mock(now_ns=int))
    session.sentinel.nodes, session.inspect_while = [], mock.Mock()
    slow_copies, seen = mock.Mock(), []
    run = mock.AsyncMock(side_effect=lambda *_: seen.append(slow_copies.is_on) or True)
    clock = mock.Mock(run=run, started_ns=0, deadline_ns=1, postponed_ms={})
    session.deployment.folder = Path()
    schedule = Schedule(((Step("kill", "master-host", stays=True, round=number),),), 2_000)
    with (
        mock.patch("chaos.runner.rounds.RecoveryClock", return_value=clock),
        mock.patch("chaos.faults.nemesis._play_step"),
    ):
        await Rounds(session, slow_copies).play(schedule)
    # The waits follow the brief faults, the lone restart, the lasting fault and the repair.
    assert seen == [is_slow, False, is_slow, False]


@pytest.mark.parametrize(
    ("kind", "target", "is_lost"),
    [("kill", "master", True), ("slow-disk", "replica", False), ("stop-guard", "guard", False)],
)
async def test_the_clock_ignores_only_a_node_that_is_taken_away(kind, target, is_lost):
    """The master of a stopped guard still lists the copies that writes wait for."""
    node = mock.Mock()
    node.name = "d2"
    rounds = Rounds(mock.Mock(sentinel=mock.Mock(nodes=[node])))
    rounds._hit = ["d2"]
    with (
        mock.patch("chaos.runner.rounds.RecoveryClock", side_effect=InterruptedError) as clock,
        pytest.raises(InterruptedError),
    ):
        await rounds._recover(Step(kind, target, stays=True))
    assert clock.call_args.kwargs["lost"] == ({node} if is_lost else set())


@pytest.mark.parametrize(("starved_ns", "is_starved"), [(11, True), (3, True), (None, False)])
async def test_the_runner_measures_the_recovery_and_its_calm_seconds(starved_ns, is_starved):
    session = mock.Mock(writer=mock.Mock(now_ns=lambda: 12))
    session.deployment.folder = Path()
    with mock.patch("chaos.runner.rounds.was_starved", lambda _, ns: ns == starved_ns):
        found = await Rounds(session)._was_starved(mock.Mock(started_ns=1, deadline_ns=9))
    assert found == is_starved
