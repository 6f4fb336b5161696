"""Findings about the next failover: each is provoked, its advice is followed, and it goes."""

import asyncio
import json
import re
import subprocess
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster, ShardedCluster
from chaos.eventually import eventually
from ddq.client.rpc.call import DEFAULT_TIMEOUT_S
from ddq.config import Settings
from ddq.store.barrier import WAYS_OUT, DataNodes
from ddq.store.runtime.checks import examine
from ddq.store.runtime.checks.cluster import of_cluster_node, of_masters_count
from ddq.store.runtime.checks.outage import CLIENT_TIMEOUT_MS
from ddq.store.runtime.checks.replicas import (
    ReplicaSet,
    addresses_as_replica,
    lagging_replicas,
    of_replicas,
)
from ddq.store.runtime.checks.sentinels import missing_sentinels_count, of_failover
from ddq.store.runtime.health import watch_store
from ddq.store.runtime.lifecycle import check_options, examine_store, working_store
from ddq.store.schema.keys import TOPICS_CONFIRMED
from ddq.store.schema.records import FORMAT
from ddq.store.topology import Node, SentinelState, open_topology, parse_store_url
from ddq.store.topology.base import Peer
from ddq.telemetry.health import Health
from ddq.telemetry.metrics import Metrics
from tests.cli.conftest import PROGRAM
from tests.topology.test_managed import attach, promote, start, until  # noqa: F401 - a fixture

DEADLINE_S = 60


async def look(url, data_nodes, **settings):
    topology = open_topology(parse_store_url(url))
    try:
        deadline_s = asyncio.get_running_loop().time() + 10
        settings = Settings(data_nodes=data_nodes, **settings)
        return await examine(topology, DataNodes.parse(data_nodes), settings, deadline_s)
    finally:
        await topology.close()


async def risks(cluster, *words, data_nodes=None, url=None):
    """Wait until there is exactly one risk for each of the words, and return them."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            found = await look(url or cluster.store_url, data_nodes or cluster.data_nodes)
            matching = [
                word for word, each in zip(words, found.risks, strict=False) if word in str(each)
            ]
            if len(found.risks) == len(words) == len(matching) and not found.findings:
                return found.risks
            await asyncio.sleep(0.05)


async def follow(cluster, nodes, finding):
    """Run the store command in a finding's advice."""
    pattern = r"SENTINEL SET \S+ \S+ \d+|SENTINEL RESET \S+|CONFIG SET \S+ \w+"
    for node in nodes:
        await cluster.command(node, *re.search(pattern, finding.remedy)[0].split())


def advised_nodes(finding):
    return re.search(r"--data-nodes (\S+)", finding.remedy)[1]


@asynccontextmanager
async def running(cluster):
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.stop()


@pytest.fixture
async def cluster(tmp_path):
    made = SentinelCluster(folder=tmp_path, sentinel_periods_ms=FAST_PERIODS_MS)
    async with running(made):
        yield made


@asynccontextmanager
async def watched(url, monkeypatch, **settings):
    """Start and watch a store as a server does, with short intervals."""
    for name in ("HEALTH_RETRY_S", "SETTINGS_RETRY_S", "SETTINGS_INTERVAL_S"):
        monkeypatch.setattr(f"ddq.store.runtime.health.{name}", 0.1)
    monkeypatch.setattr("ddq.store.runtime.health.NODES_INTERVAL_S", 0.5)
    monkeypatch.setattr("ddq.store.runtime.health.SICKNESS_INTERVAL_S", 0.5)
    settings, metrics, health = Settings(**settings), Metrics(), Health()
    health.started()

    def missing(kind):
        return metrics.registry.get_sample_value("ddq_store_nodes_missing", {"kind": kind})

    parsed = check_options(settings, url)
    async with working_store(parsed, settings, metrics, asyncio.Event()) as store:
        watch = asyncio.create_task(watch_store(store, health))
        try:
            yield SimpleNamespace(store=store, health=health, missing=missing)
            assert not watch.done()
        finally:
            watch.cancel()
            await asyncio.gather(watch, return_exceptions=True)


async def ddq(*words):
    ran = await asyncio.to_thread(
        subprocess.run, [*PROGRAM, *words], capture_output=True, text=True, check=False
    )
    return ran.returncode, ran.stdout + ran.stderr


