"""Runs the tests of a folder with each language's own tool, and reads their results."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.compat.old_tests.selection import CELERY_TESTS, DJANGO_TESTS, LEFT_OUT
from tests.environment import AMBIENT
from tools.repo import ROOT

Results = dict[str, bool]
"""Whether each test passed. A skipped test did not."""

TIMEOUT_S = 1500
_PLUGIN = "record_results"


def run(folder: Path, targets: Sequence[str], only: Sequence[str] = ()) -> Results:
    """Run the targets: `go`, `typescript`, and paths or names of Python tests.

    Args:
        only: if given, the Python tests to run among the targets, as `file::name`. As targets,
            they would stop pytest if one of their files cannot be imported.
    """
    others = {"go": _go, "typescript": _typescript}
    paths = [each for each in targets if each not in others]
    results: Results = {}
    for environment in dict.fromkeys(map(_environment_of, paths)):
        own = [each for each in paths if _environment_of(each) is environment]
        for test, passed in _python(folder, own, only, environment).items():
            results[test] = results.get(test, True) and passed
    for language, runner in others.items():
        if language in targets:
            results |= runner(folder / "clients" / language)
    return results


@dataclass(frozen=True)
class _Environment:
    """The packages that some Python tests need, as the Makefile installs them for today's tests.

    Attributes:
        make_target: installs the packages.
        packages: a folder that comes before the packages of `python`.
    """

    make_target: str | None = None
    python: Path = Path(sys.executable)
    packages: Path | None = None
    options: tuple[str, ...] = ("-p", "tests.stalls.fixtures")
    has_xdist: bool = True


_VENV = _Environment()
_CELERY = _Environment("celery-packages", packages=ROOT / ".tools/celery-programs")
_DJANGO = _Environment(
    "django-packages",
    ROOT / ".tools/django/bin/python",
    options=("--confcutdir", *DJANGO_TESTS),
    has_xdist=False,
)


def _environment_of(path: str) -> _Environment:
    if path.startswith(DJANGO_TESTS):
        return _DJANGO
    return _CELERY if path.startswith(CELERY_TESTS) else _VENV


def _python(
    folder: Path, paths: Sequence[str], only: Sequence[str], environment: _Environment
) -> Results:
    if environment.make_target:
        subprocess.run(["make", "--silent", environment.make_target], cwd=ROOT, check=True)
    for path in LEFT_OUT:
        assert (folder / path).exists(), f"the release has no {path}; remove it from LEFT_OUT"
    shutil.copy(Path(__file__).with_name(f"{_PLUGIN}.py"), folder)
    (folder / "only.json").write_text(json.dumps(only))
    report = folder / "results.json"
    report.unlink(missing_ok=True)
    command = [str(environment.python), "-m", "pytest", "-p", _PLUGIN, *environment.options, "-q"]
    command += ["--tb=short", "--no-showlocals", "--continue-on-collection-errors", "--timeout=600"]
    command += [f"--ignore={path}" for path in LEFT_OUT]
    if os.geteuid() != 0:
        command += ["-m", "not root"]
    has_several = len(paths) > 1 or (folder / paths[0].partition("::")[0]).is_dir()
    if has_several and environment.has_xdist:
        command += ["-n", "2", "--dist", "worksteal"]
    variables = {"PYTHONPATH": str(folder)}
    if packages := environment.packages:
        variables = {
            "PYTHONPATH": f"{folder}:{packages}",
            "PATH": f"{packages}/bin:{os.environ['PATH']}",
        }
    status, _ = _call([*command, *paths], folder, **variables)
    assert status in {0, 1}, f"pytest stopped with status {status}; see its output"
    return _complete("python", status, json.loads(report.read_text()) if report.exists() else {})


def _go(folder: Path) -> Results:
    # With -trimpath, Go's build cache works although the folder's name changes.
    # A suspect pauses all workers of its process, and so would disturb a test that runs beside it.
    command = ["go", "test", "-trimpath", "-count=1", "-parallel=1", "-v", "."]
    status, output = _call(command, folder)
    # A test that started and has no verdict has failed, and a panic leaves the later ones unrun.
    found = re.findall(r"^(?:--- |=== )(RUN|PASS|FAIL|SKIP):? +(\w+)(?: |$)", output, re.MULTILINE)
    results = {f"go::{name}": word == "PASS" for word, name in found}
    if re.search("^panic: ", output, re.MULTILINE):
        results["go::suite"] = False
    return _complete("go", status, results)


def _typescript(folder: Path) -> Results:
    # build.mjs installs the dependencies, and tsc checks the old tests against the new types.
    script = "node build.mjs && node_modules/.bin/tsc -p test && "
    script += "node --test --test-reporter=tap build/test/*.test.js"
    status, output = _call(["sh", "-c", script], folder, npm_config_prefer_offline="true")
    results: Results = {}
    for word, name in re.findall(r"^ *(ok|not ok) \d+ - (.*)", output, re.MULTILINE):
        test = f"typescript::{name}"
        results[test] = results.get(test, True) and word == "ok" and " # SKIP" not in name
    return _complete("typescript", status, results)


def _complete(language: str, status: int, results: Results) -> Results:
    """Add a result for the suite itself, which fails if it does not compile or runs no test."""
    has_run = bool(results) and (status == 0 or not all(results.values()))
    return {f"{language}::suite": has_run} | results


def _call(command: Sequence[str], folder: Path, **variables: str) -> tuple[int, str]:
    assert shutil.which(command[0]), f"{command[0]} is missing; make compat needs Go, Node and npm"
    kept = {
        name: value
        for name, value in os.environ.items()
        if not re.match("DDQ_(?!NATIVE$)|PYTHON|PYTEST_|HYPOTHESIS_", name)
        and not AMBIENT.fullmatch(name)
    }
    done = subprocess.run(
        command,
        cwd=folder,
        env=kept | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        errors="replace",
        timeout=TIMEOUT_S,
        check=False,
    )
    if done.returncode:
        sys.stdout.write(done.stdout)
    return done.returncode, done.stdout
