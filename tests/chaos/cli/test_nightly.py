"""The nightly jobs keep their budget, rotate by seed, and tell defects from harness failures."""

import itertools
import os
import re
import shlex
import subprocess
import sys

import pytest
import yaml

from chaos.checker.situations import PAIRS
from chaos.cli.app import main
from chaos.plan.scenarios.catalogue import CORE, REGRESSION
from chaos.runner.campaign import RunOutcome
from models.terms.__main__ import main as search_terms
from tests import profiles
from tools import nightly, report_failure
from tools.repo import ROOT


@pytest.fixture
def campaign(monkeypatch, tmp_path):
    """Run a job's real command without clusters, and return the plans that it started."""

    def run(job, minutes=60, seed=1, pairs=PAIRS, status=0):
        plans = []
        monkeypatch.setattr(
            "chaos.runner.campaign.run_one",
            lambda plan, *_, **__: (
                plans.append(plan) or RunOutcome(plan.name, "VALID", pairs=pairs)
            ),
        )
        (step,) = nightly.JOBS[job][1](nightly.Budget(minutes, seed, "docker", tmp_path))
        assert main(step.command[3:]) == status
        return plans

    monkeypatch.delenv("STORE", raising=False)
    return run


def test_every_scenario_is_in_exactly_one_job(campaign, monkeypatch):
    chaos, power = ({plan.scenario for plan in campaign(job)} for job in ("chaos", "power"))
    assert chaos ^ power == {"exploratory", *(each.name for each in REGRESSION)}
    monkeypatch.setenv("STORE", "valkey-8")
    assert chaos - {plan.scenario for plan in campaign("chaos")} == {"planned-failover"}


def test_any_budget_runs_the_default_scenarios_and_then_a_generated_run(campaign):
    nights = [campaign("chaos", 0, seed) for seed in range(4)]
    for *default, generated in nights:
        assert sorted(plan.scenario for plan in default) == sorted(CORE)
        assert generated.scenario == "exploratory"
    assert len({night[-1].seed for night in nights}) == 4
    assert campaign("chaos", 0, 3) == nights[3]


@pytest.mark.parametrize(("minutes", "status"), [(0, 0), (60, 2)])
def test_a_pair_that_stays_unreached_fails_a_whole_night(campaign, capsys, minutes, status):
    campaign("chaos", minutes, pairs=PAIRS[1:], status=status)
    assert capsys.readouterr().out.endswith(f"not reached: {PAIRS[0]}\n")


def test_each_store_gets_its_own_generated_runs(campaign, monkeypatch):
    seeds = []
    for store in ("valkey-9", "valkey-8", "redis:8-bookworm", "redis:7.2-bookworm"):
        monkeypatch.setenv("STORE", store)
        seeds += [plan.seed for plan in campaign("chaos") if plan.scenario == "exploratory"]
    assert len(set(seeds)) == len(seeds) > 4


def test_the_jobs_run_the_failover_tests_and_the_procedures(tmp_path):
    budget = nightly.Budget(1, 7, "docker", tmp_path)
    steps = [
        step for job in ("failover", "rolling", "migrate") for step in nightly.JOBS[job][1](budget)
    ]
    assert [" ".join(step.command) for step in steps] == [
        "make ARGS= failover", "make ARGS= chaos-rolling SEED=7", "make ARGS= chaos-migrate SEED=7",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("output", "outcome"),
    [
        ("FAILED tests/kubernetes/test_chart.py::test_x", "defect"),
        ("ERROR tests/kubernetes/test_chart.py::test_x", "defect"),
        ("ERROR: failed to create cluster", "harness"),
    ],
)
def test_a_cluster_that_does_not_start_is_no_defect_of_the_chart(output, outcome, tmp_path):
    (step,) = nightly.JOBS["kubernetes"][1](nightly.Budget(1, 7, "docker", tmp_path))
    assert step.command == ("make", "ARGS=", "test-kubernetes")
    failing = nightly.Step(("sh", "-c", f"echo '{output}'; false"), step.defect)
    assert nightly.run_step(failing, tmp_path / "log", 60) == outcome


def test_the_workflow_runs_every_job_within_its_timeout_and_chaos_on_four_stores():
    check = yaml.safe_load((ROOT / ".github/workflows/nightly.yaml").read_text())["jobs"]["check"]
    rows = check["strategy"]["matrix"]["include"]
    # `rest` runs these.
    elsewhere = {"failover", "wagtail", "kubernetes"}
    assert {row["job"] for row in rows} == set(nightly.JOBS) - elsewhere
    (step,) = (step for step in check["steps"] if step.get("id") == "run")
    hang_minutes = max(row["minutes"] for row in rows) + nightly.GRACE_S / 60
    assert hang_minutes < step["timeout-minutes"] < check["timeout-minutes"]
    stores = [row["store"].removesuffix("-bookworm") for row in rows if row["job"] == "chaos"]
    assert stores == ["valkey-9", "valkey-8", "valkey/valkey:latest", "redis:latest", "redis:7.2"]


