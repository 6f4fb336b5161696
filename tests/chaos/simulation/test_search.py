"""The simulation finds planted faults, and a failure replays and shrinks."""

import asyncio
import io
import itertools
import re
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest
from rich.console import Console

from chaos.cli.app import main
from chaos.mutants.storm import STORM_MISTAKES
from chaos.runner.simulation import run_simulation
from chaos.simulation import search
from chaos.simulation.draw import CARDS, draw_plan
from chaos.simulation.outcome import Finding, Outcome
from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.request import Request
from chaos.simulation.run import play
from chaos.simulation.search import shrink
from chaos.simulation.setup import Setup
from chaos.simulation.stalls import stalled
from ddq.config import Settings
from ddq.node.guard import guard, plan
from ddq.scheduler import Scheduler
from ddq.store.topology import leader


def rules(engine, folder, *fault, setup=None, **options):
    rounds = [Round([Fault(*fault, **options)])]
    return {each.rule for each in play(engine, Plan(0, setup or Setup(), rounds), folder).findings}


@pytest.mark.parametrize("process", ["guard", "scheduler", "server"])
def test_a_stall_of_two_seconds_after_a_failover_is_found(engine, tmp_path, process):
    with stalled(process):
        rule = "long outage" if process == "guard" else "G6"
        assert rule in rules(engine, tmp_path, "kill")


def test_a_failover_after_a_single_stall_is_found(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(plan, "DETECTION_S", 4.0)
    found = rules(engine, tmp_path, "disk-stall", strength=0.99, setup=Setup(down_after_s=5.0))
    assert "needless failover" in found


def test_a_loop_that_polls_without_a_pause_is_found(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(guard, "BUSY_INTERVAL_S", 0.0)
    assert "spin" in rules(engine, tmp_path, "kill", setup=Setup(down_after_s=5.0))


def test_a_loop_that_lets_no_time_pass_is_found(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(Scheduler, "_sleep", lambda _: asyncio.sleep(0))
    assert "spin" in rules(engine, tmp_path, "kill")


def test_a_run_that_ends_early_does_not_claim_that_no_work_was_lost(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(Scheduler, "_sleep", lambda _: asyncio.sleep(0))
    findings = play(engine, Plan(0, Setup(), [Round([Fault("kill")])]), tmp_path).findings
    assert findings[0].harm == "ddq was stuck, and no loss had shown by then"


def test_a_crash_of_a_guard_is_found(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(guard, "CALM_INTERVAL_S", None)
    assert "crash" in rules(engine, tmp_path, "kill")


@pytest.mark.parametrize("name", ["scheduler-exits", "guard-exits"])
def test_a_process_that_exits_is_reported_as_a_crash(engine, tmp_path, name):
    with STORM_MISTAKES[name][-1]():
        finding = play(engine, Plan(0, Setup(), [Round([Fault("kill")])]), tmp_path).findings[0]
    assert finding.rule == "crash"
    assert finding.summary.endswith(" exits with status 1")


def test_the_seeds_deal_every_card():
    rounds = (each for seed in range(5_000) for each in draw_plan(seed).rounds)
    assert {(f.kind, f.target) for each in rounds for f in each.faults} >= {c[:2] for c in CARDS}


def test_a_quarter_of_the_seeds_have_the_default_settings():
    setups = [draw_plan(seed).setup for seed in range(2_000)]
    defaults = (3, 5.0, Settings().leader_lease_ms / 1_000, False)
    drawn = [(s.hosts_count, s.down_after_s, s.leader_lease_s, s.rewrites_copy) for s in setups]
    assert 450 < drawn.count(defaults) < 550


@pytest.mark.long
def test_a_long_outage_in_a_storm_is_found(engine, tmp_path, monkeypatch):
    monkeypatch.setattr(plan, "ELECTION_S", 8.0)
    faults = [Fault("sentinel-crash", "replica", hold_s=17.0), Fault("kill-host", hold_s=16.0)]
    setup = Setup(down_after_s=5.0)
    (finding,) = play(engine, Plan(0, setup, [Round(faults, is_storm=True)]), tmp_path).findings
    assert (finding.rule, finding.harm) == ("long outage", "no work was lost, but ddq was late")


@pytest.mark.long
def test_a_wait_for_a_host_that_no_error_names_is_found(engine, tmp_path, monkeypatch):
    faults = [Fault("kill-host", "replica"), Fault("kill", begin_s=0.5, hold_s=0.5)]
    waiting = Plan(0, Setup(down_after_s=1.0), [Round(faults, is_storm=True)])
    assert not play(engine, waiting, tmp_path).findings
    monkeypatch.setattr(leader, "describe_wait", lambda *_: "the store waits")
    (again := tmp_path / "again").mkdir()
    assert [each.rule for each in play(engine, waiting, again).findings] == ["unnamed host"]


TEN_FAULTS = Plan(0, Setup(), [Round([Fault("kill", number=n) for n in range(1, 11)], True)])


def broken_by_2_and_9(smaller):
    is_broken = {2, 9} <= {*smaller.numbers}
    findings = [Finding(1.0, "G2" if is_broken else "G6", "")] * (9 in smaller.numbers)
    return Outcome(0, "", findings, [], 0, 0.0, 0.0)


def test_a_plan_shrinks_to_the_faults_that_matter():
    assert shrink(TEN_FAULTS, broken_by_2_and_9(TEN_FAULTS), broken_by_2_and_9)[0].numbers == [2, 9]


def test_shrinking_stops_after_a_minute(monkeypatch):
    clock = SimpleNamespace(monotonic=itertools.count(0, 25).__next__)
    monkeypatch.setattr(search, "time", clock)
    smaller, _ = shrink(TEN_FAULTS, broken_by_2_and_9(TEN_FAULTS), broken_by_2_and_9)
    assert smaller.numbers == [*range(1, 10)]


def simulate(capsys, *words):
    return main(["simulate", *words]), capsys.readouterr().out


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_failure_is_shrunk_and_replays_in_another_process(capsys, monkeypatch):
    status, said = simulate(capsys, "--seed=114", "--seeds=40", "--stall=scheduler")
    assert status == 1
    replay = re.search(r"replay: make simulate SEED=(\d+) ARGS='(.*)'  # digest (\w+)", said)
    assert re.fullmatch(r"--faults=[\d,]+ --stall=scheduler", replay[2])
    monkeypatch.setenv("PYTHONHASHSEED", "4242")
    status, again = simulate(capsys, f"--seed={replay[1]}", *shlex.split(replay[2]))
    assert status == 1
    assert again.partition("excused\n")[2] == said.partition("faults ...\n")[2]
    assert "no work was lost, but ddq was late" in again.splitlines()[0]


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("control", ["--durability=fast", "--no-terms --mutation=rule-off"])
def test_a_lost_task_is_found_without_terms_or_a_barrier(capsys, control):
    status, said = simulate(capsys, "--seed=1", "--seeds=100", "--no-shrink", *control.split())
    assert status == 1
    assert re.search(r"^INVALID .* work was lost", said, re.MULTILINE)
    assert re.search(r" s  client \S+: .*; confirmed at", said)


@pytest.mark.long
def test_a_search_prints_the_same_on_any_number_of_cores():
    def said(processes_count):
        console = Console(file=io.StringIO())
        run_simulation(console, Request(7, 4, processes_count=processes_count))
        return console.file.getvalue().splitlines()[:-1]

    assert said(1) == said(3) != []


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
