"""The chart's sentinel.sh keeps, corrects or replaces the configuration of a Sentinel."""

from __future__ import annotations

import os
import subprocess

import pytest

from tools.chart import CHART

NODES = "10.0.0.1:6379,10.0.0.2:6379,10.0.0.3:6379"
# As a Sentinel rewrites it.
LEARNED = """\
requirepass "old"
sentinel announce-ip "10.0.1.1"
sentinel monitor mymaster 10.0.0.2 6379 2
sentinel auth-pass mymaster old
user default on sanitize-payload #0123 ~* &* +@all -sentinel|failover
sentinel current-epoch 7
sentinel known-replica mymaster 10.0.0.3 6379
sentinel known-sentinel mymaster 10.0.1.2 26379 abc
"""


@pytest.fixture
def start(tmp_path):
    """Return a function that starts Sentinel 0 and returns the lines of its configuration."""
    script = (CHART / "files/sentinel.sh").read_text().replace("/var/lib/ddq", str(tmp_path))
    for name, text in (("valkey-sentinel", "true"), ("valkey-cli", 'cat "response-$2"')):
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)

    def run(nodes=NODES):
        environment = {
            "PATH": f"{tmp_path}:{os.environ['PATH']}",
            "HOSTNAME": "ddq-sentinel-0",
            "ADDRESS_0": "10.0.1.1",
            "DDQ_NODE_PEERS": nodes,
            "DDQ_NODE_SENTINELS": "10.0.1.1:26379,10.0.1.2:26379,10.0.1.3:26379",
            "REDISCLI_AUTH": "changed",
        }
        subprocess.run(["sh", "-c", script], env=environment, check=True, umask=0o022)
        assert (tmp_path / "sentinel.conf").stat().st_mode & 0o077 == 0
        return (tmp_path / "sentinel.conf").read_text().splitlines()

    return run


def test_a_restart_keeps_what_was_learned_and_replaces_the_password(start, tmp_path):
    (tmp_path / "sentinel.conf").write_text(LEARNED)
    kept = [line for line in LEARNED.splitlines() if "old" not in line and "user" not in line]
    assert start() == [*kept, "requirepass changed", "sentinel auth-pass mymaster changed"]


@pytest.mark.parametrize("address", ["10.0.1.1", "10.0.0.2", "10.0.0.3", "10.0.1.2"])
def test_an_address_that_no_service_has_replaces_the_file(start, tmp_path, address):
    new = start()
    (tmp_path / "sentinel.conf").write_text(LEARNED.replace(address, f"{address}0"))
    assert start() == new


def test_the_file_stays_while_kubernetes_does_not_know_a_service(start, tmp_path):
    (tmp_path / "sentinel.conf").write_text(LEARNED)
    with pytest.raises(subprocess.CalledProcessError):
        start(NODES.replace("10.0.0.3", "$(DDQ_DATA_2_SERVICE_HOST)"))
    assert (tmp_path / "sentinel.conf").read_text() == LEARNED


def info(role, replicas_count):
    return f"role:{role}\r\nconnected_slaves:{replicas_count}\r\n"


@pytest.mark.parametrize(
    ("responses", "master"),
    [
        ({}, "10.0.0.1"),
        ({"10.0.0.1": info("slave", 0), "10.0.0.3": info("master", 0)}, "10.0.0.3"),
        ({"10.0.0.1": info("master", 0), "10.0.0.2": info("master", 1)}, "10.0.0.2"),
        ({"10.0.1.3": "10.0.0.2\n6379\n"}, "10.0.0.2"),
        ({"10.0.1.2": "10.0.0.2\n6379\n", "10.0.0.3": info("master", 1)}, "10.0.0.3"),
        ({"10.0.1.2": "10.9.9.9\n6379\n"}, "10.0.0.1"),
    ],
)
def test_a_new_file_monitors_the_current_master(start, tmp_path, responses, master):
    for address, response in responses.items():
        (tmp_path / f"response-{address}").write_text(response)
    assert f"sentinel monitor mymaster {master} 6379 2" in start()
