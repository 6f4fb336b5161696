"""The pods of the Helm chart, run as Kubernetes runs them: started, updated, lost all at once."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import yaml

from chaos.eventually import eventually
from tests.docker.compose import BIN, run
from tests.docker.kubelet import READY_S, Kubelet
from tools.chart import CHART
from tools.repo import ROOT

IMAGE = "ddq:local"
SUBNET = 250
DATA = [f"ddq-data-{n}" for n in range(3)]
pytestmark = pytest.mark.timeout(900)


def kubelet(folder: Path, *names: str) -> Kubelet:
    """A release of the chart, with the Secrets of its README."""
    shutil.copy(ROOT / "deploy/compose/prepare.sh", folder)
    run(str(folder / "prepare.sh"), *names)
    files = folder / "secrets"
    run(
        str(BIN / "ddq"), "token", "create", "shop", "--scope", "orders:produce,consume,read",
        "--access-file", str(files / "server/access.json"), "--out", str(folder / "shop.token"),
    )  # fmt: skip
    helm = run(str(ROOT / "tools/gotool.sh"), "helm").strip()
    rendered = run(helm, "template", "ddq", str(CHART), "--set", "server.replicas=1")
    known = {
        "ddq-tls": {name: (files / "server" / name).read_text() for name in ("tls.crt", "tls.key")},
        "ddq-access": {"access.json": (files / "server/access.json").read_text()},
        "ddq-store": {"password": "0123abcd"},
    }
    return Kubelet(
        [each for each in yaml.safe_load_all(rendered) if each],
        known,
        folder / "pods",
        IMAGE,
        SUBNET,
    )


async def test_tasks_survive_an_update_and_the_loss_of_all_pods(tmp_path: Path) -> None:
    addresses = [f"198.18.{SUBNET}.{n}" for n in range(10, 20)]
    with kubelet(tmp_path, *addresses) as cluster:
        service, _ = cluster.services["ddq"]

        def ddq(*arguments: str) -> str:
            return run(
                str(BIN / "ddq"), *arguments,
                DDQ_ADDRESS=f"{service}:50051",
                DDQ_TLS_CA=str(tmp_path / "secrets/ca.pem"),
                DDQ_TOKEN_FILE=str(tmp_path / "shop.token"),
            )  # fmt: skip

        for pod in cluster.pods:
            cluster.start(pod)
        await cluster.wait_until_ready(*cluster.pods)
        await eventually(
            lambda: "started term" in "".join(map(cluster.log, DATA)),
            READY_S,
            "the store has no terms",
            poll_s=1.0,
        )
        assert "is in term" in cluster.execute("ddq-data-0", "ddq", "terms", "status")
        ddq("enqueue", "orders", "1", "--id", "1")

        # An update: one after the other, the first master last.
        for pod in reversed(DATA):
            cluster.stop(pod)
            cluster.start(pod)
            await cluster.wait_until_ready(pod)
            assert "starting as a replica of" in cluster.log(pod)
            ddq("enqueue", "orders", pod, "--id", pod)

        # All of them at once, the Sentinels too.
        stores = [pod for pod in cluster.pods if "data" in pod or "sentinel" in pod]
        for pod in stores:
            cluster.remove(pod)
        for pod in stores:
            cluster.start(pod)
        await cluster.wait_until_ready(*cluster.pods)
        logs = "".join(map(cluster.log, DATA))
        assert "started term" in logs
        worked = ddq("work", "orders", "--print", "--count", "4")
        assert sorted(line.split(": ")[1] for line in worked.splitlines()) == ["1", *DATA]
