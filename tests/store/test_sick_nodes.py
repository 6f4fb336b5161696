"""The check, the store's status and a metric name each sick node and its cause."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest
from redis.exceptions import NoPermissionError

from chaos.eventually import eventually
from ddq.client.codec import topics as decode
from ddq.errors import StoreUnreachable
from ddq.server.services import encode
from ddq.store.runtime.checks import sick_nodes
from ddq.store.runtime.checks.replicas import lagging_replicas
from ddq.store.runtime.status import store_status
from ddq.store.sickness import BLOCKED_SUFFIX, REPORT_SETTING, Sickness, diagnose
from ddq.store.topology import Node
from tests.node.terms.bare import PATIENCE_S, PROGRAMS, servers
from tests.store.test_failover_checks import cluster, ddq, look, risks, watched  # noqa: F401 - a fixture

PROGRAM = next(iter(PROGRAMS))


async def until_shown(store, address, cause, value=1):
    async def is_shown():
        status = await store_status(store.pool, asyncio.get_running_loop().time() + 10, limit=9)
        sick = decode.store_status(encode.store_status(status)).sick_nodes
        labels = {"node": address, "cause": cause}
        metric = store.metrics.registry.get_sample_value("ddq_store_node_sick", labels)
        return (
            metric == value and [(n.address, n.cause) for n in sick] == [(address, cause)] * value
        )

    await eventually(is_shown, PATIENCE_S, f"{cause} of {address} is not {value}", poll_s=0.1)


async def roles(group):
    await risks(group)
    master = await group.wait_for_master()
    return master, *(node for node in group.data if node != master)


@pytest.mark.slow
async def test_a_single_node_that_cannot_write(monkeypatch):
    async with servers(PROGRAM) as start:
        node = await start("appendonly yes", "appendfsync always", "save 1 1")
        url = f"redis://{node.address}"
        async with watched(url, monkeypatch) as server:
            (node.folder / "dump.rdb").mkdir()
            await node("SET", "key", 1)
            await until_shown(server.store, node.address, "no-writes")
            status, said = await ddq("store", "check", "--store", url)
            assert status == 1
            assert f"{node.address}: cannot write to its disk" in said
            (node.folder / "dump.rdb").rmdir()
            await until_shown(server.store, node.address, "no-writes", 0)


@pytest.mark.slow
async def test_a_disk_error_is_not_blamed_on_the_network(cluster, monkeypatch):  # noqa: F811
    master, sick, other = await roles(cluster)
    dump = Path((await cluster.command(sick, "CONFIG", "GET", "dir"))[1]) / "dump.rdb"
    async with watched(cluster.store_url, monkeypatch, data_nodes=cluster.data_nodes) as server:
        dump.unlink(missing_ok=True)
        dump.mkdir()
        await cluster.command(
            sick, "CONFIG", "SET", "save", "1 0", "replica-ignore-disk-write-errors", "yes"
        )

        async def seems_down():
            deadline_s = asyncio.get_running_loop().time() + PATIENCE_S
            views = await server.store.pool.topology.sentinel_settings(deadline_s)
            return all(view.replicas_down for view in views)

        await eventually(seems_down, PATIENCE_S, "the Sentinels see the node", poll_s=0.1)
        (risk,) = (await look(cluster.store_url, cluster.data_nodes)).risks
        assert f"{sick.address}: cannot write to its disk" in str(risk)
        for node in (other, master):
            await cluster.child(node).kill()
        with pytest.raises(StoreUnreachable, match=f"{sick.address} cannot write to its disk"):
            await look(cluster.store_url, cluster.data_nodes)
        await until_shown(server.store, sick.address, "no-writes")


@pytest.mark.slow
async def test_a_guards_report_stops_no_server(cluster, monkeypatch):  # noqa: F811
    _, sick, _ = await roles(cluster)
    await cluster.command(sick, "CONFIG", "SET", REPORT_SETTING, Sickness.SLOW_DISK.report)
    await risks(cluster)
    assert Sickness.SLOW_DISK.cause in str((await look(cluster.store_url, "3")).warnings)
    await cluster.command(
        sick, "CONFIG", "SET", REPORT_SETTING, Sickness.FAILING_COPY.report, "masterauth", "wrong"
    )
    await cluster.command(sick, "CLIENT", "KILL", "TYPE", "master")
    for data_nodes in (cluster.data_nodes, "3"):
        _, missing = await risks(cluster, "fails again", "1 of 2 replicas", data_nodes=data_nodes)
        assert missing.remedy == f"fix each sick node ({sick.address}) as its own finding says"
    async with watched(cluster.store_url, monkeypatch, data_nodes=cluster.data_nodes) as server:
        await until_shown(server.store, sick.address, "failing-copy")


@pytest.mark.slow
async def test_a_replica_behind_a_replica_is_named_until_it_is_detached(cluster):  # noqa: F811
    _, source, _ = await roles(cluster)
    async with servers(PROGRAM) as start:
        reader = await start(f"replicaof {source.address.replace(':', ' ')}")
        await risks(cluster, f"not a data node: {reader.address}")
        assert reader.address in str((await look(cluster.store_url, "3")).warnings)
        await reader("REPLICAOF", "NO", "ONE")
        await risks(cluster)


@pytest.mark.parametrize(("state", "lagging"), [("online", set()), ("send_bulk", {Node("b", 1)})])
def test_a_replica_with_two_links_is_judged_by_its_better_link(state, lagging):
    old, new = "state=online,offset=5,lag=30", f"state={state},offset=9,lag=0"
    assert (
        lagging_replicas({"slave0": f"ip=b,port=1,{old}", "slave1": f"ip=b,port=1,{new}"})
        == lagging
    )


async def test_a_silent_node_is_sick_if_its_guard_says_so_on_another_node(monkeypatch):
    async def query(_topology, node, command, _deadline_s):
        if node.host != "a":
            raise StoreUnreachable("no answer in time")
        clients = f"name=ddq-guard/b:1/0{BLOCKED_SUFFIX} name=ddq-guard/c:1/0"
        return clients.encode() if command[0] == "CLIENT" else b""

    monkeypatch.setattr(sick_nodes, "query", query)
    nodes = [Node(host, 1) for host in "abc"]
    survey = await sick_nodes.survey_nodes(SimpleNamespace(kind="sentinel"), nodes, 0)
    assert {at.host: each.sickness for at, each in survey.sick.items()} == {"b": Sickness.SLOW_DISK}


@pytest.mark.parametrize("denied", ["INFO", "CONFIG", "CLIENT"])
async def test_the_survey_needs_none_of_its_commands(denied, monkeypatch):
    async def query(_topology, node, command, _deadline_s):
        if node.host != "a":
            raise StoreUnreachable("no answer in time")
        return NoPermissionError(denied) if command[0] == denied else b""

    monkeypatch.setattr(sick_nodes, "query", query)
    nodes = [Node(host, 1) for host in "ab"]
    survey = await sick_nodes.survey_nodes(SimpleNamespace(kind="sentinel"), nodes, 0)
    assert (list(survey.infos), survey.sick) == (nodes[:1], {})


def test_a_failed_append_needs_a_new_log_before_the_next_start():
    assert (
        "BGREWRITEAOF" in diagnose(Sickness.NO_WRITES, {"aof_last_write_status": "err"}, ()).remedy
    )
