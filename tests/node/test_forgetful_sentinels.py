"""Real data nodes under Sentinels that have forgotten the replicas. --bootstrap stays on."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from chaos.clusters import Role
from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from chaos.clusters.process.sentinel import MASTER_NAME
from chaos.clusters.resp import as_pairs
from ddq.node.decision import Lead
from ddq.node.local.config import write_config
from ddq.node.without_terms.survey import COMPARE_HINT
from tests.node.test_cold_start import CONTROL, assert_nothing_is_lost, cold_start

pytestmark = pytest.mark.slow


@pytest.fixture
async def store(tmp_path: Path, monkeypatch):
    """Return a running store with 51 calls, and a copy of its first disk with one call."""
    monkeypatch.setenv("DDQ_NODE_BOOTSTRAP", "true")
    cluster = SentinelCluster(
        folder=tmp_path, sentinel_periods_ms=FAST_PERIODS_MS, down_after_ms=60_000, appendfsync="no"
    )
    try:
        await cluster.start()
        first = cluster.data[0]
        await cluster.command(first, "HSET", CONTROL, "sequence", "1", "mark_ms", "1")
        await cluster.copy_disk(first)
        await cluster.command(first, "HSET", CONTROL, "sequence", "51", "mark_ms", "2")
        await cluster.wait_until_in_sync()
        yield cluster
    finally:
        await cluster.stop()


async def stop_and_forget(store: SentinelCluster, nodes) -> None:
    for node in reversed(nodes):
        await store.terminate(node)
    for sentinel in store.sentinels:
        await store.command(sentinel, "SENTINEL", "RESET", MASTER_NAME)


def add_user(store: SentinelCluster, node, rules: str) -> None:
    store.template(node).write_text(f"{store.template(node).read_text()}user {rules}\n")


async def compare(store: SentinelCluster, monkeypatch) -> None:
    """Follow COMPARE_HINT."""
    for node in reversed(store.data):
        await store.terminate(node)
    monkeypatch.setenv("DDQ_NODE_PEERS", store.data_nodes)
    for node in store.data:
        await store.restart(node)


async def test_a_stale_first_node_waits_for_its_peers_and_follows_the_newest(store, monkeypatch):
    first, *others = store.data
    monkeypatch.setenv("DDQ_NODE_PEERS", store.data_nodes)
    await stop_and_forget(store, store.data)
    await store.put_disk_back(first)
    await store.restart(first)
    await store.until_it_says(first, f"may be on {others[0].address} (unreachable)", 60)
    for node in others:
        add_user(store, node, "ddq on >secret ~ddq:* +@all")
        await store.restart(node)
    assert await store.wait_for_master(timeout_s=60) in others
    await assert_nothing_is_lost(store)
    for sentinel in store.sentinels:
        state = as_pairs(await store.command(sentinel, "SENTINEL", "MASTER", MASTER_NAME))
        assert (state["down-after-milliseconds"], state["failover-timeout"]) == ("60000", "10000")


async def test_without_peers_an_empty_master_hears_its_running_replicas(store, monkeypatch):
    first, *others = store.data
    await stop_and_forget(store, [first])
    await store.empty_disk(first)
    await store.restart(first)
    running = ", ".join(node.address for node in others)
    await store.until_it_says(first, f"they do not know the running {running}", 60)
    assert COMPARE_HINT in (await cold_start(store, "status"))[1]
    await compare(store, monkeypatch)
    await store.wait_for_master(timeout_s=60)
    await assert_nothing_is_lost(store)


async def test_a_late_node_keeps_its_data_although_the_new_master_has_overtaken_it(
    store, monkeypatch
):
    first, second, late = store.data
    await stop_and_forget(store, store.data)
    for node in (first, second):
        await store.empty_disk(node)
        await store.restart(node)
    await store.until(lambda: store.in_sync(first, [second]), 60, "no new store")
    await store.command(first, "HSET", CONTROL, "sequence", "999", "mark_ms", "999")

    await store.restart(late)
    await store.until_it_says(late, "this node keeps its data", 60)
    assert await store.role(late) is Role.UNREACHABLE
    assert COMPARE_HINT in (await cold_start(store, "status", "--peers", store.data_nodes))[1]

    await compare(store, monkeypatch)
    await store.until_it_says(late, "their data has diverged", 60)
    assert "`ddq cold-start elect IP:PORT`" in (await cold_start(store, "status"))[1]
    assert (await cold_start(store, "elect", late.address, "--yes"))[0] == 0
    assert await store.wait_for_master(timeout_s=60) == late
    await assert_nothing_is_lost(store)


async def test_without_peers_a_folder_that_had_replicas_does_not_bootstrap_alone(store):
    first = store.data[0]
    await stop_and_forget(store, store.data)
    # As `ddq node` leaves the folder of a master.
    write_config(store.config(first).parent, "", ip=first.ip, port=first.port, role=Lead("first"))
    await store.restart(first)
    await store.until_it_says(first, "know no replica to compare the data with", 60)
    assert await store.role(first) is Role.UNREACHABLE


@pytest.mark.parametrize("with_peers", [False, True])
async def test_a_replicas_folder_restores_the_whole_store(store, monkeypatch, with_peers):
    first, *others = store.data
    await stop_and_forget(store, store.data)
    template = store.template(first).read_text()
    await store.empty_disk(first)
    shutil.copytree(store.config(others[0]).parent, store.config(first).parent, dirs_exist_ok=True)
    store.template(first).write_text(template)
    if with_peers:
        monkeypatch.setenv("DDQ_NODE_PEERS", store.data_nodes)
    for node in others:
        await store.empty_disk(node)
    for node in store.data:
        await store.restart(node)
    assert await store.wait_for_master(timeout_s=60) == first
    await assert_nothing_is_lost(store)


async def test_a_restricted_default_user_leaves_the_sentinels_to_the_operator(store, monkeypatch):
    first, second, third = store.data
    await stop_and_forget(store, store.data)
    await store.empty_disk(first)
    monkeypatch.setenv("DDQ_NODE_PEERS", store.data_nodes)
    for node in store.data:
        add_user(store, node, "default on nopass ~* &* +@all -flushall")
        await store.restart(node)
    advice = f"give them new files that monitor {second.address}"
    await store.until_it_says(second, advice, 60)
    status, said = await cold_start(store, "elect", second.address, "--yes")
    assert (status, advice in said) == (4, True)
    for sentinel in store.sentinels:
        await store.terminate(sentinel)
    for sentinel in store.sentinels:
        store.write_config(
            sentinel, [f"sentinel monitor {MASTER_NAME} {second.ip} {second.port} 2"]
        )
        await store.launch(sentinel)
    await store.until(lambda: store.in_sync(second, [first, third]), 60, "the store stays down")
    assert await store.command(first, "HGET", CONTROL, "sequence") == "51"
