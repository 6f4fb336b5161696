"""The runner and the checker agree on the rounds that a storm still owes for lack of CPU."""

import random
from pathlib import Path
from unittest import mock

import msgspec
import pytest

from chaos.checker.excuses.waits import ProcessorWaits
from chaos.checker.judge import judge
from chaos.faults.nemesis import Step
from chaos.history.notes import RoundNote
from chaos.history.synthetic import WALL_MS, SyntheticHistory, write_run
from chaos.history.waits import WaitSample, read_recent_waits
from chaos.runner.rounds import Rounds
from tests.chaos.checker.test_rounds import CALM_S, LIMIT_S, write_for
from tests.profiles import seeds

S = 10**9


def drawn_rounds(seed):
    """Returns (lasting fault, reaches its deadline, is starved) for each round."""
    rng = random.Random(seed)
    return [
        (rng.choice(["", "", "api", "scheduler"]), rng.random() < 0.8, rng.random() < 0.5)
        for _ in range(rng.randint(1, 5))
    ]


def is_made_up_for(rounds, at):
    return any(
        is_whole and not is_starved and rounds[at][0] in ("", lasting)
        for lasting, is_whole, is_starved in rounds[at + 1 :]
    )


@pytest.mark.parametrize("seed", seeds(20))
def test_the_checker_names_each_starved_round_that_no_later_round_makes_up_for(tmp_path, seed):
    rounds, history, samples, waited_ms = drawn_rounds(seed), SyntheticHistory(), [], 0
    for lasting, is_whole, is_starved in rounds:
        began_ns = history.now_ns
        write_for(history, LIMIT_S + CALM_S if is_whole else LIMIT_S - 1)
        history.note("harness", "round", RoundNote(began_ns, began_ns, lasting))
        for at_ms in range(began_ns // 10**6, history.now_ns // 10**6, 50):
            waited_ms += 48 * is_starved
            samples.append(WaitSample(WALL_MS + at_ms, "server", "1", waited_ms))
    run = write_run(tmp_path, history, drained=False)
    run.waits.write_bytes(msgspec.json.Encoder().encode_lines(samples))
    owed = {
        lasting: f"in round {at + 1} ({lasting or 'no lasting fault'})"
        for at, (lasting, _, is_starved) in enumerate(rounds)
        if is_starved and not is_made_up_for(rounds, at)
    }
    named = [each.split("for a CPU ")[1].split(",")[0] for each in judge(run).results.problems]
    assert sorted(named) == sorted(owed.values())


@pytest.mark.parametrize("seed", seeds(20))
async def test_the_runner_needs_a_round_until_one_is_judged_after_a_starved_one(seed):
    session = mock.Mock(writer=mock.Mock(now_ns=lambda: 10 * S), faults=mock.AsyncMock())
    session.deployment.folder = Path()
    runner, played = Rounds(session), []
    for lasting, is_whole, is_starved in drawn_rounds(seed):
        clock = mock.Mock(started_ns=0, deadline_ns=(8 if is_whole else 12) * S, postponed_ms={})
        step = Step("kill", lasting, stays=True) if lasting else None
        with mock.patch("chaos.runner.rounds.was_starved", return_value=is_starved):
            assert await runner._end_round(clock, step, []) == (is_whole and not is_starved)
        played.append(("", is_whole, is_starved))
        assert runner.needs_a_round == any(
            each[2] and not is_made_up_for(played, at) for at, each in enumerate(played)
        )
        if step and is_starved:
            assert runner.starved is step


@pytest.mark.parametrize("seed", seeds(20))
def test_the_runner_sees_the_same_waits_as_the_checker(tmp_path, seed):
    """A stall of the machine leaves no samples, and can begin before the measured interval."""
    rng, samples, at_ms, late_ms = random.Random(seed), [], 0, 0
    while at_ms < 30_000:
        stall_ms = rng.randint(100, 3_000) if rng.random() < 0.1 else 0
        at_ms, late_ms = at_ms + 50 + stall_ms, late_ms + stall_ms
        samples.append(WaitSample(at_ms, "timer", "probe", late_ms))
        samples.append(WaitSample(at_ms, "server", "1", at_ms // 10))
    (path := tmp_path / "waits").write_bytes(msgspec.json.Encoder().encode_lines(samples))
    since_ms = rng.randint(10_000, 27_000)
    recent, whole = (
        ProcessorWaits(each, since_ms).delivery_ms(0, 3 * S)
        for each in (read_recent_waits(path, since_ms), samples)
    )
    assert recent == whole
