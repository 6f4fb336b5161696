"""The checks of the store's settings: on a real cluster, each one seen wrong once."""

from __future__ import annotations

import asyncio
import inspect
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from chaos.clusters.process import SentinelCluster
from ddq.config import Settings
from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks import Examination, examine
from ddq.store.runtime.checks.queries import query_each
from ddq.store.runtime.checks.sentinels import of_sentinels
from ddq.store.topology import Node, SentinelState, open_topology, parse_store_url
from tests.cli.conftest import PROGRAM


async def look(cluster: SentinelCluster, data_nodes: str, **settings: object) -> Examination:
    topology = open_topology(parse_store_url(cluster.store_url))
    try:
        return await examine(
            topology,
            DataNodes.parse(data_nodes),
            Settings(data_nodes=data_nodes, **settings),  # type: ignore[arg-type]
            asyncio.get_running_loop().time() + 10,
        )
    finally:
        await topology.close()


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[SentinelCluster]:
    cluster = SentinelCluster(folder=tmp_path / "cluster")
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.stop()


@pytest.mark.slow
async def test_a_cluster_that_is_set_well_and_each_way_in_which_it_is_not(
    cluster: SentinelCluster,
) -> None:
    nodes = cluster.data_nodes
    well = await look(cluster, nodes)
    assert well.findings == ()
    assert any("confirms nothing while one is down" in each.why for each in well.warnings)

    replica = next(node for node in cluster.nodes if node.name == "d2")
    for name, value, severity in (
        ("appendonly", "no", "findings"),
        ("appendfsync", "everysec", "findings"),
        ("maxmemory-policy", "allkeys-lru", "findings"),
        ("min-replicas-to-write", "3", "risks"),
        ("min-replicas-to-write", "0", "warnings"),
        ("min-replicas-max-lag", "10", "warnings"),
        ("repl-diskless-sync-delay", "5", "warnings"),
        ("replica-priority", "50", "warnings"),
    ):
        reply = await cluster.command(replica, "CONFIG", "GET", name)
        assert isinstance(reply, list)
        before = reply[1]
        await cluster.command(replica, "CONFIG", "SET", name, value)
        found = await look(cluster, nodes)
        (finding,) = (each for each in getattr(found, severity) if name in str(each))
        assert found.findings in {(), (finding,)}
        assert value in finding.found
        assert "SET" in finding.remedy
        await cluster.command(replica, "CONFIG", "SET", name, str(before))

    (unnamed,) = (await look(cluster, "")).findings
    assert (unnamed.where, "data-nodes" in unnamed.remedy) == ("data_nodes", True)
    two = ",".join(nodes.split(",")[:2])
    assert any("does not name" in finding.found for finding in (await look(cluster, two)).findings)

    def checked() -> tuple[int, str]:
        command = [*PROGRAM, "store", "check", "--store", cluster.store_url, "--data-nodes", nodes]
        ran = subprocess.run(command, capture_output=True, text=True, check=False)
        return ran.returncode, ran.stdout + ran.stderr

    status, said = await asyncio.to_thread(checked)
    assert (status, "supports the requested durability" in said) == (0, True)
    assert said.count("a client needs no password") == 2, "for the data nodes and the Sentinels"
    await cluster.command(replica, "CONFIG", "SET", "appendonly", "no")
    status, said = await asyncio.to_thread(checked)
    assert (status, "appendonly is no" in said) == (1, True)


def of_sentinel(**changed: int) -> SentinelState:
    values = {
        "down_after_ms": 1_000, "failover_timeout_ms": 10_000, "quorum": 2,
        "sentinels_count": 3, "config_epoch": 1,
    } | changed  # fmt: skip
    return SentinelState(
        Node("s", 26379), **values, run_id="1", master_name="main", master=Node("a", 6379),
        master_down=False, peers=(), replicas_up=(), replicas_down=(),
    )  # fmt: skip


@pytest.mark.parametrize(
    ("sentinels", "word"),
    [
        ((of_sentinel(failover_timeout_ms=180_000),), "failover-timeout"),
        ((of_sentinel(sentinels_count=2),), "2 Sentinels"),
    ],
)
def test_sentinels_that_are_set_badly(sentinels: tuple[SentinelState, ...], word: str) -> None:
    (finding,) = of_sentinels(sentinels)
    assert (word in finding.found, finding.risk) == (True, True)
    assert of_sentinels((of_sentinel(), of_sentinel(down_after_ms=2_000))) == []


async def test_queries_that_are_cancelled_before_they_start_are_closed():
    # An open coroutine would print "was never awaited" when a server stops.
    query = asyncio.sleep(60)
    asking = asyncio.create_task(query_each([query]))
    asyncio.get_running_loop().call_soon(asking.cancel)
    await asyncio.wait([asking])
    assert inspect.getcoroutinestate(query) == inspect.CORO_CLOSED
