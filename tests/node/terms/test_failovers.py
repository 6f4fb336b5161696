"""Real nodes, Sentinels and guards under wrong choices, restarts and lost guards."""

import asyncio
import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from functools import partial

import pytest

from chaos.clusters.process.launch import process_state
from chaos.clusters.process.sentinel import MASTER_NAME
from chaos.clusters.resp import as_pairs
from chaos.eventually import eventually
from chaos.runner.sentinel_rest import until_elections_end
from ddq.errors import StoreUnreachable
from ddq.store.runtime.health import watch_store
from ddq.telemetry.health import Health
from tests.node.terms.site import PATIENCE_S, Site, running

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


async def leave_behind(site, master, replica):
    """Pause a replica, and confirm writes that never reach it."""
    await site.pause(replica)
    await site.command(master, "CLIENT", "KILL", "TYPE", "replica")
    await site.until_written(20)


async def test_a_promoted_stale_replica_loses_nothing_although_its_guard_is_paused(tmp_path):
    async with running(tmp_path, options={"d2": {"replica-priority": "0"}}) as site:
        master, _, stale = site.data
        await leave_behind(site, master, stale)
        os.kill(site.helpers(stale)[1], signal.SIGSTOP)
        await site.kill(master)
        await site.resume(stale)
        with site.writing():
            assert await site.wait_for_master(master, PATIENCE_S) == stale
            await site.until_written()
            await site.restart(master)
            await site.assert_whole()


async def test_planned_and_manual_failovers_and_an_emptied_master_lose_nothing(tmp_path):
    async with running(tmp_path) as site:
        with site.writing():
            for coordinated in (await site.can_coordinate(), False):
                await site.failover(coordinated=coordinated)
                await site.assert_whole()
                await site.until_sentinels_agree(PATIENCE_S)
            master, promoted, _ = await site.roles()
            await site.command(promoted, "REPLICAOF", "NO", "ONE")
            await site.command(master, "REPLICAOF", promoted.ip, str(promoted.port))
            await site.assert_whole()
            master, *_ = await site.roles()
            await site.kill(master)
            await site.empty_disk(master)
            site.config(master).unlink()
            site.config(master).with_suffix(".conf.previous").unlink()
            await site.restart(master)
            await site.assert_whole()


async def test_a_coordinated_failover_needs_no_full_copy(tmp_path):
    async with running(tmp_path, down_after_ms=60_000) as site:
        old, *_ = await site.roles()

        def copies_counts():
            return [site.log(node).read_text().count("Full resync from") for node in site.data]

        before = copies_counts()
        with site.writing():
            assert await site.failover(coordinated=True) != old
            await site.assert_whole()
        assert copies_counts() == before


async def test_a_master_that_restarts_at_once_waits_to_be_replaced(tmp_path):
    async with running(tmp_path, down_after_ms=60_000) as site:
        master, *_ = await site.roles()
        await site.kill(master)
        await site.restart(master)
        await site.until_it_says(master, "still name this node as master\n", PATIENCE_S)
        # An election could end in a split vote, and the node does not wait for a second election.
        await site.failover(coordinated=False)
        await site.assert_whole()
        assert await site.master() != master


async def test_a_leader_rejects_writes_before_a_planned_term_closes_connections(tmp_path):
    async with running(tmp_path, down_after_ms=60_000) as site:
        leader, replica, _ = await site.roles()
        before = site.log(leader).read_text()
        await site.terminate(replica)
        with site.writing():
            await site.restart(replica)
            await site.assert_whole()
        assert "REPLICAOF 127.0.0.1:0 enabled" in site.log(leader).read_text()[len(before) :]
        assert await site.master() == leader


async def test_a_cold_start_names_the_missing_host_and_can_be_overridden(tmp_path):
    async with running(tmp_path) as site:
        master, complete, stale = await site.roles()
        await leave_behind(site, master, stale)
        for node in site.data:
            await site.kill(node)
        await site.truncate_log(master, 3_000)
        for node in (master, stale):
            await site.restart(node)
        waiting = f"the store waits for {complete.address}, which"
        await site.until_rejected(waiting)
        with pytest.raises(StoreUnreachable, match=waiting):
            await site.store.pool.topology.masters(asyncio.get_running_loop().time())
        status, said = await site.ddq("store", "check")
        assert status
        assert waiting in said
        watch = asyncio.create_task(watch_store(site.store, Health()))
        site.store.metrics.expose("server")
        labels, registry = {"node": complete.address}, site.store.metrics.registry
        await eventually(
            lambda: registry.get_sample_value("ddq_store_node_awaited", labels), PATIENCE_S
        )
        watch.cancel()
        await site.restart(complete)
        await site.assert_whole()
        assert "no node was elected" in (await site.ddq("cold-start", "elect", stale.address))[1]

        lost, *others = await site.roles()
        for node in site.data:
            await site.kill(node)
        for node in others:
            await site.restart(node)
        await site.until_rejected(f"the store waits for {lost.address}, which")
        _, said = await site.ddq("terms", "status")
        advice = re.search(r"`ddq (cold-start elect \S+)`", said)[1]
        assert (await site.ddq(*advice.split(), "--yes"))[0] == 0
        await site.until_written()
        await site.restart(lost)
        await site.assert_whole()


