"""A store that can lose a write confirms none, until the command in the error has been run."""

import asyncio
import itertools
import re
import shlex
from contextlib import asynccontextmanager
from types import SimpleNamespace

import grpc.aio
import pytest

from chaos.clusters.process import FAST_PERIODS_MS, SentinelCluster, ShardedCluster
from chaos.eventually import eventually
from ddq.config import Settings, StartupError
from ddq.store.pipeline import log_replay, safety
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb
from ddq.v1 import delay_queue_service_pb2 as queue_pb
from ddq.v1 import task_pb2
from tests.node.terms.bare import PROGRAMS, servers
from tests.store.test_failover_checks import ddq, running
from tests.support.rpc import failure_from
from tests.support.server import serving
from tools.repo import ROOT

pytestmark = pytest.mark.slow

PATIENCE_S = 60
SAFE = ("appendonly yes", "appendfsync always")
STOPPED = "nothing is confirmed at QUORUM or ALL until this is fixed"
each_server = pytest.mark.parametrize("program", PROGRAMS, ids=PROGRAMS.values())


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(safety, "CHECK_INTERVAL_S", 0.1)
    monkeypatch.setattr(safety, "UNSAFE_INTERVAL_S", 0.05)


@pytest.fixture
async def start():
    async with servers(next(iter(PROGRAMS))) as start:
        yield start


class Producer:
    """Sends each request once, and remembers the tasks that were confirmed and rejected."""

    def __init__(self, server):
        self.server, self.confirmed, self.rejected = server, set(), set()
        self._numbers = itertools.count()

    async def add(self, topic="orders"):
        """Return the error's message, or an empty string."""
        task = {"id": f"t{next(self._numbers)}", "delay": {"seconds": 86_400}}
        try:
            await self.server.queue.Enqueue(queue_pb.EnqueueRequest(topic=topic, task=task))
        except grpc.aio.AioRpcError as error:
            if failure_from(error).reason == "STORE_UNREACHABLE":
                self.rejected.add(task["id"])
            return error.details()
        self.confirmed.add(task["id"])
        return ""

    async def until_stopped(self, topic="orders"):
        async def rejection():
            return said if STOPPED in (said := await self.add(topic)) else None

        return await eventually(rejection, PATIENCE_S, "writes are still confirmed")

    async def next_result(self, old):
        async def has_changed():
            return [said] if (said := await self.add()) != old else None

        return (await eventually(has_changed, PATIENCE_S, "the fix has no effect"))[0]

    async def until_confirmed(self, topic="orders"):
        async def is_confirmed():
            return not await self.add(topic)

        await eventually(is_confirmed, PATIENCE_S, "writes do not resume")


@asynccontextmanager
async def producing(url, **settings):
    store = SimpleNamespace(url=url if "://" in url else f"redis://{url}")
    async with serving(store, Settings(drain_ms=1, **settings), scheduler=False) as server:
        yield Producer(server)


def advice(message):
    return re.search(r"CONFIG SET \S+ \w+", message)[0].split()


async def stored(node):
    return {name.decode() for name in await node("ZRANGE", "ddq:tasks:{orders}", 0, -1)}


@each_server
@pytest.mark.parametrize(
    "setting",
    [
        "appendonly no",
        "appendfsync everysec",
        "no-appendfsync-on-rewrite yes",
        "maxmemory-policy volatile-lru",
    ],
)
async def test_an_unsafe_setting_stops_a_running_server_until_it_is_fixed(program, setting):
    async with servers(program) as start:
        node = await start(*SAFE)
        async with producing(node.address) as producer:
            assert await producer.add() == ""
            await node("CONFIG", "SET", *setting.split())
            said = await producer.until_stopped()
            assert f"{node.address}: {setting.replace(' ', ' is ')}" in said
            await node(*advice(said))
            await producer.until_confirmed()
        assert await stored(node) >= producer.confirmed
        assert producer.rejected
        assert not await stored(node) & producer.rejected