@pytest.mark.parametrize(
    ("scripts", "minutes", "status", "outputs"),
    [
        (["true", "echo INVALID; false"], "9", 1, ["defect=true"]),
        (["echo Traceback; false", "true"], "9", 3, ["harness=true"]),
        (["echo INVALID; false", "exit 2"], "9", 1, ["harness=true", "defect=true"]),
        (["true", "false"], "1e-9", 0, []),
    ],
)
def test_failures_are_reported_by_kind(*, scripts, minutes, status, outputs, monkeypatch, tmp_path):
    steps = [nightly.Step(("sh", "-c", script), "INVALID") for script in scripts]
    monkeypatch.setattr(nightly, "JOBS", {"job": (1, lambda _: steps)})
    (output := tmp_path / "output").touch()
    monkeypatch.setenv("GITHUB_OUTPUT", str(output))
    assert nightly.main(["--minutes", minutes, "--logs", str(tmp_path)]) == status
    assert output.read_text().split() == outputs


def test_a_step_that_hangs_is_a_harness_failure(tmp_path):
    assert nightly.run_step(nightly.Step(("sleep", "100")), tmp_path / "log", 0.1) == "harness"


def test_a_terminated_job_stops_its_step(tmp_path):
    # A stand-in for `make` tells its pid through the pipe, and then waits.
    os.mkfifo(pipe := tmp_path / "pid")
    (tmp_path / "make").write_text(f"#!/bin/sh\nsleep 1\necho $$ > '{pipe}'\nexec sleep 20\n")
    (tmp_path / "make").chmod(0o755)
    with subprocess.Popen(
        [sys.executable, "-m", "tools.nightly", "secrets", f"--logs={tmp_path}"],
        cwd=ROOT,
        env=os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"},
    ) as job:
        step = int(pipe.read_text())
        job.terminate()
    with pytest.raises(ProcessLookupError):
        os.kill(step, 0)
    assert job.returncode == 130


@pytest.mark.parametrize("job", ["failover", "rolling", "migrate"])
def test_a_step_does_not_inherit_the_job_names(tmp_path, job):
    (step,) = nightly.JOBS[job][1](nightly.Budget(1, 1, "process", tmp_path))
    # What `make nightly-jobs ARGS=...` passes to its children.
    env = os.environ | {"ARGS": "some-job", "MAKEFLAGS": " -- ARGS=some-job"}
    printed = subprocess.check_output([*step.command, "--dry-run"], cwd=ROOT, env=env, text=True)
    assert job in printed
    assert "some-job" not in printed


@pytest.mark.parametrize("is_root", [True, False])
def test_files_written_under_sudo_go_to_the_calling_user(is_root, monkeypatch, tmp_path):
    (node := tmp_path / "d1").mkdir()
    (node / "node.conf").touch(0o600)
    owners = {}
    monkeypatch.setenv("SUDO_UID", "1001")
    monkeypatch.setenv("SUDO_GID", "118")
    monkeypatch.setattr(os, "geteuid", lambda: 0 if is_root else 1002)
    monkeypatch.setattr(os, "lchown", lambda path, *ids: owners.update({path: ids}))
    nightly.return_to_sudo_user([tmp_path, tmp_path / "missing"])
    paths = [tmp_path, node, node / "node.conf"] if is_root else []
    assert owners == dict.fromkeys(paths, (1001, 118))


@pytest.mark.parametrize(
    ("line", "outcome"),
    [
        ("1/1 INVALID storm-fast-7; lost or wrong: G2, G4; late: G6", "passed"),
        ("1/1 INVALID storm-fast-7; only late: G6", "harness"),
        ("1/1 VALID   storm-fast-7", "harness"),
    ],
)
def test_only_a_lost_task_passes_the_control_of_the_storms(line, outcome, tmp_path):
    control = next(iter(nightly.JOBS["storm-control"][1](nightly.Budget(1, 7, "", tmp_path))))
    assert {"storm", "--durability=fast", "--seed=7"} <= set(control.command)
    step = nightly.Step(("echo", line), control.defect, control.passes)
    assert nightly.run_step(step, tmp_path / "log", 60) == outcome


