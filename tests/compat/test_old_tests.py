"""The previous release's own tests of the libraries and the CLI pass with this checkout."""

import os

import pytest

from tests.compat.old_tests import runners, tree
from tests.compat.old_tests.selection import CHANGES, LEFT_OUT, RELEASE, SUITES, Change
from tests.compat.old_tests.unchanged import without_unchanged
from tests.compat.old_tests.verdict import is_selected, problems

pytestmark = pytest.mark.timeout(2 * runners.TIMEOUT_S)


@pytest.fixture
def folder(tmp_path):
    tree.build(tmp_path, RELEASE)
    return tmp_path


@pytest.mark.parametrize("suite", SUITES)
def test_the_old_tests_pass(folder, suite):
    if os.environ.get("OLD_TESTS") != "changed":
        found = problems(folder, SUITES[suite], CHANGES)
    elif changed := without_unchanged(folder, SUITES[suite]):
        found = problems_of(folder, changed, CHANGES)
    else:
        pytest.skip(f"the {suite} tests of {RELEASE} are the same as today's")
    assert not found, "\n".join(found)


def problems_of(folder, changed, changes):
    targets = [*dict.fromkeys(each.partition("::")[0] for each in changed)]
    return problems(folder, targets, changes, only=[each for each in changed if "::" in each])


def test_every_exception_belongs_to_a_suite_and_has_a_reason():
    for test, reason in [*LEFT_OUT.items(), *((each.test, each.reason) for each in CHANGES)]:
        assert any(is_selected(test, targets) for targets in SUITES.values()), test
        assert reason, test


# This changes no signature, and depends on no internals: every logged error of ddq is raised.
RAISING = """
import logging
class Raising(logging.Handler):
    def emit(self, record):
        raise RuntimeError("raised instead of logged")
logging.getLogger("ddq").addHandler(Raising(logging.ERROR))
"""


def test_the_old_tests_notice_whether_a_failure_at_a_commit_is_raised_or_logged(folder, capsys):
    test = "tests/app/test_on_commit.py"
    test += "::test_every_request_of_a_commit_is_tried_and_each_failure_is_logged"
    with (folder / "ddq/app/__init__.py").open("a") as file:
        file.write(RAISING)
    (problem,) = problems(folder, [test], CHANGES)
    assert problem.startswith(f"{test} fails")
    assert "RuntimeError: raised instead of logged" in capsys.readouterr().out


SAMPLE = """
import pytest
def test_passes(): pass
def test_stale(): pass
def test_unlisted(): assert 0
def test_skipped(): pytest.skip()
def test_excused(): assert 0
def test_edited(): assert 1 == 2
def test_broken_twice(): assert 3 == 4; assert 0
"""


def test_only_a_listed_failure_is_accepted(folder):
    file = "tests/test_sample.py"
    (folder / file).write_text(SAMPLE)
    (folder / "tests/conftest.py").unlink()
    changes = [
        *(Change(f"{file}::test_{name}", "why") for name in ("stale", "gone", "excused")),
        Change(f"{file}::test_edited", "why", ((file, "1 == 2", "1"),)),
        Change(f"{file}::test_broken_twice", "why", ((file, "3 == 4", "1"),)),
    ]
    found = problems(folder, [file], changes)
    assert [each.partition("::test_")[2].split(";")[0].split(" of ")[0] for each in found] == [
        "unlisted fails",
        "skipped fails",
        "gone did not run",
        "stale passes",
        "broken_twice fails even with the edits",
    ]


def test_only_the_changed_tests_run_and_a_broken_import_stops_no_other_file(folder):
    file, broken = "tests/test_sample.py", "tests/test_broken.py"
    (folder / file).write_text(f"{SAMPLE}def test_unlisted_too(): assert 0\n")
    (folder / broken).write_text("import missing\ndef test_a(): assert 0")
    (folder / "tests/conftest.py").unlink()
    changed = [f"{broken}::test_a", f"{file}::test_unlisted", f"{file}::test_stale"]
    changes = [Change(f"{file}::test_{name}", "why") for name in ("stale", "excused")]
    assert [each.partition(";")[0] for each in problems_of(folder, changed, changes)] == [
        f"{broken} fails",
        f"{file}::test_unlisted fails",
        f"{file}::test_stale passes",
    ]
