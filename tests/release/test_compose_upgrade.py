"""When upgrade.sh replaces which container, with a stand-in for Docker."""

import fcntl
import os
import shutil
import subprocess

import pytest

from tools.repo import ROOT

DOCKER = """#!/bin/bash
case "$*" in
*"--no-recreate data1 data2 data3") ;;
*" up "*)
    echo "${!#}" >>replaced
    [ "$(sort -u synced | xargs)" = "data1 data2 data3" ] || echo "${!#}" >>too-early
    : >synced
    [ ! -e "data2.after-${!#}" ] || cp "data2.after-${!#}" data2
    grep -qs role:master "${!#}" || echo master_link_status:up >"${!#}" ;;
*"info replication") cat "$6" ;;
*"hmget ddq:term"*) cat stamp ;;
*"config set appendfsync always") echo "$6" >>synced ;;
*"config --quiet") [ -e .env ] ;;
*"ps --all --quiet server") printf 'server-1\\nserver-2\\n' ;;
"rm "*) echo "$2" >>replaced ;;
*"failover"*)
    if [ -e rejection ]; then cat rejection >&2; exit 1; fi
    echo failover >>replaced
    echo master_link_status:down >data1
    echo role:master >data2
    [ ! -e data3.after-failover ] || cp data3.after-failover data3 ;;
esac
"""
CATCH_UP = """#!/bin/sh
echo slept >>replaced
sed -i s/down/up/ data2 data3
"""
DOWN = "master_link_status:down"
FILES = {
    ".env": "",
    "stamp": "1\n10.0.0.1:7000=abc\n",
    "docker": DOCKER,
    "data1": "role:master",
    "data2": "master_link_status:up",
}


def start_upgrade(folder, files):
    for name, text in (FILES | files).items():
        if text is not None:
            (folder / name).write_text(text)
            (folder / name).chmod(0o755)
    script = shutil.copy(ROOT / "deploy/compose/upgrade.sh", folder)
    env = {"PATH": f"{folder}:{os.environ['PATH']}"}
    return subprocess.Popen([script], env=env, stderr=subprocess.PIPE, text=True)


@pytest.mark.parametrize(
    ("third", "order"),
    [
        ("master_link_status:up", ["data2", "data3", "data1"]),
        ("master_link_status:down", ["data3", "data2", "data1"]),
        (None, ["data3", "data2", "data1"]),
    ],
)
def test_a_node_that_is_down_is_replaced_before_the_only_working_replica(tmp_path, third, order):
    with start_upgrade(tmp_path, {"data3": third}) as upgrade:
        assert upgrade.wait() == 0
    # Compose leaves a container alone that already runs the new image.
    replaced = dict.fromkeys((tmp_path / "replaced").read_text().split())
    assert [name for name in replaced if name.startswith("data")] == order


@pytest.mark.parametrize(
    ("lagging", "steps", "message"),
    [
        (
            "data2.after-data3",
            ["slept", "failover"],
            "move the master from data1; not in sync: data2",
        ),
        ("data3.after-failover", ["failover", "slept"], "replace data1; not in sync: data3"),
    ],
)
def test_the_master_moves_and_stops_only_beside_replicas_in_sync(tmp_path, lagging, steps, message):
    files = {"data3": "master_link_status:up", lagging: DOWN, "sleep": CATCH_UP}
    with start_upgrade(tmp_path, files) as upgrade:
        assert upgrade.communicate()[1] == f"upgrade: waiting to {message}\n"
    assert upgrade.returncode == 0
    assert (tmp_path / "replaced").read_text().split()[-4:] == ["data3", *steps, "data1"]


def test_the_master_stays_if_a_replica_never_catches_up(tmp_path):
    files = {"data3": "master_link_status:up", "data2.after-data3": DOWN}
    brief = {"sleep": "#!/bin/sh", "seq": "#!/bin/sh\necho 1 2 3"}
    with start_upgrade(tmp_path, files | brief) as upgrade:
        waiting, gave_up = upgrade.communicate()[1].splitlines()
    assert upgrade.returncode == 1
    assert "waiting to move the master" in waiting
    assert "data2. Look at their logs, and run upgrade.sh again" in gave_up
    assert (tmp_path / "replaced").read_text().split()[-1] == "data3"


@pytest.mark.parametrize(
    ("rejection", "sleep", "last"),
    [
        ("NOGOODSLAVE No suitable replica", "rm -f rejection", "data1"),
        ("NOGOODSLAVE No suitable replica", "", "data3"),
        ("NOAUTH Authentication required", "rm -f rejection", "data3"),
    ],
)
def test_the_failover_waits_until_the_sentinel_has_seen_a_replica(tmp_path, rejection, sleep, last):
    files = {"data3": "master_link_status:up", "rejection": rejection}
    with start_upgrade(tmp_path, files | {"sleep": f"#!/bin/sh\n{sleep}"}) as upgrade:
        _, said = upgrade.communicate()
    assert (tmp_path / "replaced").read_text().split()[-1] == last
    assert upgrade.returncode == (last != "data1") == (f"upgrade.sh again: {rejection}" in said)


def test_a_second_run_waits_for_the_first(tmp_path):
    first = os.open(tmp_path, os.O_RDONLY)
    fcntl.flock(first, fcntl.LOCK_EX)
    with start_upgrade(tmp_path, {}) as upgrade:
        try:
            assert "waiting for another" in upgrade.stderr.readline()
            assert not (tmp_path / "replaced").exists()
        finally:
            os.close(first)
        assert upgrade.wait() == 0
    assert (tmp_path / "replaced").exists()


def test_one_server_is_replaced_before_the_other_stops(tmp_path):
    with start_upgrade(tmp_path, {}) as upgrade:
        assert upgrade.wait() == 0
    assert (tmp_path / "replaced").read_text().split()[:3] == ["server-2", "server", "server"]


def test_a_new_checkout_needs_the_files_of_the_deployment(tmp_path):
    with start_upgrade(tmp_path, {".env": None}) as upgrade:
        assert "copy .env and secrets/" in upgrade.communicate()[1]
    assert upgrade.returncode == 1
    assert not (tmp_path / "replaced").exists()


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"stamp": "\n\n"}, "sentinel.yaml exec data1 ddq terms enable"),
        ({"stamp": "0\n10.0.0.1:7000=abc\n"}, "sentinel.yaml exec data1 ddq terms enable"),
        ({"stamp": "1\n\n"}, "sentinel.yaml exec data1 ddq terms enable"),
        ({"data1": DOWN, "sleep": "#!/bin/sh", "seq": "#!/bin/sh\necho 1 2"}, "has no master"),
    ],
    ids=["never enabled", "disabled", "only requested", "unknown"],
)
def test_nothing_is_replaced_unless_the_store_has_terms(tmp_path, files, message):
    with start_upgrade(tmp_path, files) as upgrade:
        assert message in upgrade.communicate()[1]
    assert upgrade.returncode == 1
    assert not (tmp_path / "replaced").exists()


def test_every_node_syncs_each_write_before_each_step(tmp_path):
    with start_upgrade(tmp_path, {}) as upgrade:
        assert upgrade.wait() == 0
    assert (tmp_path / "replaced").exists()
    assert not (tmp_path / "too-early").exists()
