"""The packages, commands and figures in the manual are those of the project."""

from __future__ import annotations

import re

from tools import docs
from tools.repo import ROOT

MANUAL = {name: (ROOT / name).read_text() for name in docs.PAGES}


def test_architecture_names_every_package():
    named = set()
    for folders, description in re.findall(r"(?m)^\|(.*?)\|(.*)", MANUAL["docs/ARCHITECTURE.md"]):
        for folder in re.findall(r"`(ddq/[\w/]+/)`", folders):
            path = ROOT / folder
            named |= {path, *path.parents}
            named |= {path / child for child in re.findall(r"`(\w+)/`", description)}
    packages = {file.parent for file in ROOT.glob("ddq/**/__init__.py")}
    assert {path for path in packages - named if path.name != "migrations"} == set()


def test_the_readme_repeats_the_measured_figures():
    def rates(text):
        table = re.search(r"(?m)^\|---.*\n((?:\|.*\n)+)", text)[1]
        return [tuple(line.split("|")[2:-1]) for line in table.splitlines()]

    repeated = rates(MANUAL["README.md"].partition("## Figures")[2])
    assert set(zip(*repeated, strict=True)) <= set(rates(MANUAL["docs/PERFORMANCE.md"]))
