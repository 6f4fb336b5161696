"""The commands of docs/HOW_IT_WORKS.md print what the page shows."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from chaos.cli.app import main as chaos_main
from chaos.eventually import eventually
from tests.docs.test_readme import TIMEOUT_S, examples, without_accidents
from tests.support.archives import unpack_files
from tests.support.server import RunningServer
from tools.repo import ROOT

PAGE = (ROOT / "docs/HOW_IT_WORKS.md").read_text()
REDIS_CLI = "redis-cli -s ddq-data/valkey.sock --raw "
SAVED_RUN = Path(__file__).with_name("invalid_run.tar.xz")
"""The run that the page quotes, without its logs, its CPU samples and its application's files."""


def commands(kind: str) -> list[tuple[str, str]]:
    """Return each command of the blocks with this marker, and the output that the page shows."""
    found = re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", "".join(examples(kind, PAGE)), re.MULTILINE)
    assert found
    return found


def assert_shows(shown: str, printed: str) -> None:
    """Compare without times and line breaks. On the page, "..." stands for any text."""
    shown, printed = (
        re.sub(r"<time> \(.*?\)", "<time>", " ".join(without_accidents(text)))
        for text in (shown, printed)
    )
    pattern = ".*".join(re.escape(part.strip()) for part in shown.split("..."))
    assert re.fullmatch(pattern, printed), f"the page shows: {shown}"


async def wait_for_members(server: RunningServer, command: str, shown: str) -> None:
    """Repeat a ZRANGE until it returns the shown ids, since promotion is asynchronous."""
    words = shlex.split(command.removeprefix(REDIS_CLI))
    await eventually(lambda: server.store.read(*words) == shown.encode().split(), TIMEOUT_S)


@pytest.mark.slow
async def test_the_task_moves_through_the_keys(server: RunningServer) -> None:
    for command, shown in commands("shell"):
        if command.startswith(REDIS_CLI):
            await wait_for_members(server, command, shown)
            continue
        program, *arguments = shlex.split(command)
        ran = await asyncio.to_thread(
            subprocess.run,
            [f"{sys.prefix}/bin/{program}", *arguments],
            env=os.environ | {"DDQ_ADDRESS": server.address, "PYTHONUNBUFFERED": "1"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_S,
        )
        # A busy machine may add warnings between the lines.
        assert_shows("..." + shown.replace("\n", "...\n"), ran.stdout)


@pytest.mark.slow
def test_the_saved_run_has_the_quoted_verdict_and_evidence(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("chaos.cli.app.signal", Mock())
    monkeypatch.setenv("COLUMNS", "200")
    unpack_files(SAVED_RUN, tmp_path)
    (run, _), (check, verdict), *searches = commands("chaos")

    plan = json.loads((tmp_path / "schedule.json").read_text())["run"]
    assert run == (
        f"make chaos SCENARIO={plan['scenario']} DURABILITY={plan['mode'].lower()} "
        f"CLUSTER={plan['cluster']} SEED={plan['seed']} RATE={plan['rate']:g}"
    )
    assert check == "make chaos-check RUN=$RUN"
    assert chaos_main(["check", str(tmp_path)]) == 1
    assert_shows(verdict, capsys.readouterr().out)
    assert searches
    for command, shown in searches:
        words = shlex.split(command.replace("$RUN", str(tmp_path)))
        ran = subprocess.run(words, capture_output=True, text=True, check=False)
        assert_shows(shown, ran.stdout)
