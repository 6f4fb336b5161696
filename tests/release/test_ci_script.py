"""The stages that .ci/run chooses, and its table of times, with a `make` that runs nothing."""

import os
import re
import shutil
import subprocess

import pytest
import yaml

from tests.support.make_targets import make_targets
from tools import nightly
from tools.repo import ROOT

PROGRAMS = {
    "make": '[ "stop $1" != "$BROKEN" ] || { echo "$1 hangs"; kill 0; }; '
    '[ "$1" != "$BROKEN" ] || { echo "$1 is broken"; exit 2; }; echo "3 passed"',
    "id": "echo 1000",
    "sudo": "",
    "python3": "",
    "docker": "",
    "go": "echo go version go1.26.0",
    "git": "echo false",
}


@pytest.fixture
def ci(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    for name, code in PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{code}\n")
        (tmp_path / name).chmod(0o755)

    def run(*arguments, broken=""):
        env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "BROKEN": broken}
        command = [tmp_path / ".ci/run", *arguments]
        return subprocess.run(
            command, env=env, capture_output=True, text=True, check=False, start_new_session=True
        )

    return run


def table(done):
    """Return the result of each stage's arguments to make."""
    rows = re.findall(r"^(?: +\d+:\d\d){3}  (\w+)  .*?make (.*)", done.stdout, re.MULTILINE)
    results = {stage.removeprefix("--keep-going "): result for result, stage in rows}
    assert len(results) == len(rows), "a stage ran twice"
    return results


def targets(done):
    return [stage.split()[0] for stage in table(done) if not stage.startswith((".venv", "image"))]


def test_both_tiers_run_and_the_log_ends_with_the_times(ci):
    done = ci()
    assert done.returncode == 0, done.stderr
    assert targets(done)[0] == "test"
    assert {"test-slow", "compat", "chaos-smoke"} <= set(targets(done)) <= set(make_targets())
    assert re.fullmatch(r" +\d+:\d\d +passed  the whole run", done.stdout.splitlines()[-1])


def test_a_full_run_leaves_nothing_out(ci):
    done = ci("full")
    assert set(targets(ci())) - set(targets(done)) == {"test-pure-codecs"}
    stages = " ".join(table(done))
    for part in ("--count 2000", "OLD_TESTS=all", "test-pure ", "test-install", "or tutorial"):
        assert part in stages
    assert "CHART_TESTS" not in stages


@pytest.mark.parametrize("broken", ["test", "types", "e2e"])
def test_a_failed_stage_fails_the_run_and_stops_no_other_stage(broken, ci):
    done = ci(broken=broken)
    assert done.returncode == 1
    assert table(done).keys() == table(ci()).keys()
    assert [stage.split()[0] for stage, each in table(done).items() if each == "FAILED"] == [broken]
    assert done.stdout.count(f"{broken} is broken") == 2


@pytest.mark.parametrize("stage", ["test-slow", "conformance"])
def test_a_stopped_run_shows_the_running_stage_and_the_table(stage, ci):
    done = ci(broken=f"stop {stage}")
    assert done.returncode == 143
    assert f"{stage} hangs" in done.stdout
    assert done.stdout.endswith("FAILED  the whole run\n")


def test_an_unknown_step_is_rejected_before_any_stage_runs(ci):
    done = ci("quick_tests", "ful")
    assert (done.returncode, done.stdout) == (2, "")
    assert "no step is called 'ful'" in done.stderr
    assert targets(ci("full", "pure_tests")) == ["test-pure"]


def test_each_night_and_each_release_has_a_full_run():
    (step,) = nightly.JOBS["full"][1](None)
    assert step.command[-2:] == (".ci/run", "full")
    for line in ("FAILED tests/a.py", "FAIL\tpackage", "not ok 1 - a"):
        assert re.search(step.defect, line)
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yaml").read_text())["jobs"]
    assert jobs["full"]["steps"][-1] == {"run": ".ci/run full"}
    assert "full" in jobs["build"]["needs"]
