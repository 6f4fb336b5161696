"""Findings about commands that the Sentinels cannot run, and about Sentinels in TILT mode."""

import re

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from tests.store.test_failover_checks import cluster, look, risks, running  # noqa: F401


def renaming(tmp_path, **by_node):
    options = {node: {"rename-command": words} for node, words in by_node.items()}
    return running(
        SentinelCluster(folder=tmp_path, sentinel_periods_ms=FAST_PERIODS_MS, options=options)
    )


async def test_renamed_commands_are_warnings_and_the_advice_makes_the_failover_work(tmp_path):
    async with renaming(tmp_path, d2="CONFIG OTHER", d3='SLAVEOF ""') as store:
        await risks(store)
        warnings = (await look(store.store_url, store.data_nodes)).warnings
        advice = {
            each.where: found[0].replace("NEW_NAME", "OTHER")
            for each in warnings
            if (found := re.search(r"SENTINEL SET \S+ rename-command \S+ \S+", each.remedy))
        }
        _, second, third = store.data
        assert advice == {
            second.address: "SENTINEL SET mymaster rename-command CONFIG OTHER",
            third.address: "SENTINEL SET mymaster rename-command SLAVEOF REPLICAOF",
        }
        await store.kill(third)
        for sentinel in store.sentinels:
            for words in advice.values():
                await store.command(sentinel, *words.split())
        await store.kill(store.data[0])
        assert await store.wait_for_master(store.data[0]) == second


async def test_disabled_commands_fail_the_check_and_stop_no_server(tmp_path):
    async with renaming(tmp_path, d1='EXEC ""', d2='CONFIG ""', d3='CLIENT ""') as store:
        found = await risks(store, *["is disabled"] * 3)
        assert {(each.where, each.found.split()[0]) for each in found} == set(
            zip(store.data_nodes.split(","), ("EXEC", "CONFIG", "CLIENT"), strict=True)
        )


async def test_permissions_of_the_sentinels_user(cluster):  # noqa: F811
    for node in cluster.data:
        await cluster.command(node, "ACL", "SETUSER", "watcher", "on", ">secret", "+@all", "&*")
    for sentinel in cluster.sentinels:
        words = ("SET", "mymaster", "auth-user", "watcher", "auth-pass", "secret")
        await cluster.command(sentinel, "SENTINEL", *words)
    master, replica, _ = cluster.data
    await cluster.command(replica, "ACL", "SETUSER", "watcher", "-config", "-slaveof")
    (finding,) = await risks(cluster, "user watcher lacks +slaveof +config|rewrite;")
    await cluster.command(replica, *finding.remedy.partition(",")[0].split())
    await risks(cluster)

    await cluster.command(master, "ACL", "SETUSER", "watcher", "-client")
    await cluster.command(master, "CLIENT", "KILL", "USER", "watcher")
    warnings = (await look(cluster.store_url, cluster.data_nodes)).warnings
    (warning,) = (each for each in warnings if each.where == master.address)
    assert "may lack CLIENT" in str(warning)


async def test_a_sentinel_in_tilt_mode(cluster):  # noqa: F811
    sentinel = cluster.sentinels[0]
    # Its timer runs every 50 to 100 ms, so each tick looks like a stall.
    await cluster.command(sentinel, "SENTINEL", "DEBUG", "TILT-TRIGGER", "1")
    await risks(cluster, f"Sentinel {sentinel.address}: is in TILT mode")
    await cluster.command(sentinel, "SENTINEL", "DEBUG", "TILT-TRIGGER", "2000", "TILT-PERIOD", "1")
    await risks(cluster)
