"""Builds a folder with a release's tests, examples and documents, and this checkout's libraries."""

import shutil
import subprocess
from pathlib import Path

from tests.compat.old_tests.selection import RELEASE, REPAIRS
from tools.repo import ROOT


def build(folder: Path, release: str, source: Path = ROOT) -> None:
    """Fill an empty folder. No library code of the release remains, so no test can run it."""
    _extract(folder, release, ".", ":!ddq", ":!clients")
    # Not a link: tests find their documents, and Go and Node their sources, by relative paths.
    shutil.copytree(source / "ddq", folder / "ddq")
    shutil.copytree(ROOT / "tests/stalls", folder / "tests/stalls", dirs_exist_ok=True)
    left_out = shutil.ignore_patterns("*_test.go", "test", "dist", "build", "node_modules")
    shutil.copytree(source / "clients", folder / "clients", ignore=left_out)
    _extract(folder, release, "clients/go/*_test.go", "clients/typescript/test")
    if release == RELEASE:
        for file, old, new in REPAIRS:
            edit(folder / file, old, new)


def edit(file: Path, old: str, new: str) -> None:
    """Replace a text that occurs once."""
    text = file.read_text()
    assert text.count(old) == 1, f"{file} has {old!r} {text.count(old)} times; correct the edit"
    file.write_text(text.replace(old, new))


def _extract(folder: Path, release: str, *paths: str) -> None:
    archive = subprocess.run(
        ["git", "archive", release, *paths], cwd=ROOT, capture_output=True, check=False
    )
    assert archive.returncode == 0, f"{archive.stderr.decode()}Run: git fetch --unshallow"
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
