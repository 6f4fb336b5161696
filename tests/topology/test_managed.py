"""Stores behind one endpoint, with commands disabled as providers disable them."""

import asyncio
import socket
import subprocess
from contextlib import ExitStack, asynccontextmanager, nullcontext
from types import SimpleNamespace

import pytest
import redis

from ddq.config import Settings, StartupError
from ddq.errors import StoreUnreachable, Unavailable, WriteOutcomeUnknown
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline import single_node
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.binary import wheel_server
from ddq.store.runtime.lifecycle import check_options, examine_store, working_store
from ddq.task import Durability
from ddq.telemetry.metrics import null_metrics
from tests.cli.conftest import PROGRAM
from tests.support.store import WRITE, needs_waitaof, store_binary


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - the state is another process's
            await asyncio.sleep(0.02)


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture
def start(tmp_path_factory):
    def spawn(port, options):
        command = [store_binary() or wheel_server(), "--bind", "127.0.0.1", "--port", str(port)]
        command += ["--appendonly", "yes", "--appendfsync", "always"]
        command += ["--repl-diskless-sync-delay", "0", *options]
        folder = tmp_path_factory.mktemp("node")
        process = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL)
        stack.callback(stack.enter_context(process).kill)

    async def start(options="", without=""):
        port, words = free_port(), options.split()
        for command in ("CONFIG", *without.split()):
            words += ["--rename-command", command, ""]
        spawn(port, words)
        await until(lambda: listens(port))
        client = stack.enter_context(redis.Redis("127.0.0.1", port, protocol=2))
        return SimpleNamespace(port=port, url=f"redis://127.0.0.1:{port}", client=client)

    with ExitStack() as stack:
        yield start


async def attach(replica, master):
    replica.client.replicaof("127.0.0.1", master.port)
    await until(lambda: "online" in str(master.client.info("replication")))


async def promote(replica, master):
    replica.client.replicaof("NO", "ONE")
    await until(lambda: not master.client.info("replication")["connected_slaves"])


@asynccontextmanager
async def opened(url, **changed):
    settings = Settings(**changed)
    parsed = check_options(settings, url)
    async with working_store(parsed, settings, null_metrics(), asyncio.Event()) as store:
        yield store


async def rejection(url, **changed):
    with pytest.raises(StartupError) as caught:
        async with opened(url, store_wait_ms=1, **changed):
            pass
    return str(caught.value)


async def write(store, mode=Durability.QUORUM, *, fsync=False, timeout_s=30):
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    script, barrier = WRITE, DurabilityLevel(mode, fsync)
    return (
        await store.scripts.route(script, ["ddq:a"], [], Call(deadline_s), barrier)
    ).replicas_acked


@pytest.mark.parametrize("without", ["", "ROLE"])
async def test_the_advised_data_nodes_make_writes_wait(start, without, caplog):
    master, replica = await start("--appendonly no", without), await start()
    await attach(replica, master)
    for nodes in ("", "1"):
        said = await rejection(master.url, store_checks=False, data_nodes=nodes)
        assert "give --data-nodes 2" in said
    async with opened(master.url, data_nodes="2") as store:
        assert "appendonly is no" in caplog.text
        assert await write(store) == 1
        await promote(replica, master)
        with pytest.raises(WriteOutcomeUnknown):
            await write(store, timeout_s=1)


@pytest.mark.parametrize(
    ("without", "settings"),
    [("ROLE WAIT", {}), ("", {"durability": "fast"}), ("", {"data_nodes": "1"})],
)
async def test_a_late_replica_stops_confirmations_even_once_it_left(start, without, settings):
    master, replica = await start(without=without), await start()
    async with opened(master.url, store_checks=False, **settings) as store:
        assert await write(store) == 0
        await attach(replica, master)
        with pytest.raises(WriteOutcomeUnknown, match="--data-nodes"):
            await write(store)
        await promote(replica, master)
        for mode in (Durability.QUORUM, Durability.ALL):
            with pytest.raises(StoreUnreachable, match="--data-nodes"):
                await write(store, mode)
        assert await write(store, Durability.FAST) == 0


@pytest.mark.parametrize(("data_nodes", "resumes"), [("1", True), ("", False)])
async def test_confirmations_resume_once_a_new_process_would_accept_the_store(
    start, monkeypatch, data_nodes, resumes
):
    """Without data_nodes, the master's backlog still shows that it has had a replica."""
    master, replica = await start(), await start()
    async with opened(master.url, store_checks=False, data_nodes=data_nodes) as store:
        await attach(replica, master)
        with pytest.raises(WriteOutcomeUnknown):
            await write(store)
        await promote(replica, master)
        await examine_store(store)
        with pytest.raises(StoreUnreachable, match="--data-nodes"):
            await write(store)
        monkeypatch.setattr(single_node, "RESUME_AFTER_S", 0.0)
        await examine_store(store)
        with nullcontext() if resumes else pytest.raises(StoreUnreachable, match="--data-nodes"):
            assert await write(store) == 0


