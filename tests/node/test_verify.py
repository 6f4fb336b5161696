"""A starting node overrides unsafe settings, and checks who can log in."""

from __future__ import annotations

import re
from contextlib import asynccontextmanager
from math import inf

import pytest
import redis

from chaos.clusters.process.launch import launch
from chaos.eventually import eventually
from ddq.errors import StoreUnreachable
from ddq.node.local.config import (
    DEFAULTS,
    Directives,
    inline_role_includes,
    keep_origin,
    write_config,
)
from ddq.node.local.overrides import overrides
from ddq.node.verify import OpenPortError, refuse_open_port
from ddq.ops.checks.passwords import examine_passwords
from ddq.store.topology import open_topology, parse_store_url
from ddq.store.unsafe_settings import UNSAFE_SETTINGS
from tests.node.terms.bare import PROGRAMS
from tests.node.test_process import node_command, until_it_says
from tests.topology.test_real_tls import free_port

PUBLIC = "192.0.2.1"
"""Only announced: the tests' nodes listen on the loopback, and reach themselves there."""
UNSAFE = {
    "appendonly": "no",
    "appendfsync": "EverySec",
    "no-appendfsync-on-rewrite": "yes",
    "maxmemory-policy": "allkeys-lru",
    "slave-ignore-maxmemory": "no",
    "replica-ignore-disk-write-errors": "yes",
    "slave-read-only": "no",
    "shutdown-on-sigterm": "nosave force",
    "shutdown-on-sigint": "force",
    "repl-diskless-sync": "no",
    "min-slaves-to-write": "0",
    "min-replicas-max-lag": "0",
    "replica-serve-stale-data": "no",
    "daemonize": "yes",
}
UNSAFE_IN_VALKEY = {
    "dual-channel-replication-enabled": "yes",
    "repl-diskless-load": "flush-before-load",
}


@asynccontextmanager
async def master(folder, port, lines, login=("default", "secret")):
    """Run a lone node that accepts writes, and yield its log. Its password is `secret`."""
    config, log = folder / "server.conf", folder / "log"
    config.write_text(f"{DEFAULTS}bind 127.0.0.1\n{lines}\n")
    log.unlink(missing_ok=True)
    flags = ("--config", str(config), "--password", "secret", "--force-master")
    node = await launch(node_command(folder, port, free_port(), *flags), log=log, cwd=folder)

    async def leads() -> bool:
        assert node.alive, log.read_text()
        with redis.Redis("127.0.0.1", port, username=login[0], password=login[1]) as client:
            info, leader = client.info(), client.hget("ddq:term", "leader")
            return leader == info["run_id"].encode() and client.config_set(
                "min-replicas-to-write", 0
            )

    try:
        await eventually(leads, 60, ignoring=(redis.RedisError,))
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
@pytest.mark.parametrize("program", PROGRAMS, ids=PROGRAMS.get)
async def test_unsafe_settings_are_overridden_in_an_included_file(program, tmp_path, monkeypatch):
    monkeypatch.setenv("DDQ_NODE_SERVER", program)
    port, included = free_port(), tmp_path / "base.conf"
    unsafe = UNSAFE | (UNSAFE_IN_VALKEY if PROGRAMS[program] == "wheel" else {})
    included.write_text("".join(f"{name} {value}\n" for name, value in unsafe.items()))
    async with master(tmp_path, port, f"include {included}") as log:
        assert log.count("instead of the configured value") == len(unsafe)
        with redis.Redis("127.0.0.1", port, password="secret") as client:
            config = client.config_get("*")
    assert not [each.name for each in UNSAFE_SETTINGS if each.is_in(config)]
    assert (config["min-replicas-max-lag"], config["replica-serve-stale-data"]) == ("2", "yes")


def test_unsafe_defaults_are_overridden_without_a_warning(caplog):
    lines = ["appendonly yes", "appendfsync always", "min-replicas-to-write 2"]
    assert overrides(Directives(""), 5) == lines
    assert overrides(Directives(DEFAULTS), 3) == []
    assert not caplog.text


