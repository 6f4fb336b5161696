"""deploy/compose/upgrade.sh replaces the image of a deployment under an application."""

import contextlib
import re
import secrets

import pytest

from tests.compat.application import Application
from tests.docker.compose import PUBLISHED, Composed, copied, free_ports, run, with_compose
from tests.docker.test_compose import wait_until
from tools.repo import ROOT

IMAGE = "ddq:local"
IMAGE_WITHOUT_DDQ = "debian:trixie-slim"
NETWORKS = 251
UPGRADE = "deploy/compose/upgrade.sh"
pytestmark = pytest.mark.timeout(1_800)


class Operator:
    """Runs commands in a folder that stands for a checkout."""

    def __init__(self, root):
        self.root, self.port = root, free_ports()
        project = f"ddq-test-{secrets.token_hex(4)}"
        self.deployment = Composed(root / "deploy/compose", "sentinel.yaml", project)
        self.settings = dict.fromkeys(PUBLISHED, "127.0.0.1:") | with_compose(root)
        self.settings["DDQ_PUBLISH"] = f"127.0.0.1:{self.port}-{self.port + 1}"
        self.settings["COMPOSE_PROJECT_NAME"] = project

    def set_image(self, image):
        file = self.deployment.folder / ".env"
        file.write_text(re.sub(r"DDQ_IMAGE=.*\n", "", file.read_text()) + f"DDQ_IMAGE={image}\n")

    def run(self, command):
        return run("sh", "-c", f'cd "$0" && {command}', str(self.root), **self.settings)

    def compose(self, words):
        return self.run(f"docker compose --file deploy/compose/sentinel.yaml {words}")

    def images(self):
        return set(self.compose("ps --format '{{.Image}}'").split())


@pytest.fixture
def first_image():
    """Return another name of the image. Compose replaces a container if that name changes."""
    image = f"ddq:first-{secrets.token_hex(4)}"
    run("docker", "tag", IMAGE, image)
    yield image
    run("docker", "rmi", image)


@pytest.fixture
def operator(tmp_path, first_image):
    operator = Operator(tmp_path / "checkout")
    copied(operator.deployment.folder, NETWORKS, networks_count=1)
    operator.run("deploy/compose/prepare.sh")
    operator.set_image(first_image)
    yield operator
    print(operator.compose("logs --tail 15"))
    operator.compose("down --volumes --timeout 5")


@contextlib.asynccontextmanager
async def running_application(operator, folder):
    """Start the deployment and an application, which must lose no task."""
    token = operator.deployment.create_token("shop", "shop:produce,consume")
    operator.compose("up --detach --wait")
    application = Application(folder, ROOT)
    try:
        await application.start(
            DDQ_ADDRESS=f"127.0.0.1:{operator.port}",
            DDQ_TLS_CA=str(operator.deployment.folder / "secrets/ca.pem"),
            DDQ_TOKEN_FILE=str(token),
        )
        yield application
        await application.until_working()
        kept = application.noted("kept")
        await application.assert_only_due_tasks_ran()
    finally:
        await application.stop()
    for node in ("data1", "data2", "data3"):
        stored = operator.compose(f"exec {node} valkey-cli -p 7000 hkeys 'ddq:payloads:{{shop}}'")
        assert not kept - set(stored.split())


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


async def test_the_script_replaces_every_container_and_loses_no_task(tmp_path, operator):
    async with running_application(operator, tmp_path) as application:
        names = operator.compose("ps --format '{{.Name}}'")
        assert_an_unusable_image_leaves_a_server(operator)
        operator.set_image(IMAGE)
        operator.run(UPGRADE)
        assert operator.images() == {IMAGE}
        assert operator.compose("ps --format '{{.Name}}'") == names
        await application.until_working()
        assert_another_run_starts_stopped_nodes(operator)
