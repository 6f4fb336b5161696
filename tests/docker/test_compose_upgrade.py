"""The changelog's upgrade of each Compose deployment, and the way back, under an application."""

import contextlib
import re
import secrets
import shlex
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from ddq.client import Access, SyncClient, TaskState
from tests.compat.application import Application
from tests.docker import last_release
from tests.docker.compose import PUBLISHED, Composed, copied, free_ports, run, with_compose
from tests.docker.test_compose import wait_until
from tools.repo import ROOT

IMAGE = "ddq:local"
IMAGE_WITHOUT_DDQ = "debian:trixie-slim"
NETWORKS = 251
UPGRADE = "deploy/compose/upgrade.sh"
DATA = ("data1", "data2", "data3")
pytestmark = pytest.mark.timeout(1_800)


class Operator:
    """Runs commands in a folder that stands for a checkout."""

    def __init__(self, root, file):
        self.root, self.port = root, free_ports()
        project = f"ddq-test-{secrets.token_hex(4)}"
        self.deployment = Composed(root / "deploy/compose", file, project)
        self.settings = dict.fromkeys(PUBLISHED, "127.0.0.1:") | with_compose(root)
        last_port = "" if file == "single.yaml" else f"-{self.port + 1}"
        self.settings["DDQ_PUBLISH"] = f"127.0.0.1:{self.port}{last_port}"
        self.settings["COMPOSE_PROJECT_NAME"] = project

    def check_out(self, source):
        copied(self.deployment.folder, NETWORKS, networks_count=1, source=source)

    def set_image(self, image):
        file = self.deployment.folder / ".env"
        file.write_text(re.sub(r"DDQ_IMAGE=.*\n", "", file.read_text()) + f"DDQ_IMAGE={image}\n")

    def run(self, command):
        return run("sh", "-c", f'cd "$0" && {command}', str(self.root), **self.settings)

    def compose(self, words):
        return self.run(f"docker compose --file deploy/compose/{self.deployment.file} {words}")

    def images(self):
        return set(self.compose("ps --format '{{.Image}}'").split())

    def cli(self, node, words):
        return self.compose(f"exec {node} valkey-cli -e -p 7000 {words}")


@pytest.fixture(scope="module")
def old_checkout(tmp_path_factory):
    return last_release.build(tmp_path_factory.mktemp("release"))


@pytest.fixture
def operator(tmp_path, old_checkout, file):
    operator = Operator(tmp_path / "checkout", file)
    operator.check_out(old_checkout)
    operator.run("deploy/compose/prepare.sh")
    operator.set_image(last_release.IMAGE)
    yield operator
    print(operator.compose("logs --tail 30"))
    operator.compose("down --volumes --timeout 5")


@contextlib.asynccontextmanager
async def old_application(operator, folder, old_checkout):
    """Start the deployment and an application, which must lose no task."""
    token = operator.deployment.create_token("shop", "shop:produce,consume,read")
    address, authority = f"127.0.0.1:{operator.port}", operator.deployment.folder / "secrets/ca.pem"
    operator.compose("up --detach --wait")
    application = Application(folder, old_checkout)
    try:
        await application.start(
            DDQ_ADDRESS=address, DDQ_TLS_CA=str(authority), DDQ_TOKEN_FILE=str(token)
        )
        yield application
        await application.until_working()
        await application.assert_only_due_tasks_ran()
    finally:
        await application.stop()
    with SyncClient(address, access=Access(tls_ca=authority, token_file=token)) as client:
        for task_id in application.noted("kept"):
            assert client.get_task("shop", task_id).state is TaskState.SCHEDULED


def assert_the_script_stops_until_terms_are_enabled(operator):
    operator.compose("exec data1 ddq terms disable")
    containers = operator.compose("ps --quiet")
    with pytest.raises(AssertionError, match="the store has no terms") as raised:
        operator.run(UPGRADE)
    assert operator.compose("ps --quiet") == containers
    operator.run(re.search(r"again: (.*)", str(raised.value))[1])


def upgrade_while_the_old_master_restarts(operator):
    """Kill the master behind the new servers. It returns with the settings of the last release."""
    (master,) = (node for node in DATA if operator.cli(node, "role").startswith("master"))
    container = operator.compose(f"ps --quiet {master}").strip()
    log = operator.root / "upgrade.log"
    log.touch()
    with ThreadPoolExecutor() as pool:
        upgrade = pool.submit(operator.run, f"{UPGRADE} >{shlex.quote(str(log))}")
        while "sentinel1" not in log.read_text() and not wait([upgrade], 0.2).done:
            pass
        run("docker", "kill", container)
        run("docker", "start", container)
        upgrade.result()


def assert_an_unusable_image_leaves_a_server(operator):
    (running_image,) = operator.images()
    operator.set_image(IMAGE_WITHOUT_DDQ)
    with pytest.raises(AssertionError, match="server is not healthy"):
        operator.run(UPGRADE)
    servers = operator.compose("ps --format '{{.Image}} {{.Health}}' server")
    assert f"{running_image} healthy" in servers


def assert_another_run_starts_stopped_nodes(operator):
    operator.compose("kill data2 data3")
    wait_until(lambda: "unhealthy" in operator.compose("ps server"))
    operator.run(UPGRADE)


@pytest.mark.parametrize("file", ["sentinel.yaml"])
async def test_the_script_leads_to_this_release_and_back(tmp_path, operator, old_checkout):
    async with old_application(operator, tmp_path, old_checkout) as application:
        names = operator.compose("ps --format '{{.Name}}'")
        operator.check_out(ROOT)
        assert_an_unusable_image_leaves_a_server(operator)
        operator.set_image(IMAGE)
        assert_the_script_stops_until_terms_are_enabled(operator)
        for node in DATA:  # The failed run has changed the setting.
            operator.cli(node, "config set appendfsync everysec")
        upgrade_while_the_old_master_restarts(operator)
        assert operator.images() == {IMAGE}
        assert operator.compose("ps --format '{{.Name}}'") == names
        await application.until_working()
        assert_another_run_starts_stopped_nodes(operator)
        await application.until_working()

        operator.check_out(old_checkout)
        operator.set_image(last_release.IMAGE)
        operator.run(UPGRADE)
        assert operator.images() == {last_release.IMAGE}
        assert "and confirms writes" in operator.compose("exec data1 ddq terms status")


@pytest.mark.parametrize("file", ["single.yaml", "cluster.yaml"])
async def test_compose_up_leads_to_this_release_and_back(tmp_path, operator, old_checkout):
    async with old_application(operator, tmp_path, old_checkout) as application:
        for checkout, image in ((ROOT, IMAGE), (old_checkout, last_release.IMAGE)):
            operator.check_out(checkout)
            operator.set_image(image)
            operator.compose("up --detach --wait")
            assert operator.images() == {image}
            await application.until_working()
