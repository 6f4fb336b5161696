"""A master that returns before its absence was noticed, on real nodes and Sentinels."""

from __future__ import annotations

from pathlib import Path

from chaos.clusters import Role
from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster

WAITS = "waiting: the Sentinels still name this node as master"


async def test_a_master_that_lost_its_disk_returns_as_a_replica_despite_bootstrap(
    tmp_path: Path,
) -> None:
    cluster = SentinelCluster(
        folder=tmp_path,
        sentinel_periods_ms=FAST_PERIODS_MS,
        down_after_ms=60_000,
        bootstrap=True,
        terms=True,
    )
    try:
        await cluster.start()
        first = cluster.data[0]
        assert await cluster.master() == first
        assert await cluster.command(first, "HGET", "ddq:term", "term") == "1"
        await cluster.command(first, "SET", "acknowledged", "by all")
        await cluster.wait_until_in_sync()

        await cluster.kill(first)
        await cluster.empty_disk(first)
        await cluster.restart(first)
        # However slowly this machine starts it, it is there before it was missed.
        await cluster.until_it_says(first, WAITS, 60)
        assert await cluster.role(first) is Role.UNREACHABLE
        await cluster.set_down_after(2_000)

        await cluster.wait_for_master(other_than=first)
        await cluster.wait_until_in_sync(60)
        for node in cluster.data:
            assert await cluster.command(node, "GET", "acknowledged") == "by all"
        assert cluster.log(first).read_text().count("first term starts from") == 1
    finally:
        await cluster.stop()


async def test_without_the_entrypoint_the_replicas_follow_it_down(tmp_path: Path) -> None:
    # The control of the test above: the hazard is there, and it is the entrypoint that removes it.
    cluster = SentinelCluster(folder=tmp_path, down_after_ms=60_000)
    try:
        await cluster.start()
        first = await cluster.master()
        await cluster.command(first, "SET", "acknowledged", "by all")
        await cluster.wait_until_in_sync()
        replicas = [node for node in cluster.data if node != first]
        assert [await cluster.command(node, "GET", "acknowledged") for node in replicas] == [
            "by all",
            "by all",
        ]

        await cluster.kill(first)
        await cluster.empty_disk(first)
        await cluster.restart(first, guarded=False)

        await cluster.wait_until_in_sync()
        assert await cluster.master() == first
        assert [await cluster.command(node, "GET", "acknowledged") for node in replicas] == [
            None,
            None,
        ]
    finally:
        await cluster.stop()
