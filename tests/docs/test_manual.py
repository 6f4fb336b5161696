"""The manual describes this release, and says each thing in its own place."""

from __future__ import annotations

import re

from tools import docs
from tools.repo import ROOT

GENERATED = {"docs/reference/cli.md", "docs/reference/python.md"}
MEASURED = {"docs/PERFORMANCE.md", "docs/COMPARISON.md", "docs/reference/durability.md"}
"""These pages name the releases that were measured, also those of other queues."""
MANUAL = {
    name: re.sub(r"(?s)<!-- generated:.*?<!-- end -->", "", (ROOT / name).read_text())
    for name in docs.PAGES
    if name not in GENERATED | MEASURED
}


def test_releases_are_named_only_for_upgrades_and_measurements():
    allowed = r"(?ms)^## (Upgrades|Figures)\n.*?(?=^## )|^### Measured losses\n.*?(?=^##)"
    release = r"(?<![\w.:])0\.\d+\.\d+\b(?!\.\d)|\bddq 0\.\d+"
    for name, text in MANUAL.items():
        found = re.findall(release, re.sub(allowed, "", text))
        assert not found, f"{name}: move the remark to docs/OPERATIONS.md#upgrades"


def test_architecture_names_every_package():
    named = set()
    for folders, description in re.findall(r"(?m)^\|(.*?)\|(.*)", MANUAL["docs/ARCHITECTURE.md"]):
        for folder in re.findall(r"`(ddq/[\w/]+/)`", folders):
            path = ROOT / folder
            named |= {path, *path.parents}
            named |= {path / child for child in re.findall(r"`(\w+)/`", description)}
    packages = {file.parent for file in ROOT.glob("ddq/**/__init__.py")}
    assert {path for path in packages - named if path.name != "migrations"} == set()


def test_commands_start_the_sentinel_of_the_image():
    # The image's valkey-server is 9.1, whose Sentinel can lose writes of a store without terms.
    commands = re.findall(r"(?m)^.* --sentinel(?: .*)?$", "\n".join(MANUAL.values()))
    assert commands
    assert [command for command in commands if "valkey-sentinel" not in command] == []


def test_other_pages_only_link_to_the_explanation_of_suspects():
    link = r"\[[^\]]*\]\([./]*WORKERS\.md[^)]*\)"
    pages = [name for name, text in MANUAL.items() if "suspect" in re.sub(link, "", text)]
    # API.md must be enough to write a worker, so it has the rules too.
    assert sorted(pages) == ["docs/API.md", "docs/WORKERS.md"]


def test_the_figures_are_of_one_release_and_the_readme_only_repeats_them():
    page = (ROOT / "docs/PERFORMANCE.md").read_text()
    assert len(re.findall(r"\b0\.\d+\.\d+\b", page)) == 1

    def rates(text):
        table = re.search(r"(?m)^\|---.*\n((?:\|.*\n)+)", text)[1]
        return [tuple(line.split("|")[2:-1]) for line in table.splitlines()]

    repeated = rates(MANUAL["README.md"].partition("## Figures")[2])
    assert set(zip(*repeated, strict=True)) <= set(rates(page))
