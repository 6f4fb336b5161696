"""A deployment of deploy/compose beside others, with secrets of its own."""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

from tools.repo import ROOT

BIN = Path(sys.executable).parent
TIMEOUT_S = 240.0
PUBLISHED = (
    "DDQ_PUBLISH", "DDQ_PUBLISH_CONSOLE", "DDQ_PUBLISH_METRICS", "DDQ_PUBLISH_SCHEDULER_METRICS",
)  # fmt: skip
"""Variables of the ports that a deployment publishes."""


def with_compose(folder: Path) -> dict[str, str]:
    """Variables with which `docker compose` works: by the plugin of Docker, or one in this folder.

    The second is what `make test-docker` installs where the first is missing.
    """
    plugin = subprocess.run(["docker", "compose", "version"], capture_output=True, check=False)
    if plugin.returncode == 0:
        return {}
    installed = ROOT / ".tools/compose/bin/docker-compose"
    if not installed.exists():
        missing = "Docker Compose is missing: run `make test-docker`, which installs it"
        pytest.fail(missing, pytrace=False)
    link = folder / "docker/cli-plugins/docker-compose"
    link.parent.mkdir(parents=True, exist_ok=True)
    if not link.exists():
        link.symlink_to(installed)
    return {"DOCKER_CONFIG": str(folder / "docker")}


def copied(folder: Path, networks: int, networks_count: int = 10, source: Path = ROOT) -> None:
    """A copy of deploy/compose without secrets, in a network beside that of a deployment in use.

    Args:
        networks: the first of the networks of which it takes one, for tests that run beside others.
        source: the checkout to copy from.
    """
    hidden = shutil.ignore_patterns("secrets", ".env")
    shutil.copytree(source / "deploy/compose", folder, ignore=hidden, dirs_exist_ok=True)
    number = networks + secrets.randbelow(networks_count)
    for page in folder.glob("*.yaml"):
        page.write_text(re.sub(r"198\.18\.20\d\.", f"198.18.{number}.", page.read_text()))


def free_ports() -> int:
    """The first of two free ports of the loopback that follow each other."""
    while True:
        # Below the range of outgoing connections, which could take a port before Docker binds it.
        port = 10_000 + secrets.randbelow(10_000)
        with socket.socket() as first, socket.socket() as second, contextlib.suppress(OSError):
            first.bind(("127.0.0.1", port))
            second.bind(("127.0.0.1", port + 1))
            return port


@dataclass(frozen=True, slots=True)
class Composed:
    """A running deployment.

    Attributes:
        folder: a copy of deploy/compose, with secrets of its own.
        file: the name of its file there.
        project: the prefix of its containers, networks and volumes.
    """

    folder: Path
    file: str
    project: str

    def compose(self, *arguments: str) -> str:
        """What a command of Docker Compose prints; an error if it fails."""
        given = ("--project-name", self.project, "--file", str(self.folder / self.file))
        published = dict.fromkeys(PUBLISHED, "127.0.0.1:")
        known = {**published, **with_compose(self.folder)}
        return run("docker", "compose", *given, *arguments, **known)

    def start(self) -> None:
        """Starts what does not run, and waits until everything is healthy."""
        try:
            self.compose("up", "--detach", "--wait")
        except AssertionError:
            print(self.compose("logs", "--tail", "15"))
            raise

    def address(self, number: int = 1, service: str = "server", port: int = 50051) -> str:
        """Where a container of a service is reached from this machine."""
        return self.compose("port", "--index", str(number), service, str(port)).strip()

    def create_token(self, name: str, scope: str) -> Path:
        """A file with a new token."""
        access, token = self.folder / "secrets/server/access.json", self.folder / f"{name}.token"
        files = ("--access-file", str(access), "--out", str(token))
        self.ddq("token", "create", name, "--scope", scope, *files)
        return token

    def ddq(self, *arguments: str, token: Path | None = None, server: int = 1) -> str:
        """What ddq prints, as a client with this token."""
        known: dict[str, str] = {}
        if token is not None:
            known = {
                "DDQ_ADDRESS": self.address(server),
                "DDQ_TLS_CA": str(self.folder / "secrets/ca.pem"),
                "DDQ_TOKEN_FILE": str(token),
            }
        return run(str(BIN / "ddq"), *arguments, **known)


def run(*command: str, **environment: str) -> str:
    """What a command prints; its errors are part of the failure."""
    done = subprocess.run(
        command,
        env={**_clean(os.environ), **environment},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, f"{command}: {done.stdout}\n{done.stderr}"
    return done.stdout


def _clean(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if not name.startswith("DDQ_")}


@contextlib.contextmanager
def composed(scratch: Path, file: str, networks: int) -> Iterator[Composed]:
    """The deployment of a file, prepared; taken down with its volumes at the end."""
    folder = scratch / "compose"
    copied(folder, networks)
    run(str(folder / "prepare.sh"))
    deployment = Composed(folder, file, f"ddq-test-{secrets.token_hex(4)}")
    try:
        yield deployment
    finally:
        deployment.compose("down", "--volumes", "--timeout", "5")
