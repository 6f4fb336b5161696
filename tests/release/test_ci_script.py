"""The stages that .ci/run chooses, and its table of times, with a `make` that runs nothing."""

import os
import re
import shutil
import subprocess

import pytest
import yaml

from tests import levels
from tests.support.make_targets import make_targets
from tools import nightly
from tools.repo import ROOT

PROGRAMS = {
    "make": '[ "$1" != --keep-going ] || shift; '
    '[ "stop $1" != "$BROKEN" ] || { echo "$1 hangs"; kill 0; }; '
    '[ "$1" != "$BROKEN" ] || { echo "$1 is broken"; exit 2; }; echo "3 passed"',
    "id": "echo 1000",
    "sudo": '[ "$2" != dockerd ] && [ "$2" != kill ] && [ "$2" != docker ]',
    "python3": "",
    "python3.99": "",
    "node": "",
    "docker": '[ "$BROKEN" != docker ]',
    "go": "echo go version go1.27.0",
}
FIRST_CHECKS = ("chaos-tools", "lint", "types", "test-docs")
COMMON_STEPS = (
    *("other_short_tests", "untimed_checks", "short_searches"),
    *("client_tests", "second_opinion"),
)


def git(folder, *words):
    settings = ("-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgsign=false")
    subprocess.run(["git", *settings, *words], cwd=folder, check=True, capture_output=True)


def write(checkout, path, text="changed"):
    (checkout / path).parent.mkdir(parents=True, exist_ok=True)
    (checkout / path).write_text(text)


@pytest.fixture
def checkout(tmp_path):
    folder = tmp_path / "a checkout"
    shutil.copytree(ROOT / ".ci", folder / ".ci")
    write(folder, ".python-version", "3.99\n")
    write(folder, "clients/go/worker.go", "package ddq")
    write(folder, "tests/__init__.py")
    write(folder, "tools/__init__.py")
    write(folder, ".gitignore", "/artifacts/")
    git(folder, "init")
    git(folder, "add", ".")
    git(folder, "commit", "--message", "first")
    return folder


@pytest.fixture
def ci(tmp_path, checkout):
    for name, code in PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{code}\n")
        (tmp_path / name).chmod(0o755)

    def run(*arguments, broken=""):
        env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "BROKEN": broken}
        command = [checkout / ".ci/run", *arguments]
        return subprocess.run(
            command, env=env, capture_output=True, text=True, check=False, start_new_session=True
        )

    return run


def table(done):
    """Return the result of each stage's arguments to make."""
    rows = re.findall(r"(?m)^ +\d+:\d\d[ \d:]+  (\w+)  .*?make (.*)", done.stdout)
    results = {stage.removeprefix("--keep-going "): result for result, stage in rows}
    assert len(results) == len(rows), "a stage ran twice"
    return results


def targets(done):
    return [stage.split()[0] for stage in table(done) if not stage.startswith(".venv")]


def added(ci):
    """Return the commands that `since` adds to the gate and the common checks."""
    always = ci("list").stdout + ci("list", *COMMON_STEPS).stdout
    since = ci("list", "since", "HEAD").stdout
    assert since.startswith(always)
    return since.removeprefix(always)


def test_the_gate_passes_and_the_log_ends_with_the_times(ci):
    done = ci()
    assert done.returncode == 0, done.stderr
    kept = {"lint", "types", "test-docs", "test", "test-slow", "compat", "test-searches"}
    assert {*kept, "chaos-smoke", "simulate"} <= set(targets(done))
    assert [each for each in table(done) if "simulate" in each and "SEED=" not in each] == []
    assert re.fullmatch(r" +\d+:\d\d +passed  the whole run", done.stdout.splitlines()[-1])


@pytest.mark.parametrize("level", [(), ("since", "HEAD"), ("full",), ("rest",)], ids=str)
def test_a_level_runs_the_targets_that_it_lists(level, ci, checkout):
    write(checkout, "ddq/store/jobstore.py")
    listed = ci("list", *level).stdout.replace("--keep-going ", "").splitlines()
    done = ci(*level)
    assert sorted(listed) == sorted(f"make {each}" for each in table(done) if ".venv" not in each)
    assert set(targets(done)) <= make_targets()


