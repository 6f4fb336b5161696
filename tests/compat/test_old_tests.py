"""The previous release's own tests of the libraries and the CLI pass with this checkout."""

import os
import shutil

import pytest

from tests.compat.old_tests import runners, tree
from tests.compat.old_tests.selection import CHANGES, LEFT_OUT, PYTHON_TESTS, RELEASE, Change
from tests.compat.old_tests.unchanged import without_unchanged
from tests.compat.old_tests.verdict import is_selected, problems

pytestmark = pytest.mark.timeout(2 * runners.TIMEOUT_S)

SUITES = {"python": PYTHON_TESTS, "go": ["go"], "typescript": ["typescript"]}


@pytest.fixture
def folder(tmp_path):
    tree.build(tmp_path, RELEASE)
    return tmp_path


@pytest.mark.parametrize("language", SUITES)
def test_the_old_tests_pass(folder, language):
    targets = SUITES[language]
    if os.environ.get("OLD_TESTS") == "changed":
        targets = [each for each in without_unchanged(folder, targets) if each not in LEFT_OUT]
        if not targets:
            pytest.skip(f"the {language} tests of {RELEASE} are the same as today's")
    found = problems(folder, targets, CHANGES)
    assert not found, "\n".join(found)


FILES = {
    "tests/a/conftest.py": "",
    "tests/a/test_imports.py": "from tests.support.cases import CASES",
    "tests/a/test_reads.py": 'read("PAGE.md"), read("table.md"), read("tasks.py")',
    "tests/a/tasks.py": "",
    "tests/a/unused.py": "",
    "tests/support/cases.py": "from tests.support import (\n    values,\n)",
    "tests/support/values.py": "",
    "docs/PAGE.md": "",
    "docs/reference/table.md": "",
    "clients/go/a_test.go": "",
    "clients/typescript/test/fake.ts": "",
}


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize(
    ("file", "expected"),
    [
        ("tests/a/unused.py", []),
        ("tests/a/test_reads.py", ["tests/a/test_reads.py"]),
        ("tests/a/tasks.py", ["tests/a/test_reads.py"]),
        ("docs/PAGE.md", ["tests/a/test_reads.py"]),
        ("docs/reference/table.md", ["tests/a/test_reads.py"]),
        ("tests/support/values.py", ["tests/a/test_imports.py"]),
        ("tests/a/conftest.py", ["tests/a/test_imports.py", "tests/a/test_reads.py"]),
        ("clients/go/a_test.go", ["go"]),
        ("clients/typescript/test/fake.ts", ["typescript"]),
    ],
)
def test_an_old_test_runs_if_it_or_an_input_has_changed(file, expected, is_deleted, tmp_path):
    old, today = tmp_path / "old", tmp_path / "today"
    for name, text in FILES.items():
        (old / name).parent.mkdir(parents=True, exist_ok=True)
        (old / name).write_text(text)
    shutil.copytree(old, today)
    (today / file).write_text("changed")
    if is_deleted:
        (today / file).unlink()
    assert without_unchanged(old, ["tests/a", "go", "typescript"], today) == expected


@pytest.mark.parametrize(("mark", "expected"), [("slow", []), ("skip", ["test_a.py"])])
def test_only_a_slow_mark_is_no_change(mark, expected, tmp_path):
    for name, line in (("old", ""), ("today", f"@pytest.mark.{mark}\n")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "test_a.py").write_text(f"import pytest\n{line}def test_a(): ...")
    assert without_unchanged(tmp_path / "old", ["test_a.py"], tmp_path / "today") == expected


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