async def test_a_new_socket_checks_its_node_before_its_first_write(start, monkeypatch):
    monkeypatch.setattr(safety, "CHECK_INTERVAL_S", 3_600)
    node = await start(*SAFE)
    async with producing(node.address) as producer:
        assert await producer.add() == ""
        await node.send(
            ("CONFIG", "SET", "appendfsync", "everysec"), ("CLIENT", "KILL", "TYPE", "normal")
        )
        await producer.until_stopped()
        assert producer.confirmed == {"t0"}


async def test_writes_resume_only_once_the_first_append_only_file_is_complete(start):
    node = await start(*SAFE)
    async with producing(node.address) as producer:
        assert await producer.add() == ""
        await node("CONFIG", "SET", "appendonly", "no", "rdb-key-save-delay", 60_000_000)
        await node(*advice(await producer.until_stopped()))

        async def waits_for_the_file():
            said = await producer.add()
            assert said
            return "append-only file is not complete" in said

        await eventually(waits_for_the_file, PATIENCE_S)
        await node("CONFIG", "SET", "appendonly", "no", "rdb-key-save-delay", 0)
        await node("CONFIG", "SET", "appendonly", "yes")
        await producer.until_confirmed()


async def test_a_start_waits_for_the_fix_and_fails_without_it(start, caplog):
    node = await start("appendonly yes", "rdbchecksum no")
    with pytest.raises(StartupError, match="CONFIG SET appendfsync always"):
        async with producing(node.address, store_wait_ms=1):
            pass
    status, said = await ddq("store", "check", "--store", f"redis://{node.address}")
    assert (status, "appendfsync is everysec" in said) == (1, True)

    async def fix():
        await eventually(lambda: "waiting for the store" in caplog.text, PATIENCE_S)
        await node(*advice(caplog.text))

    caplog.clear()
    async with asyncio.TaskGroup() as group:
        group.create_task(fix())
        async with producing(node.address) as producer:
            assert await producer.add() == ""
    assert caplog.text.count("rdbchecksum is no") == 1, "a retry repeats no warning"


async def test_no_store_checks_starts_the_server_and_confirms_nothing(start):
    node = await start("appendonly yes")
    async with producing(node.address, store_checks=False) as producer:
        said = await producer.add()
        assert STOPPED in said
        await node(*advice(said))
        await producer.until_confirmed()


async def test_a_default_of_fast_serves_only_the_fast_topics(start):
    node = await start(*SAFE)
    async with producing(node.address) as producer:
        assert await producer.add("orders") == ""
    await node("CONFIG", "SET", "appendfsync", "everysec")
    async with producing(node.address, durability="fast") as producer:
        assert await producer.add("clicks") == ""
        assert STOPPED in await producer.add("orders")
        status = await producer.server.admin.GetStoreStatus(admin_pb.GetStoreStatusRequest())
        stopped = {each.durability for each in status.connections if each.broken_because}
        assert stopped == {task_pb2.DURABILITY_QUORUM}


async def test_an_unreadable_setting_stops_nothing(start):
    node = await start("appendonly yes", "user default on nopass ~* &* +@all -config")
    async with producing(node.address) as producer:
        assert await producer.add() == ""


def documented_user(*, may_see_users):
    page = (ROOT / "docs/reference/settings.md").read_text()
    rules = re.search(r"^ACL SETUSER ddq on >PASSWORD (resetkeys .*)$", page, re.MULTILINE)[1]
    kept = [rule for rule in rules.split() if rule not in {"+waitaof", "+acl|dryrun"}]
    return " ".join(["user ddq on >secret", *kept, *["+acl|dryrun"] * may_see_users])


@pytest.fixture
def old_versions(monkeypatch):
    """Treat every server as one that replays its log as the default user."""
    for name in ("_SAFE_VALKEY", "_SAFE_REDIS"):
        monkeypatch.setattr(log_replay, name, (1_000,))


