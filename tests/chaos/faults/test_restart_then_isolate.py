"""However its injection ends, restart-then-isolate leaves no cut and no dead node."""

import asyncio
from unittest import mock

import pytest

from chaos.clusters import ClusterError, NodeKind, StoreNode
from chaos.faults.restarts import RestartThenIsolateFault

DATA = [StoreNode(f"d{n}", NodeKind.DATA, f"h{n}", f"ip{n}", 1) for n in range(3)]


@pytest.mark.parametrize("is_cancelled", [True, False])
async def test_an_interrupted_injection_is_healed(monkeypatch, is_cancelled):
    monkeypatch.setattr("chaos.faults.restarts._LAG_S", 0)
    dead = set()

    async def kill(node):
        dead.add(node)
        if not is_cancelled:
            raise ClusterError
        injecting.cancel()
        await asyncio.sleep(0)

    cluster = mock.AsyncMock(data=DATA, nodes=DATA, kill=kill, alive=lambda node: node not in dead)
    cluster.wait_for_master.return_value = DATA[0]
    cluster.restart.side_effect = dead.remove
    fault = RestartThenIsolateFault(mock.Mock(cluster=cluster), "master", {})
    injecting = asyncio.create_task(fault.inject())
    await asyncio.gather(injecting, return_exceptions=True)
    await fault.heal()
    assert not dead
    assert cluster.heal.await_count == cluster.cut.await_count == 2