async def test_sentinel_settings_and_addresses(cluster):
    await risks(cluster)
    first = cluster.sentinels[:1]
    for quorum in ("1", "3"):
        await cluster.command(*first, "SENTINEL", "SET", "mymaster", "quorum", quorum)
        (finding,) = await risks(cluster, f"quorum is {quorum} of 3")
        await follow(cluster, first, finding)
        await risks(cluster)

    await cluster.set_down_after(30_000)
    (finding,) = await risks(cluster, "down-after-milliseconds is 30000")
    await follow(cluster, cluster.sentinels, finding)
    await risks(cluster)

    master = cluster.data[0]
    mistyped = cluster.data_nodes.replace(master.address, "127.0.0.1:1")
    (finding,) = await risks(cluster, f"does not list {master.address}", data_nodes=mistyped)
    assert set(advised_nodes(finding).split(",")) == set(cluster.data_nodes.split(","))

    await cluster.command(master, "CONFIG", "SET", "replica-announce-ip", "localhost")
    (finding,) = await risks(cluster, "does not list localhost:")
    await risks(cluster, data_nodes=advised_nodes(finding))
    await cluster.command(master, "CONFIG", "SET", "replica-announce-ip", master.ip)

    stale = f"{cluster.sentinels[0].ip}:1"
    url = cluster.store_url.replace("://", f"://{stale},")
    await risks(cluster, f"Sentinel {stale}: does not respond", url=url)


@pytest.mark.slow
async def test_a_lost_host_is_reported_and_counted_and_stops_no_server(
    cluster, monkeypatch, caplog
):
    replica, sentinel = cluster.data[2], cluster.sentinels[2]
    await cluster.kill(replica)
    async with watched(cluster.store_url, monkeypatch, data_nodes=cluster.data_nodes) as server:
        assert "1 of 2 replicas are in sync" in caplog.text
        await cluster.kill(sentinel)
        await until(lambda: server.missing("replica") == server.missing("sentinel") == 1)
        await until(lambda: f"Sentinel {sentinel.address}: does not respond" in caplog.text)
        options = ("--store", cluster.store_url, "--data-nodes", cluster.data_nodes)
        status, said = await ddq("store", "check", *options)
        assert status == 1
        assert f"(missing: {replica.address})" in said
        assert f"Sentinel {sentinel.address}: does not respond" in said
        assert server.health.readiness().ready
        await cluster.restart(replica, guarded=False)
        await cluster.restart(sentinel)
        await until(lambda: server.missing("replica") == server.missing("sentinel") == 0)
    await risks(cluster)


@pytest.mark.slow
async def test_a_retired_sentinel_is_reported_until_it_is_reset(tmp_path):
    made = SentinelCluster(
        folder=tmp_path, sentinels=4, sentinel_settings={"quorum": 2},
        sentinel_periods_ms=FAST_PERIODS_MS,
    )  # fmt: skip
    async with running(made) as cluster:
        retired = cluster.sentinels.pop()
        await cluster.kill(retired)
        (finding,) = await risks(cluster, f"Sentinel {retired.address}: does not respond")
        await follow(cluster, cluster.sentinels, finding)
        await risks(cluster)


@pytest.mark.slow
async def test_cluster_settings(tmp_path):
    async with running(ShardedCluster(folder=tmp_path)) as cluster:
        await risks(cluster)
        replica = cluster.shards[0][1]
        for name, value in {
            "cluster-allow-replica-migration": "yes",
            "cluster-replica-no-failover": "yes",
            "cluster-node-timeout": "15000",
        }.items():
            await cluster.command(replica, "CONFIG", "SET", name, value)
            (finding,) = await risks(cluster, f"{replica.address}: {name} is {value}")
            await follow(cluster, [replica], finding)
            await risks(cluster)


@pytest.fixture
async def endpoint(start):  # noqa: F811
    """A primary with two replicas, without CONFIG."""
    master, *replicas = [await start() for _ in range(3)]
    for replica in replicas:
        await attach(replica, master)
    await until(lambda: str(master.client.info("replication")).count("online") == 2)
    return master


