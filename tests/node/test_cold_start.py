"""Cold starts of real data nodes and Sentinels, from folders that bare servers wrote."""

from __future__ import annotations

import asyncio
import os
import re
import socket
import sys
from pathlib import Path

import pytest

from chaos.clusters import Role
from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster
from ddq.node import peers
from ddq.node.decision import Follow, Lead
from ddq.node.gate import listen
from ddq.node.local.config import Directives, keep_origin, write_config
from ddq.node.sentinels import Sentinels
from ddq.node.without_terms.cold_start import Position, State
from ddq.node.without_terms.recovery import Recovery
from ddq.store.schema.keys import ShardId
from tests.topology.test_aborted_elections import answer_to_a_new_process, is_over

CONTROL = ShardId("orders", 0).key("control")


@pytest.fixture
async def stopped(tmp_path: Path):
    """Return a store whose data nodes are down; the last one missed the calls after the first."""
    cluster = SentinelCluster(
        folder=tmp_path,
        sentinel_periods_ms=FAST_PERIODS_MS,
        failover_timeout_ms=2_000,
        appendfsync="no",
    )
    try:
        await cluster.start()
        await cluster.set_down_after(60_000)
        master, current, stale = cluster.data
        await cluster.command(master, "HSET", CONTROL, "sequence", "1", "mark_ms", "1")
        await cluster.wait_until_in_sync()
        await cluster.kill(stale)
        await cluster.command(master, "HSET", CONTROL, "sequence", "51", "mark_ms", "2")
        await cluster.until(lambda: cluster.in_sync(master, [current]), 20, "not in sync")
        await cluster.kill(current)
        await cluster.kill(master)
        await cluster.set_down_after(1_000)
        yield cluster
    finally:
        await cluster.stop()


async def until_loaded(cluster: SentinelCluster) -> None:
    """Wait until every started data node reports its data. One node's log does not show that."""

    async def have_loaded() -> bool:
        started = [node.address for node in cluster.data if cluster.alive(node)]
        reports = await peers.query_all(started, None)
        return not any(each in (State.UNREACHABLE, State.LOADING) for each in reports.values())

    await cluster.until(have_loaded, 60, "a data node does not report its data")


