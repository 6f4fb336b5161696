"""What the harness does and says on a machine without root, without Linux or without containers."""

import os
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

from chaos.cli.app import main
from chaos.clusters.docker.engine import why_unreachable
from chaos.runner.deployment import choose_backend

PROGRAM = """
import asyncio, os, socket, sys
from pathlib import Path
from chaos.clusters import Cut
from chaos.clusters.process import disk, firewall, privileges

privileges.allow_restart(sys.orig_argv)
print(privileges.acquire(str(privileges.is_inside())), os.getuid() == int(sys.argv[2]))
if why := firewall.why_unavailable() or disk.why_not_small():
    sys.exit(why)

async def dropped():
    rules = firewall.Firewall(1)
    name = await rules.drop([Cut("127.0.0.1", "127.77.1.1")])
    socket.socket(type=socket.SOCK_DGRAM).sendto(b"x", ("127.77.1.1", 9))
    return await rules.dropped_packets(name)

disk.mount_small(folder := Path(sys.argv[1]), 100_000)
disk.fill(folder)
print(asyncio.run(dropped()), disk.free_bytes(folder))
"""


def as_user(tmp_path, path="/usr/bin", **variables):
    """Run the program without capabilities, and without /usr/sbin in its PATH."""
    drop = ["/usr/bin/setpriv", "--bounding-set=-net_admin,-sys_admin"] * (os.getuid() == 0)
    command = [*drop, sys.executable, "-c", PROGRAM, str(tmp_path), str(os.getuid())]
    root, env = Path(__file__).parents[3], {"PATH": path, **variables}
    return subprocess.run(command, cwd=root, env=env, capture_output=True, text=True, check=False)


def test_a_user_gets_partitions_and_a_full_disk_that_leave_nothing_behind(tmp_path):
    probe = subprocess.run(["unshare", "-Urm", "mount", "-t", "tmpfs", "x", tmp_path], check=False)
    if probe.returncode:
        pytest.skip("this machine forbids user namespaces")
    done = as_user(tmp_path)
    assert (done.stdout, done.stderr) == ("False True\n1 0\n", "")
    assert list(tmp_path.iterdir()) == []


def test_a_machine_that_forbids_namespaces_names_the_remedy(tmp_path):
    (fake := tmp_path / "unshare").write_text("#!/bin/sh\necho 'unshare: denied' >&2; exit 1\n")
    fake.chmod(0o755)
    said = as_user(tmp_path, path=f"{tmp_path}:/usr/bin").stderr
    assert "this system forbids one: unshare: denied; on Ubuntu, sysctl " in said
    assert "CHAOS_NAMESPACE=no rules that out" in as_user(tmp_path, CHAOS_NAMESPACE="no").stderr


@pytest.mark.parametrize("words", ["short", "short --cluster=docker", "run storm", "smoke", "full"])
def test_macos_is_told_what_to_do_before_anything_runs(words, monkeypatch, capsys):
    monkeypatch.setattr("platform.system", lambda: "Darwin")
    assert main(words.split()) == 3
    out, error = capsys.readouterr()
    assert not out
    assert "needs Linux" in error
    assert "`make simulate`" in error


@pytest.fixture
def remote_engine(monkeypatch):
    """An engine that creates its networks on another machine."""
    client = mock.Mock(**{"info.return_value": {}, "networks.list.return_value": []})
    monkeypatch.setattr("docker.from_env", lambda **_: client)
    monkeypatch.setattr("chaos.clusters.docker.why_unreachable", why_unreachable)
    return client


def test_an_engine_whose_containers_are_unreachable_is_not_chosen(remote_engine, capsys):
    assert "cannot reach the engine's containers" in why_unreachable()
    remote_engine.networks.create.return_value.remove.assert_called_once()
    assert choose_backend(None)[0] == "process"
    assert main(["short", "--cluster=docker"]) == 3
    error = capsys.readouterr().err
    assert "CLUSTER=process" in error
    assert "`make simulate`" in error
