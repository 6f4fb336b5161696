"""A restore succeeds only once the attached replicas, and their disks, have it."""
# ruff: noqa: F811 - the fixtures are imported

import lzma
import os
import signal

import pytest

from ddq.ops.backup import replicas
from ddq.ops.backup.restore import _Restore
from ddq.ops.backup.staging import Staging
from ddq.store.schema.keys import TOPICS
from tests.compat.recordings import RECORDED
from tests.support.store import needs_waitaof
from tests.topology.test_large_backup import ddq  # noqa: F401 - a fixture
from tests.topology.test_managed import attach, start, until  # noqa: F401 - a fixture

pytestmark = pytest.mark.slow
ALWAYS = "--appendfsync always"


@pytest.fixture
def backup(tmp_path):
    recording = RECORDED / "format5-94c2b78b/store.topic-backup.xz"
    (tmp_path / "backup").write_bytes(lzma.decompress(recording.read_bytes()))


@pytest.fixture
def pair(start, backup):
    """Return an empty master and its replica."""

    async def make(replica_options=ALWAYS, master_options=ALWAYS, without=""):
        master, replica = await start(master_options, without), await start(replica_options)
        await attach(replica, master)
        replica.pid = replica.client.info()["process_id"]
        master.client.set("ready", 1)
        await until(lambda: replica.client.get("ready"))
        return master, replica

    return make


async def impatiently(monkeypatch, restoring):
    with monkeypatch.context() as patch:
        patch.setattr(replicas, "TIMEOUT_S", 2.0)
        return await restoring


@pytest.mark.parametrize("is_dropped", [False, True])
async def test_a_stalled_replica_fails_the_restore_before_a_topic_changes(
    pair, ddq, monkeypatch, is_dropped
):
    async def stalling(*arguments):
        os.kill(replica.pid, signal.SIGSTOP)
        if is_dropped:
            master.client.client_kill_filter(_type="replica")
        return await stage(*arguments)

    (master, replica), stage = await pair(), Staging.stage
    with monkeypatch.context() as patch:
        patch.setattr(Staging, "stage", stalling)
        ran = await impatiently(monkeypatch, ddq("restore", master.url))
    assert (ran.status, "only 0 of the 1 replicas" in ran.said) == (5, True), ran.said
    assert not master.client.hexists(TOPICS, "sharded")
    assert not master.client.keys("ddq:*:{sharded*")
    os.kill(replica.pid, signal.SIGCONT)
    await until(lambda: "online" in str(master.client.info("replication")))
    ran = await ddq("restore", master.url)
    assert (ran.status, "warning" in ran.said) == (0, False)
    assert replica.client.hget(TOPICS, "sharded") == master.client.hget(TOPICS, "sharded")


async def test_a_replica_that_misses_the_last_write_fails_the_restore(pair, ddq, monkeypatch):
    async def stalling(*arguments):
        await install(*arguments)
        os.kill(replica.pid, signal.SIGSTOP)

    (master, replica), install = await pair(), _Restore._install
    monkeypatch.setattr(_Restore, "_install", stalling)
    for _ in range(2):
        ran = await impatiently(monkeypatch, ddq("restore", master.url))
        assert (ran.status, "the topics are in use" in ran.said) == (5, True), ran.said
    os.kill(replica.pid, signal.SIGCONT)
    assert "it was already restored" in (await ddq("restore", master.url)).said


async def test_a_shard_that_is_lost_before_the_replicas_have_it_is_noticed(pair, ddq, monkeypatch):
    async def losing(self, shard):
        master.client.delete("ddq:control:{sharded}", "ddq:payloads:{sharded}")
        await wait(self, shard)

    (master, _), wait = await pair(), replicas.Replicas.wait
    with monkeypatch.context() as patch:
        patch.setattr(replicas.Replicas, "wait", losing)
        assert "lost shard {sharded} during the restore" in (await ddq("restore", master.url)).said
    assert (await ddq("restore", master.url)).status == 0


@needs_waitaof
async def test_a_replica_without_an_append_only_file_fails_the_restore(
    start, pair, ddq, monkeypatch
):
    master, replica = await pair("--appendonly no")
    ran = await impatiently(monkeypatch, ddq("restore", master.url))
    assert (ran.status, "only 1 have written the restore to disk" in ran.said) == (5, True)
    assert not master.client.hexists(TOPICS, "sharded")
    replica.client.replicaof("NO", "ONE")
    await until(lambda: not master.client.info()["connected_slaves"])
    await attach(await start(ALWAYS), master)
    assert (await ddq("restore", master.url)).status == 0


@pytest.mark.parametrize(
    ("options", "without", "warns"),
    [("--appendonly no", "", False), ("", "WAIT", True), ("--appendfsync everysec", "", False)],
)
async def test_a_store_confirms_as_much_as_it_can(pair, ddq, options, without, warns):
    master, _ = await pair(options, options, without)
    ran = await ddq("restore", master.url)
    assert (ran.status, "no replica has confirmed" in ran.said) == (0, warns), ran.said


async def test_a_store_that_never_syncs_is_not_waited_for(store_server, backup, ddq):
    earlier = store_server.sync.config_get("appendfsync")["appendfsync"]
    store_server.sync.config_set("appendfsync", "no")
    try:
        assert (await ddq("restore", store_server.url)).status == 0
    finally:
        store_server.sync.config_set("appendfsync", earlier)
