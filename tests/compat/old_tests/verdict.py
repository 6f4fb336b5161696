"""Compares the results of the old tests with the list of intended changes."""

import sys
from collections.abc import Sequence
from pathlib import Path

from tests.compat.old_tests import runners, tree
from tests.compat.old_tests.selection import Change

_LIST = "CHANGES in tests/compat/old_tests/selection.py"


def problems(
    folder: Path, targets: Sequence[str], changes: Sequence[Change], only: Sequence[str] = ()
) -> list[str]:
    """Run the targets, and describe each unlisted failure and each stale exception.

    Args:
        only: see ``runners.run``.
    """
    changes = [
        each
        for each in changes
        if is_selected(each.test, targets)
        and (not only or each.test in targets or is_selected(each.test, only))
    ]
    listed = {each.test for each in changes}
    results = runners.run(folder, targets, only)
    sys.stdout.write(f"{sum(results.values())} of {len(results)} old tests pass unedited\n")
    found = [
        f"{test} fails; restore the behaviour, or add the test to {_LIST}"
        for test, passed in results.items()
        if not passed and test not in listed
    ]
    found += [
        f"{test} {'passes' if test in results else 'did not run'}; remove it from {_LIST}"
        for test in sorted(listed)
        if results.get(test, True)
    ]
    edited = [each for each in changes if each.edits and results.get(each.test) is False]
    for file, old, new in dict.fromkeys(edit for each in edited for edit in each.edits):
        tree.edit(folder / file, old, new)
    # Go and TypeScript run as a whole.
    again = {
        each.test if each.test.startswith("tests/") else each.test.partition("::")[0]
        for each in edited
    }
    excused = {each.test for each in changes if not each.edits}
    return found + [
        f"{test} fails even with the edits of {_LIST}"
        for test, passed in runners.run(folder, sorted(again)).items()
        if not passed and test not in excused
    ]


def is_selected(test: str, targets: Sequence[str]) -> bool:
    """Return whether a test is one of the targets, or belongs to one."""
    prefixes = tuple(each.rstrip("/") + end for each in targets for end in ("/", "::", "["))
    return test in targets or test.startswith(prefixes)
