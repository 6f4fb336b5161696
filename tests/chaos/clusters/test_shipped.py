"""Runs deploy the store as deploy/ does, except for the differences that are listed here."""

import pytest

from chaos.clusters import shipped
from chaos.clusters.process import SentinelCluster
from chaos.faults import Mode
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan
from chaos.runner import deployment

FLAGS = {
    "password": "the harness's own connections do not authenticate",
    "sentinel-password": "the same",
    "config": "holds the differences in SETTINGS",
    "server": "STORE_SERVER selects the store",
    "master-name": "repeats the default",
}
SETTINGS = {
    "daemonize": "repeats the default",
    "enable-debug-command": "for the fault slow-disk",
    "protected-mode": "the harness connects from several loopback addresses without a password",
    "repl-ping-replica-period": "with repl-timeout, lets a link recover within a short run",
    "repl-timeout": "the same",
}
SENTINEL_SETTINGS = {
    "daemonize no": "repeats the default",
    "sentinel down-after-milliseconds": "2 s fits more failovers into a run",
    "sentinel myid": "keeps a Sentinel's id the same in a replay",
}
ADDRESSES = {"port", "bind", "bind-source-addr", "dir"}


@pytest.fixture
async def cluster(tmp_path):
    plan = RunPlan("failover", 1, Mode.QUORUM)
    made = deployment._cluster(plan, deployment._PROCESSES, tmp_path, Needs(), ())
    yield made
    await made.stop()


def flags(cluster, node):
    words = cluster.entrypoint(node)
    return {word[2:].partition("=")[0] for word in words if word.startswith("--")}


async def test_data_nodes_get_the_flags_of_compose(cluster):
    for node in cluster.data:
        expected = shipped.node_options(first=node is cluster.data[0])
        assert flags(cluster, node) ^ set(expected) == set(FLAGS)
        assert f"--peers={cluster.data_nodes}" in cluster.entrypoint(node)
    assert ["bootstrap" in flags(cluster, node) for node in cluster.data] == [True, False, False]


async def test_a_host_that_replaces_the_first_does_not_bootstrap(cluster):
    cluster.exchange_host("h1", cluster.data[1])
    assert not any("bootstrap" in flags(cluster, node) for node in cluster.data)


async def test_data_nodes_get_the_shipped_settings(cluster):
    used = dict(line.split(maxsplit=1) for line in cluster._data_config(cluster.data[0]))
    assert {name for name, _ in used.items() ^ shipped.data_settings().items()} == set(SETTINGS)


async def test_sentinels_get_the_file_of_compose(cluster):
    own = cluster.sentinels[0]
    cluster.renew_sentinel_file(own)
    text = cluster.config(own).read_text().replace(cluster.data[0].ip, "198.18.200.11")
    used = {line for line in text.splitlines() if line.split()[0] not in ADDRESSES}
    differing = used ^ set(shipped.sentinel_lines())
    assert {" ".join(line.split()[:2]) for line in differing} == set(SENTINEL_SETTINGS)


@pytest.mark.slow
async def test_the_shipped_deployment_starts_through_ddq_node(tmp_path):
    cluster = SentinelCluster(folder=tmp_path, as_shipped=True)
    try:
        await cluster.start()
        assert "--bootstrap of a new cluster" in cluster.log(await cluster.master()).read_text()
    finally:
        await cluster.stop()