@pytest.mark.parametrize(
    ("ip", "lines", "tls", "is_refused"),
    [
        (PUBLIC, "", False, True),
        ("10.0.0.1", "protected-mode yes", False, True),
        ("2001:db8::1", 'requirepass ""', False, True),
        (PUBLIC, "masterauth secret", False, True),
        (PUBLIC, "tls-auth-clients optional", True, True),
        (PUBLIC, "tls-auth-clients yes", False, True),
        ("127.0.0.1", "protected-mode no", False, True),
        ("127.0.0.1", "protected-mode no\nbind 127.0.0.1 -10.0.0.1", False, True),
        ("127.0.0.1", "protected-mode no\nbind 127.0.0.1 -::1", False, False),
        ("127.0.0.1", "", False, False),
        (PUBLIC, "requirepass secret", False, False),
        (PUBLIC, "", True, False),
    ],
)
def test_a_node_that_others_can_reach_needs_credentials(ip, lines, tls, is_refused):
    directives = Directives(DEFAULTS + lines)
    if is_refused:
        with pytest.raises(OpenPortError, match="set DDQ_NODE_PASSWORD"):
            refuse_open_port(directives, ip, tls=tls)
    refuse_open_port(Directives(DEFAULTS + lines, "secret" * is_refused), ip, tls=tls)


@pytest.mark.slow
@pytest.mark.parametrize(
    "users",
    [
        "",
        "user ddq on >secret ~* +@all",
        "user default on >secret ~* +@all\nuser a on nopass ~* +@all",
    ],
)
async def test_a_public_node_starts_once_the_advice_is_followed(tmp_path, users):
    port, acl, config, log = free_port(), tmp_path / "acl", tmp_path / "conf", tmp_path / "log"
    has_aclfile, harmless = bool(users), "\nuser health on nopass +ping\n"
    acl.write_text(users + harmless)
    config.write_text("bind 127.0.0.1\n" + f"aclfile {acl}\n" * has_aclfile)
    flags = ("--announce", f"{PUBLIC}:{port}", "--config", str(config))
    command = node_command(tmp_path, port, free_port(), *flags)
    command[command.index("--announce") : command.index("--announce") + 2] = []
    password = ["--password", "secret"]
    node = await launch(command + password * has_aclfile, log=log, cwd=tmp_path)
    assert await node.wait()
    assert "could read and delete all tasks" in log.read_text()
    if has_aclfile:
        line = re.search(r"`(user .*)`", log.read_text())[1].replace("PASSWORD", "secret")
        acl.write_text(f"{users.partition('user a ')[0]}\n{line}{harmless}")
    node = await launch(command + password, log=log, cwd=tmp_path)
    try:
        await until_it_says(node, "is waiting")
    finally:
        await node.kill()


@pytest.mark.slow
async def test_a_local_node_reports_wrong_logins_until_the_advice_is_followed(tmp_path) -> None:
    port, acl, included = free_port(), tmp_path / "users.acl", tmp_path / "base.conf"
    address = f"127.0.0.1:{port}"
    acl.write_text("user ddq on >secret ~* &* +@all\n")
    included.write_text("replica-priority 0\nmasteruser misspelled\n")
    config, log = tmp_path / "conf", tmp_path / "first.log"
    config.write_text(f"bind 127.0.0.1\naclfile {acl}\ninclude {included}")
    flags = ("--config", str(config), "--password", "secret")
    node = await launch(node_command(tmp_path, port, free_port(), *flags), log=log, cwd=tmp_path)
    try:
        for words in ("without a password", "user misspelled", "replica-priority is 0"):
            await until_it_says(node, words)
    finally:
        await node.kill()

    line = re.search(r"`(user default .*)`", log.read_text())[1].replace("PASSWORD", "secret")
    acl.write_text(f"{acl.read_text()}{line}\n")
    async with master(tmp_path, port, f"aclfile {acl}") as log:
        assert "wrong setting" not in log
        assert await unprotected(f"redis://ddq:secret@{address}") == []


def test_no_included_file_sets_the_role(tmp_path) -> None:
    (tmp_path / "inner.cfg").write_text('"SLAVEOF" 127.0.0.1 1\nmaxmemory 1gb')
    (tmp_path / "outer").write_text(f"include {tmp_path}/*.cfg\ninclude {tmp_path}/secret")
    (tmp_path / "secret").write_text("requirepass hidden")
    template = f"include {tmp_path}/outer"

    def write(text):
        return write_config(tmp_path, text, ip="::1", port=7).read_text()

    written = write(inline_role_includes(template))
    values = [Directives(written).value(name) for name in ("slaveof", "maxmemory", "requirepass")]
    assert values == [None, "1gb", "hidden"]
    assert "hidden" not in written
    # A master's stored file may still have the include.
    write(template)
    assert keep_origin(tmp_path, "::1:7").master_since_ms
