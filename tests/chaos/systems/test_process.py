"""A process that ignores SIGTERM fails the run instead of blocking it."""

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
