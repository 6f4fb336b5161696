"""The chart in the test cluster, operated by the commands of its README."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import subprocess
import textwrap
import time
from pathlib import Path

from tests.docker.compose import BIN
from tools.chart import CHART
from tools.repo import ROOT

HERE = Path(__file__).parent
DATA = [f"ddq-data-{n}" for n in range(3)]
SENTINELS = [f"ddq-sentinel-{n}" for n in range(3)]
OWN = ("--selector", "app.kubernetes.io/instance=ddq")
PATIENCE_S = 240
# The role of each data node and the view of each Sentinel, in one slow `kubectl exec`.
VIEWS = """
for node in $(echo "$DDQ_NODE_PEERS" | tr , ' '); do
    echo "$node $(valkey-cli -t 2 -h "${node%:*}" role | head -n 1)"
done
for sentinel in $(echo "$DDQ_NODE_SENTINELS" | tr , ' '); do
    printf 'info sentinel\\nsentinel replicas mymaster\\nsentinel sentinels mymaster\\n' |
        valkey-cli -t 2 -h "${sentinel%:*}" -p 26379
done
"""


def run(*command, stdin="", cwd=None):
    """Return the output of a command that must succeed."""
    done = subprocess.run(
        command, input=stdin, cwd=cwd, capture_output=True, text=True, timeout=960, check=False
    )
    assert done.returncode == 0, f"{command}: {done.stdout}\n{done.stderr}"
    return done.stdout


def kubectl(*arguments, stdin=""):
    return run("kubectl", "--namespace", "queue", *arguments, stdin=stdin)


def helm(*arguments):
    return run("helm", "--namespace", "queue", *arguments)


def until(check):
    """Call a function until its assertions hold, and return its result."""
    deadline_s = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline_s:
        with contextlib.suppress(AssertionError):
            return check()
        time.sleep(2)
    return check()


def prepare(folder):
    """Make a folder in which the README's commands work and leave the checkout unchanged."""
    shutil.copytree(CHART, folder / "deploy/helm/ddq")
    (folder / "deploy/compose").mkdir()
    shutil.copy(ROOT / "deploy/compose/prepare.sh", folder / "deploy/compose")
    (folder / ".venv").symlink_to(BIN.parent)


def follow_readme(folder, heading, blocks=slice(None)):
    """Run the shell blocks of a section, with the test's values instead of a registry."""
    sections = re.split(r"^#+ ", (CHART / "README.md").read_text(), flags=re.MULTILINE)
    (section,) = (each for each in sections if each.startswith(f"{heading}\n"))
    found = re.findall(r"```sh\n(.*?) *```", section, flags=re.DOTALL)[blocks]
    assert found
    for block in found:
        script = textwrap.dedent(block).replace(
            "--set image.repository=registry.example.org/ddq", f"--values '{HERE}/values.yaml'"
        )
        run("bash", "-euo", "pipefail", "-c", script, cwd=folder)


def pods():
    """Return the pods of the release by name, without those of hooks."""
    items = json.loads(kubectl("get", "pod", *OWN, "--output", "json"))["items"]
    return {
        pod["metadata"]["name"]: pod for pod in items if pod["spec"]["restartPolicy"] == "Always"
    }


def uids():
    return {pod["metadata"]["uid"] for pod in pods().values()}


def cli(pod, *command):
    """Return the response of a data node or a Sentinel."""
    port = "26379" if pod in SENTINELS else "6379"
    return kubectl("exec", pod, "--", "valkey-cli", "-e", "-p", port, *command)


def addresses():
    """Return the address of each Service by name."""
    items = json.loads(kubectl("get", "service", *OWN, "--output", "json"))["items"]
    return {each["metadata"]["name"]: each["spec"]["clusterIP"] for each in items}


def master():
    """Return the master's pod, after checking that the whole release is healthy."""
    found = pods()
    assert {*DATA, *SENTINELS} <= set(found)
    for name, pod in found.items():
        states = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
        assert states.get("Ready") == "True", f"{name} is not ready"
        assert "deletionTimestamp" not in pod["metadata"], f"{name} is stopping"
    names = {address: name for name, address in addresses().items()}
    views = kubectl("exec", DATA[0], "--", "sh", "-ec", VIEWS)
    masters = re.findall(r"^(\S+):6379 master$", views, re.MULTILINE)
    assert len(masters) == 1, views
    assert views.count(f"status=ok,address={masters[0]}:6379,slaves=2,sentinels=3") == 3, views
    assert not re.search("s_down|disconnected|^err$", views, re.MULTILINE), views
    return names[masters[0]]


def evict(pod):
    """Evict a pod as `kubectl drain` does; fail if its disruption budget forbids that."""
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/queue/pods/{pod}/eviction"
    kubectl("create", "--raw", path, "--filename", "-", stdin=json.dumps(eviction))


def lose_volumes(*names):
    """Restart these pods with empty volumes."""
    kubectl("delete", "persistentvolumeclaim", "--wait=false", *(f"data-{pod}" for pod in names))
    kubectl("delete", "pod", *names)


@contextlib.contextmanager
def cordoned():
    """Keep deleted pods from starting again."""
    machines = ("--selector", "kubernetes.io/os")
    kubectl("cordon", *machines)
    try:
        yield
    finally:
        kubectl("uncordon", *machines)


def save_logs(folder):
    """Write the state of the release, and the log of each pod that has one."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "objects.txt").write_text(kubectl("get", "pod,service,pvc,event", "--output", "wide"))
    for name in pods():
        with contextlib.suppress(AssertionError):
            (folder / f"{name}.log").write_text(kubectl("logs", name))
