"""Check that `.ci/run full` and `.ci/run rest` together run every test: `make check-levels`.

The commands come from `.ci/run list` and `make --dry-run`, and pytest itself selects their tests.
"""

import re
import shlex
import subprocess
import sys
from pathlib import Path

from tools.repo import ROOT

LEVELS = ("full", "rest")
"""Each night runs both."""
OTHER_ENVIRONMENTS = ("tests/django_tasks/", "tests/wagtail/")
"""These tests cannot be imported in .venv, so each of their files counts as one test."""
TEST_FILE = re.compile(r"(.*/)?(test_[^/]*\.py|[^/]*_test\.(py|go)|[^/]*\.test\.[cm]?[jt]s)")
OTHER_RUNNERS = {
    r"clients/go/.*_test\.go": "go test",
    r"clients/typescript/test/[^/]*\.test\.ts": "npm test",
    r"examples/(django|orders)/test_\w+\.py": "pytest tests/e2e",
}
"""Test files that pytest does not collect here, and a part of the command that runs them."""


def output(root, *command, allowed=(0,)):
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    if done.returncode not in allowed:
        ending = "\n".join(f"{done.stdout}{done.stderr}".splitlines()[-20:])
        sys.exit(f"{ending}\nlevels: this command failed: {shlex.join(command):.200}")
    return done.stdout


def commands(root):
    """Return the shell commands that the Make targets of the levels would run."""
    # A caller's `make check-levels ARGS=...` must not reach these targets.
    make = ("env", "-u", "MAKEFLAGS", "-u", "ARGS", "make", "--dry-run", "READY=")
    listed = "".join(output(root, ".ci/run", "list", level) for level in LEVELS)
    stages = map(shlex.split, dict.fromkeys(listed.splitlines()))
    recipes = "".join(output(root, *make, *words[1:]) for words in stages if words[0] == "make")
    return recipes.replace("\\\n", " ").splitlines()


def collect(root, arguments):
    """Return the tests that pytest selects with these arguments, which a shell expands.

    A file counts as one test if it needs a package that only its own target installs.
    """
    flags = "-n 0 --collect-only -q --continue-on-collection-errors -rE"
    pytest = f"{shlex.quote(sys.executable)} -m pytest {arguments} {flags}"
    printed = output(root, "bash", "-c", pytest, allowed=(0, 1))
    return set(re.findall(r"(?m)^\S+\.py::.*|(?<=^ERROR )\S+\.py", printed))


def tests_of(root, files, lines):
    """Return the tests that the commands run."""
    found = set()
    for line in lines:
        for pattern, runner in OTHER_RUNNERS.items():
            if runner in line:
                found |= {file for file in files if re.fullmatch(pattern, file)}
        if " -m pytest " not in line:
            continue
        arguments = re.sub(r" -n \w+| --durations=\d+", "", line.partition(" -m pytest")[2])
        if folder := next((each for each in OTHER_ENVIRONMENTS if each[:-1] in line), None):
            is_whole = arguments.split() == ["--confcutdir", folder[:-1], folder[:-1]]
            found |= {file for file in files if is_whole and file.startswith(folder)}
        else:
            found |= collect(root, arguments.strip())
    return found


def main(root=ROOT):
    listed = output(root, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    files = {
        file
        for file in listed.split("\0")
        if TEST_FILE.fullmatch(file) and Path(root, file).exists()
    }
    python = {file for file in files if re.fullmatch(r"tests/.*\.py", file)}
    python -= {file for file in python if file.startswith(OTHER_ENVIRONMENTS)}
    # A file that is named is collected even in a folder that pytest would not enter.
    every = collect(root, f"-o addopts= {shlex.join(sorted(python))}")
    # A file that skips itself as a whole has no tests to collect.
    every |= files - {test.partition("::")[0] for test in every}
    run = tests_of(root, files, commands(root))
    print(f"{len(every):,} tests, of which the levels run {len(every & run):,}")
    if missing := sorted(every - run):
        print(*missing, sep="\n")
        return (
            "levels: no level runs the tests above; move them to a folder that a step of "
            ".ci/steps.sh tests, or add a step and list it in .ci/paths.sh"
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
