"""The changelog's upgrades of a Compose deployment, and the way back, under an old application."""

import contextlib
import re
import secrets
import subprocess

import pytest

from chaos.systems.ddq.previous_release import COMMITS
from tests.compat.application import Application
from tests.compat.upgrade_steps import read_commands
from tests.docker.compose import PUBLISHED, Composed, copied, free_ports, run, with_compose
from tests.docker.test_compose import wait_until
from tools.repo import ROOT

IMAGE = "ddq:local"
IMAGE_WITHOUT_DDQ = "debian:trixie-slim"
NETWORKS = 251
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

    def check_out(self, source):
        copied(self.deployment.folder, NETWORKS, source, networks_count=1)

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
def old_release(tmp_path, version):
    """Return a checkout of an earlier release, and the name of its image."""
    folder, image = tmp_path / "release", f"ddq:old-{secrets.token_hex(4)}"
    folder.mkdir()
    archive = subprocess.check_output(["git", "archive", COMMITS[version]], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    subprocess.run([folder / "tools/image.sh", f"ddq={image}"], check=True)
    yield folder, image
    # The layers stay, so that the next run need not build them.
    run("docker", "rmi", "--no-prune", image)


@pytest.fixture
def operator(tmp_path, old_release):
    source, image = old_release
    operator = Operator(tmp_path / "checkout")
    operator.check_out(source)
    operator.run("deploy/compose/prepare.sh")
    operator.set_image(image)
    yield operator
    print(operator.compose("logs --tail 15"))
    operator.compose("down --volumes --timeout 5")


@contextlib.asynccontextmanager
async def old_application(operator, folder, source):
    """Start the deployment and an application, which must lose no task."""
    token = operator.deployment.create_token("shop", "shop:produce,consume")
    operator.compose("up --detach --wait")
    application = Application(folder, source)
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


def assert_an_unusable_image_leaves_a_server(operator, upgrade, image):
    (running_image,) = operator.images()
    operator.set_image(image)
    with pytest.raises(AssertionError, match="server is not healthy"):
        operator.run(upgrade)
    servers = operator.compose("ps --format '{{.Image}} {{.Health}}' server")
    assert f"{running_image} healthy" in servers


def assert_another_run_starts_stopped_nodes(operator, upgrade):
    operator.compose("kill data2 data3")
    wait_until(lambda: "unhealthy" in operator.compose("ps server"))
    operator.run(upgrade)


@pytest.mark.parametrize("version", ["0.6.0"])
async def test_the_changelogs_steps_lead_to_terms_and_back(tmp_path, operator, old_release):
    source, old_image = old_release
    upgrade, enable = read_commands("0.7.0", "Compose")
    async with old_application(operator, tmp_path, source) as application:
        names = operator.compose("ps --format '{{.Name}}'")
        operator.check_out(ROOT)
        assert_an_unusable_image_leaves_a_server(operator, upgrade, IMAGE_WITHOUT_DDQ)
        operator.set_image(IMAGE)
        operator.run(upgrade)
        assert operator.images() == {IMAGE}
        assert operator.compose("ps --format '{{.Name}}'") == names
        await application.until_working()
        assert "now uses terms" in operator.run(enable)
        await application.until_working()
        assert_another_run_starts_stopped_nodes(operator, upgrade)
        await application.until_working()

        operator.set_image(old_image)
        with pytest.raises(AssertionError, match="nothing was replaced") as refusal:
            operator.run(upgrade)
        assert operator.images() == {IMAGE}
        advice = re.search(r"First run:\n +(.*)", str(refusal.value))[1]
        assert "now uses the timing rule" in operator.run(advice)
        operator.run(upgrade)
        assert operator.images() == {old_image}


@pytest.mark.parametrize("version", ["0.7.0"])
async def test_the_changelogs_steps_lead_to_format_5(tmp_path, operator, old_release):
    source, old_image = old_release
    upgrade, raise_format = read_commands("0.8.0", "Compose")
    async with old_application(operator, tmp_path, source) as application:
        operator.check_out(ROOT)
        operator.set_image(IMAGE)
        operator.run(upgrade)
        assert operator.images() == {IMAGE}
        await application.until_working()
        assert "Upgrade enabled" in operator.run(raise_format)
        assert_an_unusable_image_leaves_a_server(operator, upgrade, old_image)
        # Docker assigns the two ports in either order, so the application may be on the old server.
        operator.set_image(IMAGE)
        operator.run(upgrade)
        assert operator.images() == {IMAGE}


@pytest.mark.parametrize(("version", "release"), [("0.8.0", "0.9.0"), ("0.9.0", "0.10.0")])
async def test_the_changelogs_steps_lead_to_this_release_and_back(
    tmp_path, operator, old_release, release
):
    source, old_image = old_release
    (upgrade,) = read_commands(release, "Compose")
    async with old_application(operator, tmp_path, source) as application:
        operator.check_out(ROOT)
        for image in (IMAGE, old_image):
            operator.set_image(image)
            operator.run(upgrade)
            assert operator.images() == {image}
            await application.until_working()
