"""Finds the old tests that this checkout has too, and therefore runs anyway."""

import re
from collections.abc import Sequence
from pathlib import Path

from tests.compat.old_tests.inputs import Tree
from tests.compat.old_tests.selection import LEFT_OUT
from tools.repo import ROOT

_CLIENT_TESTS = {"go": "clients/go/*_test.go", "typescript": "clients/typescript/test/**/*"}
_HARMLESS = re.compile(
    r"func (?!TestMain|init\b)\w|(export )?(async )?(function|const|type) |test\("
)
"""A new declaration of Go or TypeScript that cannot change an existing test."""


def without_unchanged(folder: Path, targets: Sequence[str], today: Path = ROOT) -> list[str]:
    """Return the Python tests, as `file::name`, and the languages that differ from today's.

    A test also differs if one of its inputs does, since cases and assertions are often in helpers.

    Args:
        folder: the release's tests; see tree.py.
    """

    def differs(file: Path) -> bool:
        current = today / file.relative_to(folder)
        if not current.is_file():
            return True
        before, now = _declarations(file), _declarations(current)
        return bool(before - now) or not all(map(_HARMLESS.match, now - before))

    old, new, found = Tree(folder), Tree(today), []
    for target in targets:
        if target in _CLIENT_TESTS:
            if any(differs(file) for file in folder.glob(_CLIENT_TESTS[target]) if file.is_file()):
                found.append(target)
            continue
        path = folder / target
        for each in sorted(path.rglob("test_*.py")) if path.is_dir() else [path]:
            file = each.relative_to(folder)
            found += [
                f"{file}::{name}"
                for name in old.tests(file)
                if str(file) not in LEFT_OUT and old.inputs(file, name) != new.inputs(file, name)
            ]
    return found


def _declarations(file: Path) -> set[str]:
    """Return the top-level parts of a formatted source file, without comments and imports."""
    parts = re.split(r"\n(?=[^\s})\]])", file.read_text(errors="surrogateescape"))
    return {part.strip() for part in parts if not re.match(r'// |/\*\*|import [^"]', part)}
