"""`make help` is short, and `make help-all` omits no target that has a description."""

import re
import subprocess

from tools.repo import ROOT


def listed(target):
    done = subprocess.run(["make", target], cwd=ROOT, capture_output=True, text=True, check=True)
    return re.findall(r"^  make (\S+) +\S", done.stdout, re.MULTILINE)


def test_help_lists_the_everyday_targets_and_points_to_the_rest():
    everyday = re.search(r"^EVERYDAY := (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)[1]
    assert listed("help") == [*everyday.split(), "help-all"]
    assert len(listed("help")) <= 12


def test_help_all_lists_every_described_target_once():
    described = re.findall(r"^([\w-]+):.* #[#+] ", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert sorted(listed("help-all")) == sorted([*described, "help-all"])