def test_the_two_levels_of_the_night_leave_nothing_out(ci, checkout):
    assert ci("list", "full").stdout.startswith(ci("list").stdout)
    stages = ci("list", "full").stdout + ci("list", "rest").stdout
    for part in ("--count 2000", "--prefetch", "CELERY=5.5", "CELERY=5.6"):
        assert part in stages
    assert "CHART_TESTS=no" not in stages
    steps = (checkout / ".ci/steps.sh").read_text()
    called = set(re.findall(r"(?m)^[^#]*?\bmake (?:--keep-going )?([a-z][\w-]+)", steps))
    assert "test-kubernetes" in called
    assert called == set(re.findall(r"make (?:--keep-going )?([\w-]+)", stages))


@pytest.mark.parametrize("level", ["full", "rest"])
def test_no_stage_is_left_out_for_lack_of_an_engine(level, ci):
    done = ci(level, broken="docker")
    assert "the stages that need containers will fail" in done.stderr
    assert table(done).keys() == table(ci(level)).keys()


def test_a_step_that_cannot_start_fails_the_run(ci, tmp_path):
    (tmp_path / "mkdir").write_text('#!/bin/sh\ncase $1 in */types) exit 1;; esac; /bin/mkdir "$@"')
    (tmp_path / "mkdir").chmod(0o755)
    done = ci()
    assert done.returncode == 1
    assert "cannot start types" in done.stderr


@pytest.mark.parametrize("broken", FIRST_CHECKS)
def test_a_failure_of_the_first_checks_ends_all_but_a_full_run(broken, ci):
    for level in ((), ("since", "HEAD")):
        done = ci(*level, broken=broken)
        assert done.returncode == 1
        assert set(targets(done)) == set(FIRST_CHECKS)
    assert "test-browser" in targets(ci("full", broken=broken))


@pytest.mark.parametrize("broken", ["test", "test-clients", "e2e"])
def test_another_failed_stage_fails_the_run_and_stops_no_other_stage(broken, ci, checkout):
    write(checkout, "examples/shop.py")
    done = ci("since", "HEAD", broken=broken)
    assert done.returncode == 1
    assert table(done).keys() == table(ci("since", "HEAD")).keys()
    assert [stage.split()[0] for stage, each in table(done).items() if each == "FAILED"] == [broken]
    assert done.stdout.count(f"{broken} is broken") == 2


@pytest.mark.parametrize("stage", ["test-slow", "chaos-smoke"])
def test_a_stopped_run_shows_the_running_stage_and_the_table(stage, ci):
    done = ci(broken=f"stop {stage}")
    assert done.returncode == 143
    assert f"{stage} hangs" in done.stdout
    assert done.stdout.endswith("FAILED  the whole run\n")


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (("quick_tests", "ful"), "no step is called 'ful'"),
        (("report",), "no step is called 'report'"),
        (("since",), "since needs a commit"),
        (("since", "mian"), "has no commit 'mian'"),
        (("since", "--all"), "has no commit '--all'"),
    ],
)
def test_a_mistake_is_rejected_before_any_stage_runs(arguments, complaint, ci):
    done = ci(*arguments)
    assert (done.returncode, done.stdout) == (2, "")
    assert complaint in done.stderr


def test_a_single_step_runs_alone(ci):
    assert targets(ci("root_tests")) == ["test-root"]


@pytest.mark.parametrize(
    ("path", "wanted", "unwanted"),
    [
        ("clients/go/worker.go", ['conformance ARGS="--client ddq-go"'], "test-slow"),
        ("clients/typescript/src/a.ts", ['conformance ARGS="--client ddq-ts"'], "test-slow"),
        ("proto/ddq/v1/task.proto", ["ddq-python --client ddq-go --client ddq-ts"], "test-docker"),
        ("ddq/worker/a.py", ['conformance ARGS="--client ddq-python"'], "test-docker"),
        ("ddq/store/migration/a.py", ["make chaos ", "compat LENGTH=long"], "--ignore tests/node"),
        ("ddq/node/a.py", ["make chaos ", "long and not search"], "--ignore tests/node"),
        ("ddq/ops/console/a.css", ["make e2e CHART_TESTS=no"], "conformance"),
        ("ddq/outbox/a.py", ["test-django", "test-wagtail", "-m search"], "conformance"),
        ("ddq/config.py", ["long and not search", "make e2e "], "test-kubernetes"),
        ("ddq/tracing.py", ["long and not search", "test-django"], "test-kubernetes"),
        ("ddq/celery/a.py", ["CELERY=5.5", "test-celery JOBS", "test-celery-apps"], "e2e"),
        ("tests/compat/data/a.rdb", ["compat LENGTH=long"], "test-slow"),
        ("deploy/helm/ddq/a.yaml", ["test-docker CHART_TESTS=yes", "test-kubernetes"], "django"),
        ("Dockerfile", ["test-docker", "CLUSTER=docker"], "django"),
        ("chaos/checker/a.py", ["test-root", "random-histories", "make chaos "], "test-docker"),
        ("tests/release/test_a.py", ["tests/release"], "tests/node"),
        ("docs/RUNBOOKS.md", ["tests/node"], "tests/chaos"),
        ("examples/naïve shop.py", ["make e2e "], "test-slow"),
    ],
)
def test_since_adds_the_suites_of_a_changed_path(path, wanted, unwanted, ci, checkout):
    write(checkout, path)
    commands = added(ci)
    assert [each for each in wanted if each not in commands] == []
    assert unwanted not in commands


