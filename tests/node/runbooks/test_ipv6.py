"""Runs other runbook tests again, on IPv6 addresses in a network namespace.

RUNBOOKS_IPV6 selects the tests, like pytest's -k; RUNBOOKS_IPV6=test selects all of them.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from ddq.base.child import launched
from tests.node.runbooks.site import HOSTS_VARIABLE

HOSTS = " ".join(f"fd00:dd::a{n}" for n in range(8))
SETUP = f"""
ip link set lo up
for host in {HOSTS}; do ip address add "$host" dev lo nodad; done
exec "$@"
"""


@pytest.mark.root
@pytest.mark.timeout(1_800)
def test_the_runbooks_work_with_ipv6(tmp_path: Path) -> None:
    selected = os.environ.get("RUNBOOKS_IPV6", "two_of_five")
    command = [
        *("/usr/bin/env", "unshare", "--net", "sh", "-euc", SETUP, "sh"),
        *(sys.executable, "-B", "-m", "pytest", "-n0", "-p", "no:cacheprovider"),
        *(f"--basetemp={tmp_path}", "-m", "not root", "-k", selected, str(Path(__file__).parent)),
    ]
    subprocess.run(launched(command), env={**os.environ, HOSTS_VARIABLE: HOSTS}, check=True)