@pytest.mark.parametrize("without", ["", "ROLE"])
async def test_writes_continue_while_a_provider_replaces_a_replica(start, without):
    master, old, new = await start(without=without), await start(), await start()
    await attach(old, master)
    async with opened(master.url, data_nodes="2", durability="all") as store:
        new.client.replicaof("127.0.0.1", master.port)
        await until(lambda: str(master.client.info("replication")).count("online") == 2)
        assert await write(store, Durability.ALL) == 2
        old.client.replicaof("NO", "ONE")
        await until(lambda: master.client.info("replication")["connected_slaves"] == 1)
        assert await write(store, Durability.ALL) == 1


async def test_a_replica_that_came_and_left_unseen_is_detected(start):
    master, replica = await start(), await start()
    async with opened(master.url, store_checks=False) as store:
        await attach(replica, master)
        await promote(replica, master)
        with pytest.raises(WriteOutcomeUnknown, match="recently had a replica"):
            await write(store)
    assert "--data-nodes" in await rejection(master.url, store_checks=False)
    async with opened(master.url, data_nodes="1") as store:
        assert await write(store) == 0


async def test_a_fast_server_remembers_the_replica_that_it_saw_at_start(start):
    master, replica = await start(), await start()
    await attach(replica, master)
    async with opened(master.url, durability="fast") as store:
        await promote(replica, master)
        with pytest.raises(StoreUnreachable, match="give --data-nodes 2"):
            await write(store)


async def test_a_backup_is_not_a_replica(start):
    master = await start()
    async with opened(master.url) as store:
        with socket.create_connection(("127.0.0.1", master.port)) as backup:
            backup.sendall(b"REPLCONF rdb-only 1\r\n")
            assert backup.recv(5) == b"+OK\r\n"
            backup.sendall(b"SYNC\r\n")
            await until(lambda: master.client.info("replication")["repl_backlog_active"])
            assert await write(store) == 0
        assert await write(store) == 0


async def test_settings_are_checked_through_info(start):
    bad = await start("--appendonly no --maxmemory-policy allkeys-lru")
    said = await rejection(bad.url)
    assert "appendonly is no" in said
    assert "maxmemory-policy is allkeys-lru" in said
    command = [*PROGRAM, "store", "check", "--store", (await start()).url]
    said = await asyncio.to_thread(subprocess.check_output, command, text=True)
    assert "cannot verify appendfsync" in said


@pytest.mark.parametrize(
    ("options", "without", "settings", "remedy"),
    [
        ("", "WAIT", {"data_nodes": "2"}, "--durability fast"),
        ("", "ROLE INFO", {}, "+role"),
        ("--appendonly no", "", {"fsync": True}, "leave out --fsync"),
        ("--user default on nopass ~* &* +@all -wait", "", {"data_nodes": "2"}, "+wait"),
        ("--user default on nopass ~* resetchannels +@all", "", {}, "&ddq:hints"),
        ("--cluster-enabled yes --cluster-port {port}", "", {}, "cluster://"),
    ],
)
async def test_an_unusable_store_is_rejected_with_a_remedy(
    start, options, without, settings, remedy
):
    node = await start(options.format(port=free_port()), without)
    assert remedy in await rejection(node.url, store_checks=False, **settings)


@needs_waitaof
async def test_a_topic_that_needs_the_aof_gets_the_cause(start):
    async with opened((await start("--appendonly no")).url, store_checks=False) as store:
        with pytest.raises(StoreUnreachable, match="appendonly is no"):
            await write(store, fsync=True)


async def test_the_password_file_is_read_for_each_connection(start, tmp_path):
    node, file = await start("--user ddq on >first ~* &* +@all"), tmp_path / "password"
    url = node.url.replace("//", "//ddq@") + f"?password_file={file}"
    assert "cannot read password file" in await rejection(url)
    assert "give one" in await rejection(url.replace("ddq@", "ddq:first@"))
    file.write_text("first\n")
    async with opened(url) as store:
        node.client.execute_command("ACL", "SETUSER", "ddq", "resetpass", ">second")
        file.write_text("")
        with pytest.raises(StoreUnreachable, match="is empty"):
            await write(store, Durability.ALL)
        file.write_text("second\r\n")
        assert await write(store, Durability.ALL) == 0


async def test_quorum_behind_an_endpoint_needs_every_node(start):
    master, first, second = await start(), await start(), await start()
    await attach(first, master)
    async with opened(master.url, data_nodes="3") as store:
        with pytest.raises(Unavailable, match="needs every data node"):
            await write(store, timeout_s=3)
        second.client.replicaof("127.0.0.1", master.port)
        await until(lambda: str(master.client.info("replication")).count("online") == 2)
        assert await write(store) == 2
