"""When the chart's hook stops an upgrade, with stand-ins for valkey-cli and sleep."""

import os
import subprocess

import pytest

from tools.chart import CHART

CLI = """#!/bin/sh
[ "$5" = 10.0.0.2 ] || exit 1
case "$*" in
*info*) cat info ;;
*hmget*) cat stamp ;;
*"config set appendfsync always") echo OK ;;
esac
"""
MASTER, REPLICA = "role:master\r\n", "role:slave\r\nmaster_port:6379\r\n"
WAITING, KEYS = "role:slave\r\nmaster_port:0\r\n", "db0:keys=5,expires=0\r\n"
TERMS = "1\n10.0.0.2:6379=abc\n"


@pytest.mark.parametrize(
    ("info", "stamp", "stops"),
    [
        (MASTER + KEYS, TERMS, False),
        (REPLICA + KEYS, TERMS, False),
        (REPLICA, "\n\n", False),
        (WAITING + KEYS, "\n\n", False),
        (MASTER, "\n\n", True),
        (REPLICA + KEYS, "\n\n", True),
        (MASTER + KEYS, TERMS.replace("1", "0", 1), True),
        (MASTER + KEYS, "1\n\n", True),
    ],
)
def test_only_a_node_that_runs_without_terms_stops_the_upgrade(tmp_path, info, stamp, stops):
    files = {"valkey-cli": CLI, "sleep": "#!/bin/sh", "info": info, "stamp": stamp}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    env = {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "DDQ_NODE_PEERS": "10.0.0.1:6379,10.0.0.2:6379,$(DDQ_DATA_2_SERVICE_HOST):6379",
        "ENABLE_TERMS": "the command",
    }
    hook = ["sh", CHART / "files/hooks/before-upgrade.sh"]
    done = subprocess.run(hook, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    down, last = done.stdout.splitlines()
    assert down == "the data node 10.0.0.1:6379 does not respond"
    assert last.endswith("upgrade: the command" if stops else "always on 10.0.0.2:6379: OK")
    assert done.returncode == stops
