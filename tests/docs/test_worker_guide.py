"""The guide for workers and the conformance suite state the same contract."""

from __future__ import annotations

import re

from tests.conformance.situations import SITUATIONS
from tools.repo import ROOT

GUIDE = (ROOT / "docs/API.md").read_text().split("\n## Writing a worker\n")[1].split("\n## ")[0]
RULES = re.findall(r"^(?:- |\*\*).*(?:\n  .*)*", GUIDE, flags=re.MULTILINE)


def situations_of(rule: str) -> set[str]:
    names = re.search(r"\[([^\[]+)\]\Z", rule)
    return set(re.findall(r"`(.+?)`", names[1])) if names else set()


def test_each_rule_names_a_situation() -> None:
    assert [rule for rule in RULES if not situations_of(rule)] == []


def test_the_rules_name_exactly_the_situations_of_the_suite() -> None:
    assert {name for rule in RULES for name in situations_of(rule)} == set(SITUATIONS)


def test_the_reference_describes_each_feature_that_a_situation_needs() -> None:
    suite = "".join(file.read_text() for file in (ROOT / "tests/conformance").rglob("*.py"))
    page = (ROOT / "docs/reference/drivers.md").read_text().split("\n### Features\n")[1]
    described = re.findall(r"^\| `([\w-]+)` \|", page, flags=re.MULTILINE)
    assert set(described) == set(re.findall(r'\.needs\("(.+?)"\)', suite))
