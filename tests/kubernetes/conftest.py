"""One release and one producer for each module, in the cluster of `make test-kubernetes`."""

from __future__ import annotations

import contextlib
import os
import shutil

import pytest

from tests.kubernetes import release
from tests.kubernetes.producer import Producer
from tests.kubernetes.release import OWN, helm, kubectl, master, until
from tools.repo import ROOT

LOGS = ROOT / "artifacts/kubernetes"


@pytest.fixture(scope="session")
def project(tmp_path_factory):
    """Create the README's Secrets, and return the folder in which its commands run."""
    own = os.environ.get("DDQ_TEST_KUBECONFIG")
    if not own or own != os.environ.get("KUBECONFIG"):
        pytest.exit("these tests delete pods and volumes; run them with `make test-kubernetes`", 2)
    shutil.rmtree(LOGS, ignore_errors=True)
    folder = tmp_path_factory.mktemp("project")
    release.prepare(folder)
    release.follow_readme(folder, "Install", slice(1))
    return folder


@pytest.fixture(scope="module")
def _installed(project, install, request):
    """Install a release with the module's ``install``, and delete it with its data afterwards."""
    try:
        install()
    finally:
        release.save_logs(LOGS / f"install-{request.path.stem}")
    yield
    helm("uninstall", "ddq", "--wait")
    kubectl("delete", "job,service,persistentvolumeclaim", *OWN)


@pytest.fixture(scope="module")
def producer(project, _installed):
    producer = Producer(project / "deploy/compose/secrets")
    yield producer
    producer.delete()


@pytest.fixture
def no_loss(producer, capsys):
    """Return a context that starts with a healthy release and must end with one, and all tasks."""

    @contextlib.contextmanager
    def checked():
        before = until(master)
        producer.wait_for_writes()
        yield before
        until(master)
        count, pause_s = producer.check_delivery()
        with capsys.disabled():
            print(f" {count} tasks delivered, longest pause of writes {pause_s:.1f} s ", end="")

    return checked


@pytest.fixture(autouse=True)
def _logs(_installed, request):
    yield
    release.save_logs(LOGS / request.node.name)
