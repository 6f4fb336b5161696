"""The harness repairs a Sentinel that a healed fault has left without its master."""

import asyncio
from unittest import mock

import pytest

from chaos.clusters import Ability
from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.sentinel import MASTER_NAME
from chaos.clusters.resp import as_pairs
from chaos.runner.sentinel_rest import RECONNECT_S, restart_disconnected, until_elections_end
from tests.chaos.clusters.test_clusters import require

HOUR_MS = 3_600_000


@pytest.mark.root
async def test_a_sentinel_whose_clock_was_set_back_is_restarted_and_sees_the_master_again():
    cluster = SentinelCluster(data_nodes=1, sentinels=1, clocks=True)
    await require(cluster, Ability.CLOCK)
    (master,), (sentinel,) = cluster.data, cluster.sentinels
    session = mock.MagicMock(sentinel=cluster)

    async def flags():
        return as_pairs(await cluster.command(sentinel, "SENTINEL", "MASTER", MASTER_NAME))["flags"]

    async def drop_link_at(offset_ms):
        async def has_jumped():
            return abs(await cluster.clock_offset_ms(sentinel) - offset_ms) < HOUR_MS / 2

        await cluster.shift_clock(sentinel, offset_ms)
        await cluster.until(has_jumped, 30, "the clock does not jump")
        await cluster.command(master, "CLIENT", "KILL", "TYPE", "normal")
        await asyncio.sleep(RECONNECT_S)

    try:
        await cluster.start()
        await drop_link_at(HOUR_MS)
        await restart_disconnected(session)
        session.faults.step.assert_not_called()
        await drop_link_at(0)
        assert "disconnected" in await flags()
        await restart_disconnected(session)
        session.faults.step.assert_called_once_with("restart", f"Sentinel {sentinel.name}")
        await until_elections_end(cluster)
    finally:
        await cluster.stop()