async def test_the_start_and_the_check_say_that_quorum_needs_every_node(
    endpoint, monkeypatch, caplog
):
    notice = "QUORUM waits for every data node, and confirms nothing while one is down"
    status, said = await ddq("store", "check", "--store", endpoint.url, "--data-nodes", "3")
    assert (status, notice in said) == (0, True)
    async with watched(endpoint.url, monkeypatch, data_nodes="3"):
        assert notice in caplog.text


async def test_an_extra_replica_is_only_a_warning_and_a_list_is_verified(endpoint):
    found = await look(endpoint.url, "2")
    assert found.findings == found.risks == ()
    (extra,) = (each for each in found.warnings if "has 2 replicas" in each.found)
    found = await look(endpoint.url, advised_nodes(extra), durability="all")
    assert not found.risks
    assert not any("has 2 replicas" in each.found for each in found.warnings)

    replicas = [f"127.0.0.1:{int(port)}" for _, port, _ in endpoint.client.role()[2]]
    right = ",".join([f"127.0.0.1:{endpoint.port}", *replicas])
    assert not (await look(endpoint.url, right, durability="all")).risks
    wrong = ",".join(["127.0.0.1:1", *replicas])
    (finding,) = (await look(endpoint.url, wrong, durability="all")).risks
    assert advised_nodes(finding) == "3"


async def test_readiness_returns_without_waiting_for_the_next_routine_check(
    store_server, monkeypatch
):
    async with watched(store_server.url, monkeypatch) as server:
        store_server.sync.config_set("maxmemory-policy", "allkeys-lru")
        try:
            await until(lambda: "store settings" in server.health.readiness().reasons)
            monkeypatch.setattr("ddq.store.runtime.health.SETTINGS_INTERVAL_S", 3_600)
        finally:
            store_server.sync.config_set("maxmemory-policy", "noeviction")
        await until(lambda: server.health.readiness().ready)


async def test_a_ready_server_accepts_quorum_again_only_after_a_visitor_has_left(
    start,  # noqa: F811
    monkeypatch,
):
    monkeypatch.setattr("ddq.store.pipeline.single_node.RESUME_AFTER_S", 0)
    monkeypatch.setattr("ddq.store.runtime.health.GUARD_RETRY_S", 0.1)
    master, replica = await start(), await start()
    async with watched(master.url, monkeypatch, data_nodes="1", durability="fast") as server:
        monkeypatch.setattr("ddq.store.runtime.health.SETTINGS_INTERVAL_S", 3_600)
        guard = server.store.pool.single_node
        await attach(replica, master)
        await examine_store(server.store)
        assert "a replica is attached" in guard.rejection
        await promote(replica, master)
        await until(lambda: not guard.rejection)


A, B, C = (Node(f"127.0.0.{n}", 7000) for n in (1, 2, 3))


async def test_a_master_that_is_known_by_name_attaches_by_its_address():
    named, replicas = Node("localhost", 7000), frozenset({B, C})
    addresses = await addresses_as_replica(named, {}, {}, replicas)
    found = ReplicaSet("sentinel", named, addresses, replicas)

    def check(text):
        return of_replicas(found, DataNodes.parse(text), Settings(data_nodes=text))

    for text in ("", f"{named},{B},{C}"):
        (finding,) = check(text)
        assert advised_nodes(finding) == f"{A},{B},{C}"
    assert check(f"{A},{B},{C}") == []
    config = {"replica-announce-ip": "db1", "replica-announce-port": "7001"}
    assert await addresses_as_replica(named, config, {}, replicas) == (Node("db1", 7001),)


def test_a_replica_that_is_attached_but_silent_is_missing():
    info = {
        "slave0": f"ip={B.host},port=7000,state=online,offset=9,lag=1",
        "slave1": f"ip={C.host},port=7000,state=online,offset=5,lag=3",
        "slave_priority": "100",
    }
    found = ReplicaSet("single", A, (), frozenset({B, C}), lagging_replicas(info))
    (finding,) = of_replicas(found, DataNodes(3), Settings(data_nodes="3"))
    assert finding.remedy == WAYS_OUT
    assert (finding.risk, f"(missing: {C})" in finding.found) == (True, True)