async def test_a_killed_guard_returns_and_no_process_outlives_its_node(tmp_path):
    async with running(tmp_path) as site:
        _, stopped, killed = await site.roles()
        keeper, guard = site.helpers(stopped)
        os.kill(guard, signal.SIGKILL)
        await eventually(lambda: set(site.helpers(stopped)) - {keeper, guard}, PATIENCE_S)
        pids = [*site.helpers(stopped), *site.helpers(killed)]
        assert len(pids) == 4
        os.kill(pids[1], signal.SIGSTOP)
        os.kill(pids[2], signal.SIGKILL)
        await site.terminate(stopped)
        await site.kill(killed)
        statuses = [await site.child(node).wait() for node in (stopped, killed)]
        assert statuses == [0, -signal.SIGKILL]
        await eventually(lambda: {process_state(pid) for pid in pids} <= {None, "Z"}, PATIENCE_S)


async def test_a_restart_while_a_host_is_down_stops_writes_until_the_errors_command(tmp_path):
    async with running(tmp_path) as site:
        leader, restarted, lost = await site.roles()
        await site.kill(lost)
        await site.until_written()
        await site.kill(restarted)
        await site.restart(restarted)
        await site.until_it_says(restarted, f"Start {lost.address}.", PATIENCE_S)
        watch = asyncio.create_task(watch_store(site.store, Health()))
        await site.until_rejected(f"the store waits for {lost.address}, which")
        watch.cancel()
        advice = re.search(r"`ddq (cold-start elect \S+)`", site.error)[1]
        assert advice.endswith(leader.address)
        assert (await site.ddq(*advice.split(), "--yes"))[0] == 0
        await site.until_written()
        await site.restart(lost)
        await site.assert_whole()


@pytest.mark.parametrize("is_lost", [False, True], ids=["a replica", "a lost host"])
async def test_new_sentinels_learn_the_leader_whichever_node_they_monitor(tmp_path, is_lost):
    async with running(tmp_path) as site:
        leader, watched, _ = await site.roles()
        for sentinel in site.sentinels:
            await site.kill(sentinel)
        guards = [site.helpers(node)[1] for node in site.data]
        for guard in guards:
            os.kill(guard, signal.SIGSTOP)
        if is_lost:
            await site.kill(watched)
        for sentinel in site.sentinels:
            text = re.sub(r"(?m)^sentinel known-.*\n", "", site.config(sentinel).read_text())
            text = re.sub(r"(monitor \S+) \S+ \d+", rf"\1 {watched.ip} {watched.port}", text)
            site.config(sentinel).write_text(text)
            await site.restart(sentinel)
        for sentinel in site.sentinels:
            await site.until_it_says(sentinel, "+sdown master", PATIENCE_S)
        for guard in guards:
            with contextlib.suppress(ProcessLookupError):
                os.kill(guard, signal.SIGCONT)
        if is_lost:
            assert await site.wait_for_master(watched, PATIENCE_S) == leader
            reply = await site.command(site.sentinels[0], "SENTINEL", "MASTER", MASTER_NAME)
            assert as_pairs(reply)["down-after-milliseconds"] == "2000"
            await site.restart(watched)
        else:
            await site.until_it_says(site.sentinels[0], "-sdown master", PATIENCE_S)
        await site.assert_whole()
        await site.until_sentinels_agree(PATIENCE_S)
        master, *_ = await site.roles()
        await site.kill(master)
        await site.wait_for_master(master, PATIENCE_S)
        await site.until_written()


async def test_a_copy_at_new_addresses_starts_beside_its_original(tmp_path):
    async with running(tmp_path / "original") as original:
        copy = Site(tmp_path / "copy")
        copy.confirmed, copy.ids = set(original.confirmed), original.ids
        source = original.data[1]
        await original.assert_whole()
        await original.terminate(source)
        shutil.copytree(original.config(source).parent, copy.config(copy.data[0]).parent)
        # The harness writes its own node.conf, which would drop the folder's promise.
        saved, write = copy.config(copy.data[0]).read_text(), copy.write_config

        def write_config(node, lines):
            write(node, lines)
            if node == copy.data[0]:
                copy.config(node).write_text(saved)

        copy.write_config = write_config
        term = (await original.stamp(original.data[0]))["term"]
        async with running(None, kind=lambda _: copy):
            await copy.assert_whole()
            assert (await copy.stamp(copy.data[0]))["members"].startswith(copy.data[0].address)
        assert (await original.stamp(original.data[0]))["term"] == term


