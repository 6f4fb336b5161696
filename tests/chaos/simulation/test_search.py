"""The simulation finds planted faults, and a failure replays and shrinks."""

import asyncio
import re
import shlex
from pathlib import Path

import pytest

from chaos.cli.app import main
from chaos.simulation.draw import CARDS, draw_plan
from chaos.simulation.outcome import Finding, Line, Outcome
from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.run import play
from chaos.simulation.search import shrink
from chaos.simulation.setup import Setup
from chaos.simulation.stalls import stalled
from ddq.node.terms import guard, plan
from ddq.scheduler import Scheduler


def rules(engine, folder, *fault, setup=None, **options):
    rounds = [Round([Fault(*fault, **options)])]
    return {each.rule for each in play(engine, Plan(0, setup or Setup(), rounds), folder).findings}


@pytest.mark.parametrize("process", ["guard", "scheduler", "server"])
def test_a_stall_of_two_seconds_after_a_failover_is_found(engine, tmp_path, process):
    with stalled(process):
        assert "G6" in rules(engine, tmp_path, "kill")


def test_a_failover_after_a_single_stall_is_found(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(plan, "DETECTION_S", 4.0)
    found = rules(engine, tmp_path, "disk-stall", strength=0.99, setup=Setup(down_after_s=5.0))
    assert "needless failover" in found


def test_a_loop_that_polls_without_a_pause_is_found(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(guard, "BUSY_INTERVAL_S", 0.0)
    assert "spin" in rules(engine, tmp_path, "kill")


def test_a_loop_that_lets_no_time_pass_is_found(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(Scheduler, "_sleep", lambda _: asyncio.sleep(0))
    assert "spin" in rules(engine, tmp_path, "kill")


def test_a_crash_of_a_guard_is_found(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(guard, "CALM_INTERVAL_S", None)
    assert "crash" in rules(engine, tmp_path, "kill")


def test_the_seeds_deal_every_card():
    rounds = (each for seed in range(500) for each in draw_plan(seed).rounds)
    assert {(f.kind, f.target) for each in rounds for f in each.faults} == {c[:2] for c in CARDS}


def test_a_plan_shrinks_to_the_faults_that_matter():
    def replay(smaller):
        lines = [Line(0.0, f"FAULT {number}: a fault") for number in smaller.numbers]
        is_broken = {2, 9} <= {*smaller.numbers}
        findings = [Finding(1.0, "G2" if is_broken else "G6", "")] * (9 in smaller.numbers)
        return Outcome(0, "", findings, lines, 0, 0.0, 0.0)

    whole = draw_plan(1)
    assert shrink(whole, replay(whole), replay)[0].numbers == [2, 9]


def simulate(capsys, *words):
    return main(["simulate", *words]), capsys.readouterr().out


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_failure_is_shrunk_and_replays_in_another_process(capsys, monkeypatch):
    status, said = simulate(capsys, "--seed=100", "--stall=guard")
    assert status == 1
    replay = re.search(r"replay: make simulate SEED=(\d+) ARGS='(.*)'  # digest (\w+)", said)
    assert re.fullmatch(r"--faults=\d+ --stall=guard", replay[2])
    monkeypatch.setenv("PYTHONHASHSEED", "4242")
    status, again = simulate(capsys, f"--seed={replay[1]}", *shlex.split(replay[2]))
    assert status == 1
    assert again.partition("virtual s\n")[2] == said.partition("faults ...\n")[2]
    assert f"digest {replay[3]}" in again.splitlines()[0]


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("control", ["--durability=fast", "--no-terms --mutation=rule-off"])
def test_a_lost_task_is_found_without_terms_or_a_barrier(capsys, control):
    status, said = simulate(capsys, "--seed=1", "--seeds=6", "--no-shrink", *control.split())
    assert status == 1
    assert "G2 no loss" in said


def test_a_valid_run_saves_its_history(capsys, tmp_path):
    status, said = simulate(capsys, "--seed=1", "--faults=1", f"--save={tmp_path / 'run'}", "-v")
    assert (status, "VALID" in said, "FAULT 1:" in said) == (0, True, True)
    assert {"history.jsonl", "journal.jsonl"} <= {
        *(p.name for p in Path(tmp_path, "run").iterdir())
    }


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("--faults=1", "give --seed"),
        ("--seed=1 --faults=a", "give numbers with commas"),
        ("--seed=1 --faults=999", "has no fault 999"),
    ],
)
def test_wrong_options_are_explained(capsys, words, advice):
    assert main(["simulate", *words.split()]) == 3
    assert advice in capsys.readouterr().err
