"""When the chart's hook hands over, with stand-ins for valkey-cli and sleep."""

import os
import subprocess

import pytest

from tools.repo import ROOT

CLI = """#!/bin/sh
case "$*" in
*"info replication") cat info ;;
*eval_ro*) echo "$*" >>log ;;
*"sentinel failover"*) echo failover >>steps && echo role:slave >info && echo OK ;;
esac
"""
SLEEP = "#!/bin/sh\necho slept >>steps\ncp later info\n"


def master(*states):
    return "role:master\n" + "".join(f"slave{n}:state={each}\n" for n, each in enumerate(states))


WHOLE, COPYING = master("online", "online"), master("online", "wait_bgsave")


@pytest.mark.parametrize(
    ("info", "later", "steps", "messages"),
    [
        (WHOLE, "", ["failover"], []),
        (COPYING, WHOLE, ["slept", "failover"], ["waiting"]),
        (master("online"), master("online"), ["slept"] * 30 + ["failover"], ["waiting", "anyway"]),
        (COPYING, "role:slave", ["slept"], ["waiting"]),
        (master(), "", ["failover"], []),
        ("role:slave", "", [], []),
    ],
    ids=["whole", "copying", "host gone", "deposed meanwhile", "store stops", "replica"],
)
def test_a_master_waits_a_limited_time_for_both_replicas(tmp_path, info, later, steps, messages):
    files = {
        "valkey-cli": CLI,
        "sleep": SLEEP,
        "info": info,
        "later": later,
        "steps": "",
        "log": "",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "DDQ_NODE_SENTINELS": "sentinel:26379"}
    hook = ROOT / "deploy/helm/ddq/files/hand-over.sh"
    subprocess.run(["sh", hook], cwd=tmp_path, env=env, check=True)
    assert (tmp_path / "steps").read_text().split() == steps
    logged = (tmp_path / "log").read_text().splitlines()
    assert all(word in line for word, line in zip(messages, logged, strict=True))