async def test_a_forced_master_admits_a_node_that_starts_later(tmp_path):
    async with running(tmp_path, down_after_ms=60_000) as site:
        master, late, _ = await site.roles()
        for node in site.data:
            await site.kill(node)
        await site._run(master, [*site.entrypoint(master), "--force-master"])
        await site.until_it_says(master, "started term 1000000", PATIENCE_S)
        await site.restart(late)
        await site.until_written()
        assert site.confirmed <= set(await site.read(late, "HKEYS", "ddq:payloads:{orders}"))


def test_the_keeper_closes_a_connection_that_the_gate_left_open():
    ours, theirs = socket.socketpair()
    code = "import os, asyncio; from ddq.node.guard.keeper import keep\n"
    code += "keep(os.getppid(), lambda _: asyncio.sleep(600))"
    command = [sys.executable, "-c", code]
    with ours, subprocess.Popen(command, pass_fds=[theirs.fileno()], process_group=0) as keeper:
        try:
            theirs.close()
            ours.settimeout(PATIENCE_S)
            assert ours.recv(1) == b""
            assert keeper.poll() is None
        finally:
            os.killpg(keeper.pid, signal.SIGKILL)


async def test_a_coordinated_failover_waits_for_the_sentinels_connections(tmp_path):
    async with running(tmp_path, down_after_ms=30_000, failover_timeout_ms=30_000) as site:
        if not await site.can_coordinate():
            pytest.skip("coordinated failovers came with Valkey 9")
        master, *_ = await site.roles()
        # This client looks like a Sentinel that never reconnects.
        _, writer = await asyncio.open_connection(master.ip, master.port)
        with contextlib.closing(writer):
            writer.write(b"CLIENT SETNAME sentinel-slow-pubsub\r\nSUBSCRIBE hello\r\n")
            await site.command(master, "CONFIG", "RESETSTAT")
            await site.failover()
            await site.assert_whole()
        stats = await site.command(master, "INFO", "commandstats")
        assert int(re.search(r"client\|list:calls=(\d+)", stats)[1]) > 1
        assert all(map(site.alive, site.sentinels))


@pytest.mark.parametrize("named", [(0, 0, 1), (0, 1, 2)])
async def test_sentinels_that_name_different_masters_in_one_epoch_are_reunited(tmp_path, named):
    async with running(tmp_path) as site:
        for sentinel, index in zip(site.sentinels, named, strict=True):
            await site.kill(sentinel)
            old, new = (f" {node.ip} {node.port}" for node in (site.data[0], site.data[index]))
            text = site.config(sentinel).read_text()
            text = re.sub(rf"(known-replica \S+){new}", rf"\1{old}", text)
            text = re.sub(rf"(monitor \S+){old}", rf"\1{new}", text)
            site.config(sentinel).write_text(re.sub(r"(-epoch.*) 0\n", r"\1 7\n", text))
        for sentinel in site.sentinels:
            await site.restart(sentinel)
        with site.writing():
            await until_elections_end(site)
            await site.assert_whole()
        assert any("different masters" in site.log(node).read_text() for node in site.data)


async def test_a_promoted_replica_with_a_long_copy_does_not_make_the_next_replica_stale(tmp_path):
    async with running(tmp_path, options={"d2": {"replica-priority": "0"}}) as site:
        master, other, stale = site.data
        await site.command(master, "CONFIG", "SET", "rdb-key-save-delay", "100000000")
        await site.command(stale, "CONFIG", "SET", "repl-timeout", "600")
        # The usual period lets the Sentinels tolerate a master that reports itself as a replica.
        for sentinel in site.sentinels:
            await site.command(sentinel, "SENTINEL", "DEBUG", "info-period", "10000")
        copies_count = site.log(other).read_text().count("Full resync from")
        with site.writing():
            force = partial(site.command, site.sentinels[0], "SENTINEL", "FAILOVER", MASTER_NAME)
            await site.until(force, PATIENCE_S, "the Sentinel knows no replica")
            await site.until_it_says(stale, "MODE enabled", PATIENCE_S)
            await site.command(other, "CONFIG", "SET", "replica-priority", "1")
            await site.until_it_says(other, "MODE enabled", PATIENCE_S)
            await site.assert_whole()
            await until_elections_end(site)
        assert await site.wait_for_master() == other
        assert site.log(other).read_text().count("Full resync from") == copies_count
        assert any("still lacks the leader" in site.log(node).read_text() for node in site.data)
