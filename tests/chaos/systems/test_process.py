"""A process that ignores SIGTERM or exits by itself fails the run."""

import re

import pytest

from chaos.clusters import ClusterError
from chaos.eventually import eventually
from chaos.systems.ddq.process import DdqProcess


async def test_a_process_that_ignores_sigterm_is_killed_and_reported(tmp_path, monkeypatch):
    monkeypatch.setattr("chaos.systems.ddq.process._STOP_TIMEOUT_S", 0.1)
    command = ["/bin/sh", "-c", "trap '' TERM; echo ready; exec sleep 20"]
    process = DdqProcess("api", "127.0.0.1", command, tmp_path, "ready")
    await process.restart()
    await eventually(process.ready, 10)
    with pytest.raises(ClusterError, match="after SIGTERM"):
        await process.terminate()
    assert not process.alive()


@pytest.mark.parametrize(
    ("script", "ending", "statuses"),
    [
        ("[ -e ran ] && echo ready && exec sleep 20; touch ran; exit 3", "kill", ["3"]),
        ("trap 'exit 0' TERM; echo ready; while sleep 0.05; do :; done", "terminate", []),
        ("trap 'exit 4' TERM; echo ready; while sleep 0.05; do :; done", "terminate", ["4"]),
    ],
)
async def test_an_exit_that_the_harness_did_not_ask_for_is_noted(
    tmp_path, script, ending, statuses
):
    process = DdqProcess("api", "127.0.0.1", ["/bin/sh", "-c", script], tmp_path, "ready")
    await process.restart()
    await eventually(process.ready, 10)
    await getattr(process, ending)()
    assert re.findall("exited with status (.*)", process.log.read_text()) == statuses
