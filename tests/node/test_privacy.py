"""Other users read no password, and read tasks only where they always could."""

from __future__ import annotations

import errno
import os
import re
import subprocess
from contextlib import asynccontextmanager

import pytest
import redis
import yaml

from chaos.eventually import eventually
from ddq.node.local.config import Directives
from ddq.node.local.file_modes import protect_files, warn_of_exposure
from ddq.store.runtime.embedded import EmbeddedStore
from tests.node.test_process import DDQ
from tests.node.test_verify import master
from tests.topology.test_real_tls import free_port
from tools.repo import ROOT


@pytest.fixture(autouse=True)
def _usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


def modes(folder, pattern):
    return {path.stat().st_mode & 0o777 for path in folder.glob(pattern)}


def share(data):
    """Give a folder the modes that the umask 022 produces."""
    for path in (data, *data.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)


async def rewrite_log(client):
    client.bgrewriteaof()
    await eventually(lambda: not client.info()["aof_rewrite_in_progress"], 60)


def follow(advice):
    for command in re.findall("`(chmod .*?)`", advice):
        subprocess.run(["sh", "-c", command], check=True)


def check(port):
    command = [DDQ, "store", "check", "--store", f"redis://:secret@127.0.0.1:{port}"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


@pytest.mark.slow
async def test_a_new_folder_is_private_and_a_shared_folder_hides_only_passwords(tmp_path):
    port, acl = free_port(), tmp_path / "users.acl"
    data = tmp_path / str(port)
    acl.write_text("user default on >secret ~* &* +@all\n")

    @asynccontextmanager
    async def rewritten():
        async with master(tmp_path, port, f"aclfile {acl}\nlogfile {tmp_path}/own.log") as log:
            with redis.Redis("127.0.0.1", port, password="secret") as client:
                client.config_rewrite()
                client.acl_save()
                await rewrite_log(client)
            assert modes(data, "node.conf*") == modes(tmp_path, acl.name) == {0o600}
            assert modes(tmp_path, "own.log") == {0o644}
            yield log

    async with rewritten() as log:
        assert modes(tmp_path, data.name) == {0o700}
        assert modes(data, "appendonlydir/*") == {0o600}
        assert "needs no password" not in log
    (data / "node.acl.d").unlink()
    share(data)
    async with rewritten() as log:
        assert modes(tmp_path, data.name) == {0o755}
        assert modes(data, "appendonlydir/*") == {0o644}
        assert "can read the tasks" in log
        (data / "node.conf").chmod(0o644)
        said = check(port)
        assert said.count("other users") == 2
        follow(said)
        assert "other users" not in check(port)


@pytest.mark.parametrize("name", ["new", "."])
async def test_the_embedded_store_is_private_unless_it_was_shared(tmp_path, name):
    store = EmbeddedStore(tmp_path / name)
    for folder_mode, file_mode in ((0o700, 0o600), (0o755, 0o644)):
        await store.start()
        try:
            with redis.Redis(unix_socket_path=str(store.socket_path)) as client:
                await rewrite_log(client)
        finally:
            await store.stop()
        assert store.folder.stat().st_mode & 0o777 == folder_mode
        assert modes(store.folder, "appendonlydir/*") == {file_mode}
        share(store.folder)


def test_a_node_starts_on_a_file_system_without_acls(tmp_path, monkeypatch, caplog):
    def reject(*_):
        raise OSError(errno.ENOTSUP, "not supported")

    monkeypatch.setattr(os, "setxattr", reject, raising=False)
    (tmp_path / "dump.rdb").touch()
    protect_files(tmp_path, Directives(""))
    assert os.umask(0o022) == 0o077
    assert "no default ACL" in caplog.text


def test_the_operators_files_with_passwords_are_named(tmp_path, caplog):
    text = f'requirepass ""\ninclude {tmp_path}/inner\naclfile acl'
    for name, content in {"main": text, "inner": "masterauth x", "acl": "user a on >x"}.items():
        (tmp_path / name).write_text(content)
    share(tmp_path)
    for expected in (["inner", "acl"], []):
        caplog.clear()
        warn_of_exposure(tmp_path, Directives(text), tmp_path / "main")
        assert re.findall(r"/(\w+);", caplog.text) == expected
        follow(caplog.text)


@pytest.mark.parametrize(("file", "kind"), [("sentinel", "sentinel"), ("cluster", "node")])
def test_compose_leaves_no_readable_password_in_an_existing_volume(tmp_path, file, kind):
    document = yaml.safe_load((ROOT / f"deploy/compose/{file}.yaml").read_text())
    (volume := tmp_path / "volume").mkdir()
    (volume / "appendonlydir").mkdir()
    (volume / "appendonlydir/shared.aof").touch()
    (volume / f"{kind}.conf").write_text("port 1\nrequirepass secret\n")
    for name in ("sleep", "valkey-server", "valkey-sentinel"):
        (tmp_path / name).write_text('#!/bin/sh\ncat "$1"\n')
        (tmp_path / name).chmod(0o755)
    env = {"PATH": f"{tmp_path}:{os.defpath}", "REDISCLI_AUTH": "secret", "TMPDIR": str(tmp_path)}
    script = document[f"x-{kind}"]["command"][0].replace("$$", "$")
    assert b"requirepass secret" in subprocess.check_output(
        ["sh", "-c", script], cwd=volume, env=env
    )
    (path,) = tmp_path.glob("*/*.conf")
    assert not path.stat().st_mode & path.parent.stat().st_mode & 0o044
