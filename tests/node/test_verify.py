"""A starting node checks its running server and its addresses."""

from __future__ import annotations

import re
from contextlib import asynccontextmanager
from math import inf

import pytest
import redis

from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.launch import launch
from chaos.eventually import eventually
from ddq.errors import StoreUnreachable
from ddq.node import peers
from ddq.node.decision import Lead, SentinelAnswer
from ddq.node.local.config import (
    DEFAULTS,
    Directives,
    inline_role_includes,
    keep_origin,
    write_config,
)
from ddq.node.local.sync_watch import login_problem
from ddq.node.position import Position, State
from ddq.node.verify import _of_settings
from ddq.node.without_terms.survey import Survey
from ddq.store.runtime.checks.passwords import examine_passwords
from ddq.store.topology import open_topology, parse_store_url
from tests.node.test_cold_start_decision import A, B, C, D
from tests.node.test_process import node_command
from tests.topology.test_real_tls import free_port


@asynccontextmanager
async def master(folder, port, lines):
    """Run a node with the password `secret`, and yield its log up to the opening of its port."""
    config, log = folder / "server.conf", folder / "log"
    config.write_text(f"{DEFAULTS}bind 127.0.0.1\n{lines}\n")
    log.unlink(missing_ok=True)
    flags = ("--config", str(config), "--password", "secret", "--force-master")
    node = await launch(node_command(folder, port, free_port(), *flags), log=log, cwd=folder)

    async def is_open() -> bool:
        assert node.alive, log.read_text()
        report = await peers.query(f"127.0.0.1:{port}", "secret")
        return report is State.RUNNING and not (folder / f"{port}/node.sock").exists()

    try:
        await eventually(is_open, 60)
        yield log.read_text()
    finally:
        await node.kill()


async def unprotected(url_text):
    url = parse_store_url(url_text)
    topology = open_topology(url)
    try:
        await eventually(lambda: topology.masters(inf), 60, ignoring=(StoreUnreachable,))
        return [each.where for each in await examine_passwords(url, topology, 30)]
    finally:
        await topology.close()


@pytest.mark.slow
async def test_overridden_settings_are_reported_until_the_advice_is_followed(tmp_path) -> None:
    port, acl, included = free_port(), tmp_path / "users.acl", tmp_path / "base.conf"
    address = f"127.0.0.1:{port}"
    acl.write_text("user ddq on >secret ~* &* +@all\n")
    unsafe = "maxmemory-policy allkeys-lru\nreplica-priority 0\nmasteruser misspelled"
    included.write_text(f"replicaof 127.0.0.1 {free_port()}\n{unsafe}\n")
    async with master(tmp_path, port, f"aclfile {acl}\ninclude {included}") as log:
        for words in ("NO PASSWORD", "allkeys-lru", "replica-priority is 0", "user misspelled"):
            assert words in log
        assert "began to replicate" not in log
        assert await unprotected(f"redis://ddq:secret@{address}") == [address]
        assert "`masteruser default`" in await login_problem(address, (None, "secret"), None)
        assert await login_problem(address, ("default", "secret"), None) is None
        login = re.search(r"`(\S+@)` in a store URL", log)[1].replace("PASSWORD", "secret")
        assert await unprotected(f"redis://{login}{address}") == [address]

    line = re.search(r"`(user default .*)`", log)[1].replace("PASSWORD", "secret")
    acl.write_text(f"{acl.read_text()}{line}\n")
    async with master(tmp_path, port, f"aclfile {acl}") as log:
        assert "unsafe setting" not in log
        assert await unprotected(f"redis://ddq:secret@{address}") == []
        assert await unprotected(f"redis://{login}{address}") == []
        assert await login_problem(address, (None, "secret"), None) is None
        assert "DDQ_NODE_PASSWORD" in await login_problem(address, (None, "old"), None)


def test_no_included_file_sets_the_role(tmp_path) -> None:
    (tmp_path / "inner.cfg").write_text('"SLAVEOF" 127.0.0.1 1\nmaxmemory 1gb')
    (tmp_path / "outer").write_text(f"include {tmp_path}/*.cfg\ninclude {tmp_path}/secret")
    (tmp_path / "secret").write_text("requirepass hidden")
    template = f"include {tmp_path}/outer"

    def write(text):
        return write_config(tmp_path, text, ip="::1", port=7, role=Lead("test")).read_text()

    written = write(inline_role_includes(template))
    values = [Directives(written).value(name) for name in ("slaveof", "maxmemory", "requirepass")]
    assert values == [None, "1gb", "hidden"]
    assert "hidden" not in written
    # A master's stored file may still have the include.
    write(template)
    assert keep_origin(tmp_path, "::1:7").master_since_ms


@pytest.mark.slow
async def test_a_replica_names_a_stale_peer_when_it_joins(tmp_path, monkeypatch) -> None:
    store = SentinelCluster(folder=tmp_path, data_nodes=2, sentinels=1, down_after_ms=60_000)
    try:
        await store.start()
        replica, gone = store.data[1], f"{store.data[1].ip}:7001"
        monkeypatch.setenv("DDQ_NODE_PEERS", f"{store.data_nodes},{gone}")
        await store.kill(replica)
        await store.restart(replica)
        await store.until_it_says(replica, f"--peers lists {gone}", 60)
        await store.wait_until_in_sync(60)
        assert store.log(replica).read_text().count("--peers lists") == 1
    finally:
        await store.stop()


def test_status_names_the_node_that_lists_a_stale_peer() -> None:
    views = [SentinelAnswer(A, 2, 1, frozenset({B, C}))] * 3
    down = dict.fromkeys((C, D), State.UNREACHABLE)
    waiting = {A: Position(peers=(A, B, C)), B: Position(peers=(A, B, D))}
    (fault,) = Survey(A, waiting | down, views).faults()
    assert fault.startswith(D)
    assert f"correct the --peers of {B}," in fault
    running = dict.fromkeys((A, B), State.RUNNING)
    assert Survey(A, running | down, views, peers=(A, B, D)).advice().startswith(D)


def test_advice_that_depends_on_the_peers_says_so() -> None:
    config = {"min-replicas-to-write": "1", "min-replicas-max-lag": "2"}
    (problem,) = _of_settings(config, 4)
    assert "is 4; if that is wrong, correct --peers and keep the setting" in problem
    assert not list(_of_settings(config, 3))


def test_status_does_not_promise_that_a_node_with_another_password_joins() -> None:
    advice = Survey(A, {A: State.RUNNING, B: State.DENIED}).advice()
    assert advice.startswith(f"The password is rejected by {B}.")


@pytest.mark.slow
async def test_dual_channel_replication_is_turned_off_in_an_included_file_too(tmp_path) -> None:
    port, name = free_port(), "dual-channel-replication-enabled"
    (tmp_path / "base.conf").write_text(f"{name} yes\n")
    async with master(tmp_path, port, f"include {tmp_path}/base.conf") as log:
        assert re.search(f"`{name} no`, because .* BGREWRITEAOF", log)
        with redis.Redis("127.0.0.1", port, password="secret") as client:
            assert client.config_get(name) == {name: "no"}
