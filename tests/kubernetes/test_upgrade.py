"""The changelog's upgrade of a Helm release, and the way back, under a producer."""

import contextlib
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.docker import last_release
from tests.kubernetes.release import DATA, HERE, cli, helm, kubectl, master, pods, run, uids, until
from tools.chart import CHART

pytestmark = pytest.mark.timeout(2_400)
WAIT = ("--wait", "--timeout", "15m")


@pytest.fixture(scope="module")
def install(tmp_path_factory):
    """Return a function that installs the last release."""
    chart = last_release.check_out(tmp_path_factory.mktemp("release")) / "deploy/helm/ddq"
    values = ("--values", str(HERE / "values.yaml"), "--set", f"image.tag={last_release.TAG}")
    return lambda: helm("install", "ddq", str(chart), *values, *WAIT)


def upgrade():
    helm("upgrade", "ddq", str(CHART), "--reuse-values", "--set", "image.tag=local", *WAIT)


def images():
    return {name: pod["spec"]["containers"][0]["image"] for name, pod in pods().items()}


def assert_runs(image):
    master()
    assert set(images().values()) == {image}


def assert_helm_stops_until_terms_are_enabled():
    kubectl("exec", DATA[0], "--", "ddq", "terms", "disable")
    before = uids()
    with pytest.raises(AssertionError, match="the store has no terms") as raised:
        upgrade()
    assert before <= uids()
    assert {images()[pod] for pod in DATA} == {last_release.IMAGE}
    run(*re.search(r"repeat the upgrade: (kubectl .*? enable)", str(raised.value))[1].split())


def upgrade_while_an_old_node_restarts():
    def has_begun():
        assert images().get(DATA[-1]) == "ddq:local"

    with ThreadPoolExecutor() as pool:
        upgrading = pool.submit(upgrade)
        until(has_begun)
        assert images()[DATA[0]] == last_release.IMAGE
        assert "always" in cli(DATA[0], "config", "get", "appendfsync")
        with contextlib.suppress(AssertionError):  # The container may take the client with it.
            cli(DATA[0], "shutdown", "nosave", "now")
        upgrading.result()


def test_a_store_without_terms_is_upgraded_and_rolled_back(no_loss):
    with no_loss():
        assert_helm_stops_until_terms_are_enabled()
    with no_loss():
        upgrade_while_an_old_node_restarts()
        until(lambda: assert_runs("ddq:local"))
    with no_loss():
        helm("rollback", "ddq", "1", *WAIT)
        until(lambda: assert_runs(last_release.IMAGE))