def test_the_issue_names_the_command_of_each_failed_job(monkeypatch, tmp_path):
    step = nightly.Step(("sh", "-c", "echo INVALID; false"), "INVALID")
    monkeypatch.setattr(nightly, "JOBS", {"power": (1, lambda _: [step])})
    monkeypatch.chdir(tmp_path)
    for name in ("AS_ROOT", "GITHUB_OUTPUT"):
        monkeypatch.delenv(name, raising=False)
    for store in ("valkey-8", "valkey-9"):
        monkeypatch.setenv("STORE", store)
        nightly.main(["--minutes=20", "--seed=7", "--cluster=docker", f"--logs=failed/{store}"])
    calls = []
    monkeypatch.setattr(report_failure, "gh", lambda *words: calls.append(words) or "[]")
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yaml").read_text())
    for each in workflow["jobs"]["report"]["steps"][-2:]:
        assert report_failure.main(shlex.split(each["run"])[3:]) == 0
    defect, harness = (words[-1] for words in calls if "create" in words)
    command = "make nightly-jobs ARGS=power MINUTES=20 SEED=7 CLUSTER=docker"
    assert defect.endswith(f"- `{command} STORE=valkey-8`\n- `{command} STORE=valkey-9`")
    assert "No job saved a command" in harness


def test_a_passing_step_shows_once_what_its_runs_left_out(tmp_path, capsys):
    step = nightly.Step(("echo", "VALID\n  left out: power faults\n" * 2))
    assert nightly.run_step(step, tmp_path / "log", 60) == "passed"
    assert capsys.readouterr().out == "    left out: power faults\n"


def test_the_stated_total_is_the_sum_of_the_budgets():
    workflow = (ROOT / ".github/workflows/nightly.yaml").read_text()
    rows = yaml.safe_load(workflow)["jobs"]["check"]["strategy"]["matrix"]["include"]
    for text in (workflow, (ROOT / "docs/VERIFICATION.md").read_text()):
        assert f"{sum(row['minutes'] for row in rows):,} runner-minutes" in text


def test_the_night_searches_every_model_of_terms(tmp_path):
    steps = list(itertools.islice(nightly.JOBS["terms"][1](nightly.Budget(1, 7, "", tmp_path)), 12))
    machines = {f"tests/node/terms/test_{name}_model.py" for name in ("guard", "recovery")}
    assert machines <= {step.command[-1] for step in steps if "--hypothesis-seed=7" in step.command}
    searches = [step.command[3:] for step in steps if "models.terms" in step.command]
    assert {search_terms([*flags, "--states=9"]) for flags in searches} == {2}


def test_the_night_gives_every_search_new_seeds(tmp_path, monkeypatch):
    steps = itertools.islice(nightly.JOBS["tests"][1](nightly.Budget(1, 7, "", tmp_path)), 200)
    new = {"--hypothesis-seed=7", "FIRST_SEED=7"}
    files = {ROOT / step.command[-1] for step in steps if new <= set(step.command)}
    searches = {
        file
        for file in ROOT.glob("tests/**/test_*.py")
        if re.search(r'(?m)^@pytest.mark.search$|("seed",|seed in) seeds\(', file.read_text())
    }
    assert ROOT / "tests/store/test_migration.py" in searches <= files
    monkeypatch.setenv("FIRST_SEED", "7")
    tonight = profiles.seeds(20)
    monkeypatch.setenv("FIRST_SEED", "8")
    assert len({*tonight, *profiles.seeds(20)}) == 40
    monkeypatch.delenv("FIRST_SEED")
    assert profiles.seeds(20) == range(20)


@pytest.mark.parametrize(("minutes", "required_count"), [(60, 1), (6, 0), (0, 0)])
def test_the_simulation_plays_long_searches_of_new_seeds(minutes, required_count, monkeypatch):
    monkeypatch.setattr(nightly.os, "cpu_count", lambda: 4)
    ranges, commands = [], []
    for night in (7, 8):
        steps = nightly.JOBS["simulation"][1](nightly.Budget(minutes, night, "", ROOT))
        commands = [" ".join(step.command) for step in itertools.islice(steps, 20)]
        for command in commands:
            first, count = map(int, re.search(r"--seed=(\d+) --seeds=(\d+)", command).groups())
            ranges.append(range(first, first + count))
    assert all(0 < a.start < a.stop <= b.start for a, b in itertools.pairwise(ranges))
    assert sum(map(len, ranges[:3])) <= max(30, 4 * 60 * minutes)
    assert ["=all" in each for each in commands[:3]] == [False, True, False]
    assert sum("--require-defences" in each for each in commands) == required_count
    assert ("--require-defences" in commands[0]) == bool(required_count)