@each_server
@pytest.mark.usefixtures("old_versions")
@pytest.mark.parametrize(
    ("default_user", "may_see_users", "fixes_count"),
    [
        ("ACL SETUSER default on", False, 0),
        ("CONFIG SET requirepass other", False, 0),
        ("ACL SETUSER default off", True, 0),
        ("ACL SETUSER default off", False, 1),
        ("ACL SETUSER default reset", True, 1),
        ("ACL SETUSER default reset", False, 2),
        ("ACL SETUSER default -@write", False, 1),
        ("ACL SETUSER default -@all +ping", False, 2),
    ],
)
async def test_a_default_user_that_may_not_write_stops_confirmations(
    program, default_user, may_see_users, fixes_count
):
    async with servers(program) as start:
        user = documented_user(may_see_users=may_see_users)
        node = await start(*SAFE, user, "user admin on >secret ~* &* +@all")
        admin = await node.link()
        await admin.send(("AUTH", "admin", "secret"), tuple(default_user.split()))
        async with producing(f"ddq:secret@{node.address}", store_checks=False) as producer:
            said = await producer.add()
            for _ in range(fixes_count):
                assert STOPPED in said
                assert "default user" in said
                await admin.send(tuple(shlex.split(re.search("`(.*)`", said)[1])))
                said = await producer.next_result(said)
            assert said == ""


async def test_nodes_that_restart_with_everysec_during_an_upgrade_lose_nothing(tmp_path):
    """The upgrade begins with CONFIG SET, which an old node's configuration file undoes."""
    made = SentinelCluster(
        folder=tmp_path, appendfsync="everysec", down_after_ms=60_000, power=True,
        sentinel_periods_ms=FAST_PERIODS_MS,
    )  # fmt: skip
    async with running(made) as cluster:
        for node in cluster.data:
            await cluster.command(node, "CONFIG", "SET", "appendfsync", "always")
        master, replica, _ = cluster.data
        async with producing(cluster.store_url, data_nodes=cluster.data_nodes) as producer:
            for node in (replica, master):
                await producer.until_confirmed()
                await cluster.lose_power([node])
                await cluster.restart(node)
                said = await producer.until_stopped()
                assert f"{node.address}: appendfsync is everysec" in said
                await cluster.command(node, *advice(said))
            await producer.until_confirmed()
        await cluster.lose_power(cluster.data)
        await cluster.restart(master)
        names = await eventually(
            lambda: cluster.command(master, "ZRANGE", "ddq:tasks:{orders}", "0", "-1"),
            PATIENCE_S, ignoring=(Exception,),
        )  # fmt: skip
    assert producer.confirmed <= set(names)
    assert not producer.rejected & set(names)


async def test_an_unsafe_replica_stops_a_majority_only_while_it_is_reachable(tmp_path):
    async with (
        running(SentinelCluster(folder=tmp_path, as_shipped=True, terms=True)) as cluster,
        producing(cluster.store_url, data_nodes=cluster.data_nodes) as producer,
    ):
        master = await cluster.master()
        replica = next(node for node in cluster.data if node != master)
        await producer.until_confirmed()
        await cluster.command(replica, "CONFIG", "SET", "replica-ignore-maxmemory", "no")
        assert replica.address in await producer.until_stopped()
        await cluster.kill(replica)
        await producer.until_confirmed()


async def test_only_the_unsafe_shard_of_a_cluster_stops(tmp_path):
    async with (
        running(ShardedCluster(folder=tmp_path)) as cluster,
        producing(cluster.store_url, data_nodes=cluster.data_nodes) as producer,
    ):
        topics = {await cluster.owner(cluster.slot_of(f"t{n}")): f"t{n}" for n in range(20)}
        for topic in topics.values():
            await producer.until_confirmed(topic)
        registry = await cluster.owner(cluster.slot_of("ddq:topics"))
        unsafe, safe = (master for master in topics if master != registry)
        replica = next(node for node in cluster.group(unsafe) if node != unsafe)
        await cluster.command(replica, "CONFIG", "SET", "appendfsync", "no")
        said = await producer.until_stopped(topics[unsafe])
        assert await producer.add(topics[safe]) == ""
        await cluster.command(replica, *advice(said))
        await producer.until_confirmed(topics[unsafe])
