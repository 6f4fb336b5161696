"""The store check's judgement of the server's settings."""

from __future__ import annotations

import re
from math import inf
from pathlib import Path

import pytest

from ddq.node.guard.link import as_pairs
from ddq.node.guard.state import user_of
from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.node_settings import of_node, of_priorities
from ddq.store.runtime.checks.queries import read_config
from ddq.store.runtime.checks.server_settings import HARMLESS, MILD_HAZARDS, QUERIED
from ddq.store.term import PRIORITY_MARK
from ddq.store.topology import Node, open_topology, parse_store_url
from ddq.store.unsafe_settings import UNSAFE_SETTINGS, unsafe_in
from tests.node.terms.bare import PORT, PROGRAMS, servers
from tools.repo import ROOT

DUAL_CHANNEL = "dual-channel-replication-enabled"
UNRELATED = re.compile(
    r"""
    # Access and the network.
    acl.*|requirepass|protected-mode|enable-.*|tls-.*|rdma-.*|unixsocket.*|tcp-.*|bind|port|mptcp
    |timeout|maxclients|max-new-.*|socket-mark-id|availability-zone|extended-redis-compatibility
    # Logs and debugging.
    |(sys|slow|command)?log.*|latency-.*|crash-.*|hide-user-data-from-log|always-show-logo
    |debug-context|watchdog-period|use-exit-on-panic|ignore-warnings|key-memory-histograms
    # The process.
    |daemonize|supervised|pidfile|.*proc-title.*|oom-score-.*|disable-thp|jemalloc-.*|(dynamic-)?hz
    |.*io-thread.*|.*-avoid-copy-reply.*|server-cpulist|prefetch-.*|lookahead|locale-collate
    # Data types and commands.
    |(array|hash|hll|list|set|stream|vset|zset|lua|tracking)-.*|active-?(defrag.*|rehashing)
    |(cluster-)?databases|busy-reply-threshold|notify-keyspace-events
    # A Cluster's addresses, gossip, reads and statistics.
    |cluster-(enabled|port|announce-.*|preferred-.*|allow-.*-when-down|blacklist-ttl|link-.*
    |ping-interval|message-gossip-perc|compatibility-.*|slot-stats-.*|.*-log-max-len|.*-archived-tasks)
    """,
    re.VERBOSE,
)
UNSAFE = {
    "flush.*": ("flush-before-load", "flushdb"),
    ".*force.*": ("nosave force",),
    "[1-9].*": ("4096",),
    "everysec|no": ("everysec", "no"),
    "(?!noeviction).+": ("allkeys-lru", "volatile-ttl"),
    "(?![12]$).+": ("0", "10"),
}
each_server = pytest.mark.parametrize("program", PROGRAMS, ids=PROGRAMS.values())


def test_a_guards_mark_is_no_difference_in_priority() -> None:
    first, second = Node("127.0.0.1", 1), Node("127.0.0.1", 2)
    assert not of_priorities({first: "100", second: str(PRIORITY_MARK + 100)})
    assert of_priorities({first: "100", second: str(PRIORITY_MARK + 10)})


def test_the_manual_lists_every_hazard() -> None:
    page = (ROOT / "docs/reference/stores.md").read_text()
    unsafe, mild = page.split("\n## Other settings\n")
    for hazards, section in ((UNSAFE_SETTINGS, unsafe), (MILD_HAZARDS, mild)):
        for hazard in hazards:
            assert re.search(rf"^\|.*`{hazard.name}[ `]", section, re.MULTILINE), hazard.name


def test_a_hazard_is_reported_only_where_it_applies() -> None:
    config = {DUAL_CHANNEL: "yes", "repl-diskless-sync": "no", "no-appendfsync-on-rewrite": "yes"}
    assert len(unsafe_in(config, has_replicas=False, kind="sentinel")) == 1
    assert len(unsafe_in(config, has_replicas=True, kind="sentinel")) == 2


