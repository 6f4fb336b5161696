"""The order in which upgrade.sh replaces the data nodes, with a stand-in for Docker."""

import os
import shutil
import subprocess

import pytest

from tools.repo import ROOT

DOCKER = """#!/bin/bash
case "$*" in
*" up "*)
    echo "${!#}" >>replaced
    grep -qs role:master "${!#}" || echo master_link_status:up >"${!#}" ;;
*"info replication") cat "$6" ;;
*"failover"*) echo master_link_status:up >data1 ;;
esac
"""


@pytest.mark.parametrize(
    ("third", "order"),
    [
        ("master_link_status:up", ["data2", "data3", "data1"]),
        ("master_link_status:down", ["data3", "data2", "data1"]),
        (None, ["data3", "data2", "data1"]),
    ],
)
def test_a_node_that_is_down_is_replaced_before_the_only_working_replica(tmp_path, third, order):
    files = {"docker": DOCKER, "data1": "role:master", "data2": "master_link_status:up"}
    for name, text in (files | ({"data3": third} if third else {})).items():
        (tmp_path / name).write_text(text)
    (tmp_path / "docker").chmod(0o755)
    script = shutil.copy(ROOT / "deploy/compose/upgrade.sh", tmp_path)
    subprocess.run([script], env={"PATH": f"{tmp_path}:{os.environ['PATH']}"}, check=True)
    # Compose leaves a container alone that already runs the new image.
    replaced = dict.fromkeys((tmp_path / "replaced").read_text().split())
    assert [name for name in replaced if name.startswith("data")] == order
