"""Reads the upgrade steps of a release from the changelog."""

import re

from tools.documents import CHANGELOG, parse_changelog
from tools.repo import ROOT


def read_release(version):
    _, releases = parse_changelog((ROOT / CHANGELOG).read_text())
    (body,) = (each.body for each in releases if each.title == version)
    assert body.lstrip().startswith("**Upgrading from ")
    return body.strip()


def read_steps(version):
    """Return the commands of each step without containers, followed by those of the way back."""

    def commands(text):
        return re.findall(r"`((?:ddq|SENTINEL) [^`]+)`", text)

    numbered, back = read_release(version).split("\n\n")[2:4]
    steps = [commands(step.partition("- Otherwise:")[2]) for step in re.split(r"\n\d\. ", numbered)]
    repeated = int(re.search(r"Then repeat step (\d) with", back)[1])
    return [*filter(None, steps), commands(back) + steps[repeated - 1]]


def read_commands(version, deployment):
    """Return the last command in the first line of each step for "Compose" or "Helm"."""
    return re.findall(rf"- {deployment}: .*`([^`\n]+)`\.?\n", read_release(version))