def sentinels(count=3, **changed):
    peers = [Peer(Node("s", port), str(port), down=False) for port in range(1, count + 1)]
    return [
        replace(
            SentinelState(
                own.node, 2_000, 10_000, 2, count, 1, own.run_id, "main", A, False,
                tuple(each for each in peers if each != own), (B, C), (),
            ),
            **changed,
        )
        for own in peers
    ]  # fmt: skip


def judged(states, silent=None):
    return of_failover(states, silent or {}, {B, C}, DataNodes(3))


@pytest.mark.parametrize(("count", "safe"), [(3, {2}), (4, {3}), (5, {3, 4})])
def test_a_quorum_is_at_least_a_majority_and_less_than_all(count, safe):
    quorums = range(1, count + 2)
    assert {each for each in quorums if not judged(sentinels(count, quorum=each))} == safe


@pytest.mark.parametrize(
    ("changed", "words", "is_risk"),
    [
        ({"master_down": True}, "does not see the master", True),
        ({"replicas_up": (B,)}, "does not see 1 of 2 replicas", True),
        ({"peers": ()}, "does not see Sentinel s:2, Sentinel s:3", True),
        ({"down_after_ms": 10_001}, "down-after-milliseconds is 10001", True),
        ({"replicas_down": (Node("old", 1),)}, "old:1", False),
        ({"master": Node("db1", 7000)}, "host name db1", False),
    ],
)
def test_what_one_sentinel_sees(changed, words, is_risk):
    first, *others = sentinels()
    (finding,) = judged([replace(first, **changed), *others])
    assert (words in finding.found, finding.risk) == (True, is_risk)


def test_a_sentinel_that_is_only_slow_is_not_missing():
    two = sentinels()[:2]
    assert judged(two, {Node("s", 3): "no answer in time"}) == []
    (finding,) = judged(two, {Node("s", 3): "Connection refused"})
    assert finding.where == "Sentinel s:3"
    assert (missing_sentinels_count(two), missing_sentinels_count(sentinels())) == (1, 0)


def test_a_cluster_needs_three_masters_only_to_fail_over():
    assert [bool(of_masters_count(count)) for count in (1, 2, 3)] == [True, True, False]
    defaults = {"cluster-allow-replica-migration": "yes", "cluster-node-timeout": "15000"}
    assert of_cluster_node(A, defaults, DataNodes(), masters_count=1) == []


def test_the_outage_is_compared_with_the_timeout_that_clients_have():
    assert CLIENT_TIMEOUT_MS == DEFAULT_TIMEOUT_S * 1_000


async def test_a_default_of_all_starts_and_is_ready_while_a_replica_is_down(start):  # noqa: F811
    master, replica = await start(), await start()
    await attach(replica, master)
    settings = Settings(data_nodes="3", durability="all", store_timeout_ms=2_000, store_wait_ms=1)
    url, looks = check_options(settings, master.url), asyncio.Queue()
    async with working_store(url, settings, Metrics(), asyncio.Event()) as store:
        watch = asyncio.create_task(watch_store(store, Health(), looks.put))
        try:
            assert await looks.get() is True
        finally:
            watch.cancel()
            await asyncio.gather(watch, return_exceptions=True)


async def test_a_process_is_not_ready_while_the_format_is_too_new(store_server, monkeypatch):
    monkeypatch.setattr("ddq.store.runtime.health.HEALTH_INTERVAL_S", 0.05)
    async with watched(store_server.url, monkeypatch, store_checks=False) as process:
        readiness = process.health.readiness
        store_server.sync.hset(TOPICS_CONFIRMED, "format", FORMAT + 1)
        await eventually(
            lambda: "use a newer ddq" in readiness().reasons.get("store", ""), DEADLINE_S
        )
        store_server.sync.hset(TOPICS_CONFIRMED, "format", FORMAT)
        await eventually(lambda: readiness().ready, DEADLINE_S)


async def test_the_json_of_a_check_includes_its_warnings(start):  # noqa: F811
    command = [*PROGRAM, "store", "check", "--json", "--store", (await start()).url]
    entries = json.loads(await asyncio.to_thread(subprocess.check_output, command))
    assert {each["severity"] for each in entries} == {"warning"}
    assert "a client needs no password" in [each["found"] for each in entries]
