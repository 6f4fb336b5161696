"""A red night says what broke, in the step summary and in the issue."""

import io
import json
import shlex
import sys

import pytest
import yaml
from rich.console import Console

from chaos.checker.judge import judge
from chaos.history.synthetic import write_run
from chaos.report.terminal import show
from models.promises import BY_ID
from tests.chaos.runner.test_campaign import promoted_early
from tools import nightly, report_failure
from tools.repo import ROOT

WORKFLOW = yaml.safe_load((ROOT / ".github/workflows/nightly.yaml").read_text())
NOISE = "an unrelated line\n" * 100
LOSS = """\
 7/90 INVALID storm-all-7  191 s; lost or wrong: G2
    first anomaly, at 4.2 s: task t17 is gone
    replay: make chaos-replay RUN=chaos/runs/storm-all-7
"""


@pytest.fixture
def night(monkeypatch, tmp_path):
    """Run a job and the workflow's report, and return the job's summary and the issues."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GITHUB_STEP_SUMMARY", "summary")

    def run(steps, *flags, jobs=()):
        calls = []

        def gh(*words):
            calls.append(words)
            return json.dumps(jobs if words[0] == "run" else [])

        monkeypatch.setattr(nightly, "JOBS", {"job": (1, lambda _: steps)})
        monkeypatch.setattr(report_failure, "gh", gh)
        nightly.main(["--seed=7", "--logs=failed", *flags])
        summary = (tmp_path / "summary").read_text()
        for step in WORKFLOW["jobs"]["report"]["steps"][-2:]:
            assert report_failure.main(shlex.split(step["run"])[3:]) == 0
        return summary, "\n".join(words[-1] for words in calls if "create" in words)

    return run


@pytest.fixture
def printing(tmp_path):
    def step(output, then="false"):
        (file := tmp_path / "output").write_text(output)
        return nightly.Step(("sh", "-c", f"cat {file}; {then}"), r"\bINVALID\b")

    return step


@pytest.mark.parametrize(
    "cause",
    [
        LOSS,
        "UNKNOWN storm-all-7\n    G2 UNKNOWN: not drained\n",
        "12/90 FAILED  storm-all-7\n    the run failed: d1 did not start\n",
        "INVALID drills\n    promoter, READONLY: the loop stopped\n",
        "     2 took effect twice\n         order 17 ran twice\n",
        "all runs: coverage gate not met: failovers: 3\n",
        "E   AssertionError: write 3 is gone\nFAILED tests/node/test_a.py::test_b\n",
        "ci: failed: make types\n",
        "HARNESS ERROR celery-none-1: no broker\n",
    ],
)
def test_the_cause_is_found_in_a_long_log(night, printing, cause):
    for text in night([printing(NOISE + cause + NOISE)]):
        assert [line for line in cause.splitlines() if line not in text] == []
        assert text.count("unrelated") < 10


def test_neither_lesser_failures_nor_colours_hide_a_loss(night, printing):
    lesser = "UNKNOWN run\nINVALID run; only late: G6\n" * 100
    for text in night([printing(f"{lesser}\x1b[1;31m{LOSS}{NOISE}")]):
        assert BY_ID["G2"].sentence in text
        assert "t17 is gone" in text


def test_a_procedure_names_its_promise_and_anomaly(night, printing, tmp_path):
    results = judge(write_run(tmp_path / "run", promoted_early())).results
    show(results, Console(file=(output := io.StringIO())))
    (early,) = [each for each in results.promises if each.id == "G5"]
    for text in night([printing(output.getvalue() + NOISE)]):
        assert BY_ID["G5"].sentence in text
        assert early.anomalies[0]["summary"] in text


def test_a_model_shows_its_schedule(night):
    step = nightly.Step((sys.executable, "-m", "models.terms", "--without=login"), "is lost")
    for text in night([step]):
        assert "B copies A" in text
        assert "`.venv/bin/python -m models.terms --without=login`" in text


@pytest.mark.parametrize(
    ("then", "ending"),
    [("exit 3", "status 3"), ("kill -9 $$", "signal 9"), ("sleep 60", "timed out")],
)
def test_a_step_without_a_verdict_says_how_it_ended(night, printing, monkeypatch, then, ending):
    if "sleep" in then:
        monkeypatch.setattr(nightly, "GRACE_S", 0.2)
    for text in night([printing("", then)], "--minutes=1e-9"):
        assert ending in text


def test_a_control_that_finds_nothing_says_so(night):
    for text in night([nightly.Step(("true",), passes="lost")]):
        assert "must find a loss" in text


def test_a_crash_of_the_job_keeps_its_earlier_findings(night, printing):
    def steps():
        yield printing(LOSS)
        raise KeyError("scenario")

    for text in night(steps()):
        assert "t17 is gone" in text
        assert "KeyError: 'scenario'" in text


def test_a_failed_set_up_is_named(night):
    steps = [{"name": "checkout", "conclusion": "success"}, {"name": "go", "conclusion": "failure"}]
    jobs = [
        {"name": "compare", "url": "url", "conclusion": "failure", "steps": steps},
        {"name": "audit", "url": "url", "conclusion": "success", "steps": []},
    ]
    _, issues = night([], jobs=jobs)
    assert "- [compare](url) failed in `go`" in issues
    assert "audit" not in issues


def test_many_failures_fit_the_limits_of_github(night, printing):
    summary, issues = night([printing(f"INVALID {'x' * 900}\n" * 99)] * 40)
    assert len(summary) < 2**20
    assert len(issues) < 2**16


def test_a_green_run_shows_its_rounds_and_no_earlier_finding(night, printing):
    night([printing(LOSS)])
    summary, issues = night([printing("VALID   storm\n    round 1: recovered\n", "true")])
    assert "round 1: recovered" in summary
    assert "t17" not in issues


def test_the_scale_shortens_the_budget_but_not_the_timeout(night, monkeypatch, capsys):
    timeouts_s = []
    monkeypatch.setattr(nightly, "run_step", lambda *given: timeouts_s.append(given[2]) or "defect")
    _, issues = night([nightly.Step(())], "--minutes=120", "--scale=0.25")
    assert "starting with 30.0 min" in capsys.readouterr().out
    assert timeouts_s == [pytest.approx(120 * 60 + nightly.GRACE_S, abs=20)]
    assert "MINUTES=120 NIGHTLY_SCALE=0.25" in issues


def test_a_green_run_shows_the_faults_that_it_left_out(night, printing):
    summary, _ = night([printing("left out: full-disk\nVALID   storm\n", "true")])
    assert "left out: full-disk" in summary


def test_the_issue_survives_a_nul_and_a_summary_that_cannot_be_written(
    night, printing, monkeypatch, tmp_path
):
    (tmp_path / "summary").touch()
    monkeypatch.setenv("GITHUB_STEP_SUMMARY", "/dev/full")
    _, issues = night([printing(LOSS.replace("t17", "t\0"))])
    assert "task t\\0 is gone" in issues