@pytest.mark.parametrize(
    ("shown", "has_replicas", "kind", "stops"),
    [
        ({}, True, "single", False),
        ({}, True, "cluster", False),
        ({}, True, "sentinel", True),
        ({}, False, "single", True),
        ({"appendfsync": "always"}, True, "single", True),
    ],
)
def test_only_a_replicated_managed_store_needs_no_log(shown, has_replicas, kind, stops) -> None:
    found = unsafe_in({"appendonly": "no", **shown}, has_replicas=has_replicas, kind=kind)
    assert bool(found) == stops


def words_of(program):
    return set(re.findall(rb"[a-z][a-z0-9_-]{3,60}(?=\0)", Path(program).read_bytes()))


@pytest.mark.slow
@each_server
async def test_every_setting_of_the_server_is_classified(program) -> None:
    async with servers(program) as start:
        # A hidden setting is shown only by its exact name, which is a string in the program.
        found = as_pairs(await (await start())("CONFIG", "GET", "*", *words_of(program)))
    names = {n.replace("slave", "replica").replace("primary", "master") for n in found}
    assert "rdb-key-save-delay" in names
    classified = [*QUERIED, *(name for group in HARMLESS.values() for name in group)]
    assert len(classified) == len(set(classified))
    others = {name.replace("_", "-") for name in names} - set(classified)
    assert [name for name in others if not UNRELATED.fullmatch(name)] == []


async def findings(server):
    node, topology = (
        Node(server.ip, PORT),
        open_topology(parse_store_url(f"redis://{server.address}")),
    )
    try:
        return of_node(node, await read_config(topology, node, {}, inf), DataNodes(3), "sentinel")
    finally:
        await topology.close()


@pytest.mark.slow
@each_server
async def test_each_hazard_is_reported_until_the_advice_is_followed(program) -> None:
    safe = (
        "appendonly yes",
        "appendfsync always",
        "min-replicas-to-write 1",
        "min-replicas-max-lag 2",
    )
    async with servers(program) as start:
        server = await start(*safe, f"masteruser {user_of(1)}")
        for hazard in (
            each for each in (*UNSAFE_SETTINGS, *MILD_HAZARDS) if not each.needs_restart
        ):
            for value in UNSAFE.get(hazard.unsafe, (hazard.unsafe,)):
                (reply,) = await server.send(("CONFIG", "SET", hazard.name, value))
                if re.search("Unknown option|must be one of", str(reply)):
                    continue
                (finding,) = await findings(server)
                assert (finding.risk, finding.advisory) == (False, hazard in MILD_HAZARDS)
                await server(*finding.remedy.partition(",")[0].split())
                assert await findings(server) == []
        (finding,) = await findings(await start(*safe, "rdbchecksum no"))
        assert await findings(await start(*safe, finding.remedy.split("`")[1])) == []


@pytest.mark.slow
@each_server
async def test_a_write_during_a_full_sync_reaches_the_disk_after_the_advice(program) -> None:
    def is_on_disk():
        return any(b"mid-sync" in f.read_bytes() for f in replica.folder.glob("appendonlydir/*"))

    async def until_rewritten():
        for name in ("aof_rewrite_scheduled", "aof_rewrite_in_progress"):
            await replica.until(name, 0)

    async with servers(program) as start:
        master, replica = await start("rdb-key-save-delay 2000000"), await start("appendonly yes")
        for server in (master, replica):
            await server.send(("CONFIG", "SET", DUAL_CHANNEL, "yes"))
        await master("SET", "first", 1)
        await replica.follow(master)
        await master.until("rdb_bgsave_in_progress", 1)
        await master.write("mid-sync", 1)
        await master.write("last", 1)
        await until_rewritten()
        for finding in (each for each in await findings(replica) if DUAL_CHANNEL in each.found):
            await replica(*finding.remedy.partition(",")[0].split())
            if await replica.info("valkey_version") == "9.1.2":
                assert not is_on_disk(), "turning the setting off is not enough"
            await replica(re.search(r"run (\w+)", finding.remedy)[1])
            await until_rewritten()
        await replica("CONFIG", "SET", "appendonly", "no")  # Flushes the log.
        assert is_on_disk()
