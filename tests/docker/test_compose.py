"""The deployments of deploy/compose: started, used with TLS and a token, and taken down."""

from __future__ import annotations

import ssl
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.docker.compose import Composed, composed, run
from tests.support.prometheus import asked, prometheus
from tools.alerts import ALERTS
from tools.repo import ROOT

IMAGE = "ddq:local"
WAIT_S = 60.0
# A test starts its deployment up to four times. Each command and each wait has its own timeout.
pytestmark = pytest.mark.timeout(1_200)


def deliver(deployment: Composed, token: Path, topic: str, server: int = 1) -> None:
    """One task through a server, from its enqueue to its acknowledgement."""
    deployment.ddq("enqueue", topic, "hello", "--delay", "100ms", token=token, server=server)
    worked = deployment.ddq("work", topic, "--print", "--count", "1", token=token, server=server)
    assert "hello" in worked


def seen_in_console(deployment: Composed, scope: str) -> str:
    """The first page that a person with this scope sees."""

    def reloads_count() -> int:
        return deployment.compose("logs", "server").count("reloaded the access file")

    # A new token works within a second, and the console may ask any of the servers.
    # Each server reloads the file twice: for its metrics and for its API.
    servers = deployment.compose("ps", "--quiet", "server").split()
    expected_count = reloads_count() + 2 * len(servers)
    token = deployment.create_token("viewer", scope).read_text().strip()
    wait_until(lambda: reloads_count() >= expected_count)
    _, _, port = deployment.compose("port", "console", "50080").strip().rpartition(":")
    trust = ssl.create_default_context(cafile=deployment.folder / "secrets/ca.pem")
    browser = urllib.request.build_opener(
        urllib.request.HTTPSHandler(context=trust), urllib.request.HTTPCookieProcessor()
    )
    # As a browser says it with each form.
    browser.addheaders = [("Origin", f"https://localhost:{port}")]
    form = urllib.parse.urlencode({"token": token}).encode()
    page: bytes = browser.open(f"https://localhost:{port}/sign-in", form, timeout=30).read()
    return page.decode()


def assert_monitored(deployment: Composed) -> None:
    """Prometheus finds every process by the configuration beside the deployment, and an alert."""
    folder = deployment.folder
    deployment.create_token("secrets/prometheus", "*:read")
    text = (folder / "prometheus.yml").read_text()
    text = text.replace("15s", "1s").replace("../prometheus", str(ROOT / "deploy/prometheus"))
    for index, service in enumerate(("server", "server", "scheduler", "scheduler")):
        _, _, port = deployment.address(index % 2 + 1, service, 9100).rpartition(":")
        text = text.replace(f"localhost:{50091 + index}", f"localhost:{port}")
    (folder / "prometheus.yml").write_text(text)
    conditions = {alert.name: alert.when for alert in ALERTS}
    with prometheus(folder / "prometheus.yml", folder / "prometheus") as url:

        def found(query: str) -> int:
            return len(asked(url, "/api/v1/query", query=query)["result"])

        wait_until(lambda: found("up == 1") == 4)
        for name in ("DdqDown", "DdqStoreAway", "DdqNoScheduler"):
            assert found(conditions[name]) == 0, name
        deployment.compose("stop", "scheduler")
        wait_until(lambda: found(conditions["DdqNoScheduler"]) == 1)
    deployment.start()


def assert_a_new_password_keeps_the_tasks(deployment: Composed, token: Path) -> None:
    deployment.ddq("enqueue", "orders.3", "kept", token=token)
    settings = deployment.folder / ".env"
    settings.write_text(settings.read_text().replace("PASSWORD=", "PASSWORD=0123"))
    deployment.start()
    assert "kept" in deployment.ddq("work", "orders.3", "--print", "--count", "1", token=token)


def wait_until(condition: Callable[[], bool]) -> None:
    """Asks again until it is true."""
    end_s = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.2)


@pytest.mark.parametrize(
    ("file", "networks"), [("single.yaml", 210), ("sentinel.yaml", 220), ("cluster.yaml", 230)]
)
def test_a_deployment_delivers_with_tls_and_a_token(
    tmp_path: Path, file: str, networks: int
) -> None:
    with composed(tmp_path, file, networks) as deployment:
        shop = deployment.create_token("shop", "orders.*:produce,consume")
        deployment.start()
        servers = 1 if file == "single.yaml" else 2
        for number in range(1, servers + 1):
            deliver(deployment, shop, f"orders.{number}", number)

        with pytest.raises(AssertionError, match=r"PERMISSION_DENIED|may not|scope"):
            deployment.ddq("enqueue", "bills", "x", token=shop)
        without_tls = ("--address", deployment.address(), "--timeout", "2s")
        with pytest.raises(AssertionError, match="ddq: "):
            deployment.ddq("enqueue", "orders.1", "x", *without_tls)

        assert "orders.1" in seen_in_console(deployment, "*:read")

        if file == "sentinel.yaml":
            assert_monitored(deployment)
            said = deployment.compose("exec", "--no-TTY", "data1", "ddq", "terms", "status")
            assert "and confirms writes" in said
            deployment.compose("kill", "data1")
            deliver(deployment, shop, "orders.2")
            # It comes back as a replica.
            deployment.start()
            deliver(deployment, shop, "orders.2")
            assert "starting as a replica of" in deployment.compose("logs", "data1")
            assert_a_new_password_keeps_the_tasks(deployment, shop)
        _assert_hardened(deployment)
    having = f"label=com.docker.compose.project={deployment.project}"
    for kind in (["ps", "--all"], ["volume", "ls"], ["network", "ls"]):
        assert run("docker", *kind, "--quiet", "--filter", having) == ""


def _assert_hardened(deployment: Composed) -> None:
    """No process has root, capabilities or a writable root file system."""
    for container in deployment.compose("ps", "--quiet").split():
        status = run("docker", "exec", container, "cat", "/proc/1/status")
        assert "Uid:\t10001\t10001" in status
        assert "CapBnd:\t0000000000000000" in status
        assert "NoNewPrivs:\t1" in status
        written = subprocess.run(
            ["docker", "exec", container, "touch", "/opt/x"], check=False, capture_output=True
        )
        assert b"Read-only file system" in written.stderr