@pytest.mark.parametrize("path", ["chaos/history/a.py", "ddq/node/a.py", "ddq/store/lua/a.lua"])
def test_since_plays_fresh_seeds_if_the_simulated_code_has_changed(path, ci, checkout):
    write(checkout, "ddq/ops/console/a.css")
    assert "simulate" not in added(ci)
    write(checkout, path)
    assert "make simulate" in added(ci).splitlines()


@pytest.mark.parametrize(
    "path", ["Makefile", "requirements.lock", "ddq/new/a.py", "tests/support/a.py", "new.txt"]
)
def test_a_path_without_a_rule_selects_the_suites_of_a_full_run(path, ci, checkout):
    write(checkout, "README.md")
    write(checkout, path)
    done = ci("list", "since", "HEAD")
    assert done.stdout == ci("list", "full").stdout
    assert f"knows {path}, so it selects the suites of a full run" in done.stderr


def test_a_path_without_a_rule_hides_no_suite_of_another_path(ci, checkout):
    write(checkout, "Makefile")
    write(checkout, "tests/docker/test_a.py")
    commands = added(ci)
    assert "test-install" in commands
    assert "test-docker" in commands
    assert "test-deployments" not in commands


def test_since_sees_committed_deleted_and_moved_files_but_no_ignored_file(ci, checkout):
    write(checkout, "artifacts/log")
    assert added(ci) == ""
    (checkout / "docs").mkdir()
    git(checkout, "mv", "clients/go/worker.go", "docs/worker.go")
    assert "ddq-go" in added(ci)
    git(checkout, "commit", "--message", "second")
    assert added(ci) == ""
    assert "ddq-go" in ci("list", "since", "HEAD~").stdout


def test_since_follows_the_imports_of_a_changed_helper(ci, checkout):
    write(checkout, "tests/store/helper.py", "from tools import audit, nightly")
    write(checkout, "tests/failover/test_a.py", "from tests.store.helper import VALUES")
    write(checkout, "tests/wagtail/test_a.py", "from tests.store.helpers import VALUES")
    git(checkout, "add", ".")
    git(checkout, "commit", "--message", "second")
    git(checkout, "config", "submodule.recurse", "true")
    write(checkout, "tools/nightly.py")
    write(checkout, "tests/store/test_a (copy.py")
    assert [line.split()[1] for line in added(ci).splitlines()] == ["test-slow", "failover"]


def test_the_rules_name_only_suites_that_a_run_asks_for():
    rules, *users = ((ROOT / ".ci" / name).read_text() for name in ("paths.sh", "run", "steps.sh"))
    lists = re.findall(r'echo (?:"\$\w+" )?([a-z_ ]+)', rules)
    lists += re.findall(r"\w+='([a-z_\s]+)'", rules)
    named = {suite for each in lists for suite in each.split()} - {"none"}
    assert "storm" in named
    assert named - set(re.findall(r"\w+", "".join(users))) == set()


@pytest.mark.parametrize("level", levels.LEVELS)
def test_each_night_runs_the_levels_that_have_every_test(level):
    (step,) = nightly.JOBS[level][1](None)
    assert step.command[-2:] == (".ci/run", level)
    for line in ("FAILED tests/a.py", "FAIL\tpackage", "not ok 1 - a"):
        assert re.search(step.defect, line)
    assert f"{{ job: {level}, " in (ROOT / ".github/workflows/nightly.yaml").read_text()


def test_each_release_runs_every_check():
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yaml").read_text())["jobs"]
    assert jobs["checks"]["strategy"]["matrix"] == {"level": ["full", "rest"]}
    step = {"run": '.ci/run "$LEVEL"', "env": {"LEVEL": "${{ matrix.level }}"}}
    assert jobs["checks"]["steps"][-1] == step
    assert "checks" in jobs["build"]["needs"]
