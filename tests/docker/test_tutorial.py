"""The tutorial is followed: each command runs as it stands, and prints the same."""

from __future__ import annotations

import os
import re
import secrets
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docker.compose import BIN, copied, free_ports, with_compose
from tests.docs.test_readme import without_accidents
from tools.repo import ROOT

IMAGE = "ddq:local"
TIMEOUT_S = 300.0
pytestmark = pytest.mark.timeout(1_200)

BLOCKS = re.findall(
    r"<!-- tested: (\w+) -->\n```\w+\n(.*?)```\n",
    (ROOT / "docs/TUTORIAL.md").read_text(),
    flags=re.DOTALL,
)


@pytest.fixture
def project(tmp_path: Path) -> Iterator[tuple[Path, dict[str, str]]]:
    """A folder like that of the project, and variables for a deployment beside others."""
    copied(tmp_path / "deploy/compose", 240)
    (tmp_path / ".venv/bin").mkdir(parents=True)
    (tmp_path / ".venv/bin/ddq").symlink_to(BIN / "ddq")
    first, metrics = free_ports(), free_ports()
    known = {name: value for name, value in os.environ.items() if not name.startswith("DDQ_")}
    known |= with_compose(tmp_path) | {
        "COMPOSE_PROJECT_NAME": f"ddq-test-{secrets.token_hex(4)}",
        "DDQ_PUBLISH": f"127.0.0.1:{first}-{first + 1}",
        "DDQ_PUBLISH_CONSOLE": f"127.0.0.1:{free_ports()}",
        "DDQ_PUBLISH_METRICS": f"127.0.0.1:{metrics}-{metrics + 1}",
        "DDQ_PUBLISH_SCHEDULER_METRICS": "127.0.0.1:",
        "DDQ_ADDRESS": f"127.0.0.1:{first}",
        "COLUMNS": "120",
    }
    try:
        yield tmp_path, known
    finally:
        down = ["docker", "compose", "--file", "deploy/compose/sentinel.yaml", "down", "--volumes"]
        subprocess.run(down, cwd=tmp_path, env=known, check=True, capture_output=True)
        # The upgrade step creates this tag.
        subprocess.run(["docker", "rmi", "ddq:next"], check=False, capture_output=True)


def follow(block: str, folder: Path, known: dict[str, str]) -> None:
    """Runs the commands of a block; what they export holds for the next ones."""
    shown: list[str] = []
    for line in block.splitlines():
        if not line.startswith("$ "):
            continue
        command = line[2:].replace("ddq-sentinel_", f"{known['COMPOSE_PROJECT_NAME']}_")
        command = command.replace("localhost:50091", known["DDQ_PUBLISH_METRICS"].partition("-")[0])
        if command.startswith("export "):
            known |= dict(word.split("=", 1) for word in command.split()[1:])
            shown.append(line)
            continue
        # Docker Compose reports its progress on stderr, and ddq what it has to say to people.
        stderr = subprocess.STDOUT if "ddq " in command.partition("|")[0][:20] else subprocess.PIPE
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-c", command], cwd=folder, env=known,
            stdout=subprocess.PIPE, stderr=stderr, text=True, timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
        assert done.returncode in {0, 8}, f"{command}\n{done.stdout}\n{done.stderr}"
        shown += [line, *done.stdout.splitlines()]
    assert comparable("\n".join(shown)) == comparable(block)


def comparable(text: str) -> list[str]:
    """Without ids of tokens and tasks, without times, and without what a failover may show."""
    text = re.sub(
        r"^ddq: the stream of tasks failed, trying again: .*\n", "", text, flags=re.MULTILINE
    )
    text = re.sub(r"(^|token )[a-z0-9]{8}(?=: | \()", r"\1<token>", text, flags=re.MULTILINE)
    return without_accidents(re.sub(r"\((?:in [^)]*|[^)]* ago|now)\)", "(<span>)", text))


def test_the_tutorial_runs_from_start_to_end(
    project: tuple[Path, dict[str, str]],
) -> None:
    folder, known = project
    assert {kind for kind, _ in BLOCKS} == {"shell", "python"}
    for kind, block in BLOCKS:
        if kind == "shell":
            follow(block, folder, known)
        else:
            program = block.replace("127.0.0.1:50051", known["DDQ_ADDRESS"])
            subprocess.run([sys.executable, "-c", program], cwd=folder, env=known, check=True)
