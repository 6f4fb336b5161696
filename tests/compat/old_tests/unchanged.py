"""Finds the old tests that this checkout has too, and therefore runs anyway."""

import re
from collections.abc import Sequence
from pathlib import Path

from tests.compat.old_tests.inputs import Tree
from tests.compat.old_tests.selection import LEFT_OUT
from tools.repo import ROOT

_CLIENT_TESTS = {"go": "clients/go/*_test.go", "typescript": "clients/typescript/test/**/*"}
_HARMLESS = re.compile(
    r"func (?!TestMain|init\b)\w|(export )?(async )?(function|const|type) |test\(|use "
)
"""A new declaration of Go or TypeScript that cannot change an existing test."""


def without_unchanged(folder: Path, targets: Sequence[str], today: Path = ROOT) -> list[str]:
    """Return the Python tests, as `file::name`, and the languages that differ from today's.

    A test also differs if one of its inputs does, since cases and assertions are often in helpers.

    Args:
        folder: the release's tests; see tree.py.
    """
    old, new, found = Tree(folder), Tree(today), []
    for target in targets:
        if target in _CLIENT_TESTS:
            before, now = (_declarations(each, _CLIENT_TESTS[target]) for each in (folder, today))
            if before - now or not all(map(_HARMLESS.match, now - before)):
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


def _declarations(root: Path, pattern: str) -> set[str]:
    """Return the top-level parts of formatted source files, without comments."""
    found = set()
    for file in filter(Path.is_file, root.glob(pattern)):
        for part in re.split(r"\n(?=[^\s})\]])", file.read_text(errors="surrogateescape")):
            if imported := re.match(r'import ([^"(]+) from (".*")', part):
                names = re.findall(r"\w[\w ]*\w|\w", imported[1])
                found |= {f"use {name} from {imported[2]} in {file.name}" for name in names}
            elif not re.match(r"// |/\*\*|import \(", part):
                found.add(part.strip())
    return found