async def cold_start(cluster: SentinelCluster, *words: str) -> tuple[int | None, str]:
    await until_loaded(cluster)
    process = await asyncio.create_subprocess_exec(
        Path(sys.executable).parent / "ddq",
        *("cold-start", *words),
        env={**os.environ, "DDQ_NODE_SENTINELS": ",".join(s.address for s in cluster.sentinels)},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    said, _ = await process.communicate()
    return process.returncode, said.decode()


async def assert_nothing_is_lost(cluster: SentinelCluster) -> None:
    await cluster.wait_until_in_sync(timeout_s=60)
    for node in cluster.data:
        assert await cluster.command(node, "HGET", CONTROL, "sequence") == "51"


async def assert_two_nodes_have_the_data(cluster: SentinelCluster) -> None:
    nodes = cluster.data[:2]

    async def are_in_sync() -> bool:
        master, replica = nodes if await cluster.role(nodes[0]) is Role.MASTER else nodes[::-1]
        return await cluster.in_sync(master, [replica])

    await cluster.until(are_in_sync, 60, "no replica")
    for node in nodes:
        assert await cluster.command(node, "HGET", CONTROL, "sequence") == "51"


@pytest.mark.slow
async def test_the_slow_replica_is_waited_for_when_the_master_lost_its_tail(stopped) -> None:
    master, current, stale = stopped.data
    await stopped.truncate_log(master, 5)
    for node in (master, stale):
        await stopped.restart(node)
    for node in (master, stale):
        await stopped.until_it_says(node, f"may be on {current.address} (unreachable);", 60)
        assert await stopped.role(node) is Role.UNREACHABLE
    await stopped.restart(current)
    assert await stopped.wait_for_master(timeout_s=60) == current
    await assert_nothing_is_lost(stopped)


@pytest.mark.slow
async def test_the_advice_reopens_a_store_whose_master_never_returns(stopped) -> None:
    master, current, stale = stopped.data
    for node in (current, stale):
        await stopped.restart(node)
    await stopped.until_it_says(
        stale, f"may be on {master.address} (unreachable); `ddq cold-start status`", 60
    )
    _, said = await cold_start(stopped, "status")
    assert f"`ddq cold-start elect {current.address}`" in said
    assert [line.split()[2] for line in said.splitlines() if " waiting " in line] == ["51", "1"]
    status, said = await cold_start(stopped, "elect", stale.address, "--yes")
    assert (status, f"{current.address} has newer data" in said) == (4, True)
    assert (await cold_start(stopped, "elect", current.address, "--yes"))[0] == 0
    assert await stopped.wait_for_master(timeout_s=60) == current
    await stopped.restart(master)
    await assert_nothing_is_lost(stopped)


@pytest.mark.slow
async def test_quorum_continues_after_a_slow_operator_elects_the_named_master(stopped) -> None:
    master, current, _ = stopped.data
    first, _, missing = stopped.sentinels
    await stopped.kill(missing)
    for node in (master, current):
        await stopped.restart(node)
    # Each aborted election hides the votes of the one before.
    await stopped.until_it_says(first, "+new-epoch 3", 60)
    status, said = await cold_start(stopped, "elect", master.address, "--yes")
    assert status == 0, said
    await answer_to_a_new_process(stopped, is_over)
    await assert_two_nodes_have_the_data(stopped)


@pytest.mark.slow
async def test_a_vote_during_the_hand_over_does_not_stop_quorum(stopped, monkeypatch) -> None:
    master, current, _ = stopped.data
    *present, missing = stopped.sentinels
    candidate = await stopped.command(missing, "SENTINEL", "MYID")
    await stopped.kill(missing)
    for node in (master, current):
        await stopped.restart(node)
    await until_loaded(stopped)
    sentinels = Sentinels([(each.ip, each.port) for each in stopped.sentinels], "mymaster")
    fail_over = Sentinels.fail_over

    async def fail_over_and_vote(self) -> bool:
        if is_ordered := await fail_over(self):
            monkeypatch.undo()
            words = ("IS-MASTER-DOWN-BY-ADDR", master.ip, str(master.port), "100", candidate)
            await stopped.command(present[1], "SENTINEL", *words)
        return is_ordered

    monkeypatch.setattr(Sentinels, "fail_over", fail_over_and_vote)
    notes = []
    recovery = Recovery(sentinels, None, (), None, notes.append)
    assert await recovery.elect(master.address, await recovery.survey()) is None
    assert notes[-1].endswith("has copied the data and is the master"), notes
    await answer_to_a_new_process(stopped, is_over)
    await assert_two_nodes_have_the_data(stopped)


def test_the_origin_survives_starts_that_never_opened_the_port(tmp_path: Path) -> None:
    def write(role, *extra_lines: str) -> Path:
        return write_config(tmp_path, "", ip="::1", port=7, role=role, extra_lines=extra_lines)

    for role, origin in [
        (None, Position()),
        (Follow("::2:7"), Position(followed="::2:7")),
        (Lead("promoted"), Position(master_since_ms=5_000)),
    ]:
        if role:
            os.utime(write(role), (5, 5))
        for _ in range(2):
            assert keep_origin(tmp_path) == origin
            write(Lead("hidden"), "port 0")


async def test_a_waiting_node_answers_only_its_peers(tmp_path: Path) -> None:
    (tmp_path / "secret.conf").write_text('masterauth "a b"\nbind 127.0.0.1\n')
    directives = Directives(f"# it's a comment\r\ninclude {tmp_path}/*.conf\r\n")
    position = Position({"0 shard": (3, 4)}, followed="10.0.0.1:7000")

    async def handle(_: bytes) -> Position:
        return position

    (listener,) = listen(directives, 0)
    ip, port = listener.getsockname()
    async with await asyncio.start_server(
        lambda *ends: peers.respond(*ends, password=directives.password, handle=handle),
        sock=listener,
    ):
        assert await peers.query(f"{ip}:{port}", "a b") == position
        assert await peers.query(f"{ip}:{port}", "wrong", peers.ELECT) is State.DENIED
        # Any response to PING could make a Sentinel elect the node.
        reader, writer = await asyncio.open_connection(ip, port, family=socket.AF_INET)
        writer.write(b"PING\r\n")
        assert await reader.read() == b""
        writer.close()
        with pytest.raises(OSError, match="in use"):
            listen(directives, port)


@pytest.mark.slow
async def test_an_acl_file_needs_no_change_and_stays_in_use(tmp_path: Path) -> None:
    acl = tmp_path / "users.acl"
    user = "user default on nopass ~* &* +@all\nuser copier on >secret +psync +replconf +ping"
    acl.write_text(f"{user}\n")
    settings = {"aclfile": str(acl), "masteruser": "copier", "masterauth": "secret"}
    cluster = SentinelCluster(folder=tmp_path, options={"*": settings}, down_after_ms=60_000)
    try:
        await cluster.start()
        master, replica, _ = cluster.data
        await cluster.command(master, "HSET", CONTROL, "sequence", "51")
        await cluster.wait_until_in_sync()
        for _ in range(2):
            await cluster.kill(replica)
            await cluster.restart(replica)
            await assert_nothing_is_lost(cluster)
        assert acl.read_text() == f"{user}\n"

        acl.write_text(f"{user}\nuser loaded off\n")
        await cluster.command(replica, "ACL", "LOAD")
        await cluster.command(replica, "ACL", "SETUSER", "saved")
        await cluster.command(replica, "ACL", "SAVE")
        users = re.findall(r"^user (\S+)", acl.read_text(), re.MULTILINE)
        assert sorted(users) == ["copier", "default", "loaded", "saved"]
    finally:
        await cluster.stop()
