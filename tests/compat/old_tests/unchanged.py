"""Finds the old tests that this checkout has too, and therefore runs anyway."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from tools.repo import ROOT

_CLIENT_TESTS = {"go": "clients/go/*_test.go", "typescript": "clients/typescript/test/**/*"}


def without_unchanged(folder: Path, targets: Sequence[str], today: Path = ROOT) -> list[str]:
    """Return the test files and languages among the targets that differ from today's.

    A file also differs if one of its inputs does, since cases and assertions are often in helpers.

    Args:
        folder: the release's tests; see tree.py.
    """

    def differs(file: Path) -> bool:
        current = today / file.relative_to(folder)
        return not current.is_file() or _content(current) != _content(file)

    found = []
    for target in targets:
        if target in _CLIENT_TESTS:
            if any(differs(file) for file in folder.glob(_CLIENT_TESTS[target]) if file.is_file()):
                found.append(target)
            continue
        path = folder / target
        files = sorted(path.rglob("test_*.py")) if path.is_dir() else [path]
        changed = [file for file in files if any(map(differs, _inputs(folder, file)))]
        found += [str(file.relative_to(folder)) for file in changed]
    return found


def _content(file: Path) -> bytes:
    """Return a file's bytes without the slow marks, since CI runs both tiers."""
    return file.read_bytes().replace(b"\n@pytest.mark.slow\n", b"\n")


def _inputs(folder: Path, test: Path) -> set[Path]:
    """Return a test file, its folder's conftest.py, and all that these name, directly or not."""
    found, waiting = set(), [test, test.with_name("conftest.py")]
    while waiting:
        file = waiting.pop()
        if file not in found and file.is_file():
            found.add(file)
            if file.suffix == ".py":
                waiting += _named(folder, file)
    return found


def _named(folder: Path, file: Path) -> Iterator[Path]:
    """Yield the possible paths of the helpers and pages that a module imports or quotes."""
    text = file.read_text()
    modules = re.findall(r"\btests(?:\.\w+)+", text)
    for package, names in re.findall(r"from (tests\S*) import (\([^)]*\)|.*)", text):
        modules += [f"{package}.{name}" for name in re.findall(r"\w+", names)]
    yield from (folder / f"{module.replace('.', '/')}.py" for module in modules)
    bases = (file.parent, folder, folder / "docs", folder / "docs/reference")
    for name in re.findall(r'"([\w/]+\.(?:py|json|md))"', text):
        yield from (base / name.lstrip("/") for base in bases)
