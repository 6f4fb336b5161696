"""The harness restarts a Sentinel after its known crash, and after nothing else."""

import asyncio

import pytest

from chaos.clusters.process import SentinelCluster
from chaos.eventually import eventually
from chaos.runner.monitors import sentinels
from tests.chaos.checker.test_crashes import KNOWN, OTHER

pytestmark = pytest.mark.slow


async def test_only_the_known_crash_restarts_a_sentinel_and_only_once(monkeypatch):
    monkeypatch.setattr(sentinels, "_POLL_S", 0.01)
    cluster = SentinelCluster(data_nodes=1)
    killed, other, crashed = cluster.sentinels

    async def end(sentinel, report):
        await cluster.kill(sentinel)
        with cluster.log(sentinel).open("a") as log:
            log.write(report)

    async def until_restarted(sentinel):
        await eventually(lambda: cluster.alive(sentinel), 30, "the Sentinel is not restarted")
        await cluster.until(lambda: cluster.answers(sentinel), 30, "the Sentinel does not answer")

    try:
        await cluster.start()
        async with sentinels.restarting_sentinels(cluster):
            await end(killed, "")
            await end(other, OTHER)
            await end(crashed, KNOWN)
            await until_restarted(crashed)
            assert not cluster.alive(killed)
            assert not cluster.alive(other)
            # A later fault keeps that Sentinel down, although its log still has the report.
            await end(crashed, "")
            await asyncio.sleep(0.05)
            await end(killed, KNOWN)
            await until_restarted(killed)
            assert not cluster.alive(crashed)
    finally:
        await cluster.stop()
