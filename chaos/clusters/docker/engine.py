"""Calls the container engine from asyncio. Everything that a run creates has the run's label."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import getpass
import hashlib
import logging
import os
import platform
import secrets
import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, ParamSpec, TypeVar

import docker
import docker.errors
import docker.types
import requests.exceptions

from chaos.clusters import ClusterError, NotAvailableError
from chaos.clusters.docker.net import ContainerNet

# The run that a container, network or volume belongs to: the number of its net, whose lock
# shows whether the run is alive; see net.py.
RUN_LABEL = "ddq.chaos.run"
# Engines are shared; cleanup must skip the objects of other users and machines.
OWNER_LABEL = "ddq.chaos.owner"
SOURCE_LABEL = "ddq.source"

IMAGE = "ddq-chaos:local"
_TIMEOUT_S = 60
_PROBE_TIMEOUT_S = 10
_WORKERS = 8
_UNREACHABLE = (
    "this machine cannot reach the engine's containers, as with a rootless or remote engine; use "
    "Docker Engine on this machine"
)
_INSTALL = "install Debian's docker.io and iptables and start dockerd as root"

_log = logging.getLogger(__name__)

P = ParamSpec("P")
R = TypeVar("R")


def owner() -> str:
    """Return the current user and machine."""
    return f"{getpass.getuser()}@{socket.gethostname()}"


def why_unreachable() -> str | None:
    """Return why the engine's containers cannot be reached; None if they can, or without engine."""
    if platform.system() != "Linux":
        return f"the addresses of containers cannot be reached from {platform.system()}; use Linux"
    try:
        with contextlib.closing(docker.from_env(timeout=_PROBE_TIMEOUT_S)) as client:
            if client.info().get("OperatingSystem") == "Docker Desktop":
                return "Docker Desktop hides the addresses of containers; use Docker Engine"
            return None if _shares_our_network(client) else _UNREACHABLE
    except docker.errors.APIError as error:
        return f"the container engine refuses: {error.explanation}"
    except (docker.errors.DockerException, requests.exceptions.RequestException):
        return None


def _shares_our_network(client: Any) -> bool:
    """Return whether the gateway of a new network is an address of this process's own machine."""
    net = ContainerNet.take(Path(os.devnull))
    with contextlib.ExitStack() as stack:
        stack.callback(net.release)
        labels = {RUN_LABEL: str(net.number), OWNER_LABEL: owner()}
        name = f"ddq-chaos-{net.number}-{secrets.token_hex(3)}"
        stack.callback(create_network(client, name, net, labels).remove)
        try:
            socket.create_server((net.watcher_ip, 0)).close()
        except OSError:
            return False
    return True


def create_network(client: Any, name: str, net: ContainerNet, labels: Mapping[str, str]) -> Any:
    """Create a run's network, whose containers cannot reach any other network."""
    pool = docker.types.IPAMPool(subnet=net.subnet, gateway=net.watcher_ip)
    ipam = docker.types.IPAMConfig(pool_configs=[pool])
    return client.networks.create(name, driver="bridge", internal=True, labels=labels, ipam=ipam)


def why_unavailable(image: str = IMAGE) -> str | None:
    """Return why containers cannot be used here, with the remedy; None if they can."""
    if why := why_unreachable():
        return why
    try:
        with contextlib.closing(docker.from_env(timeout=_TIMEOUT_S)) as client:
            found = client.images.get(image)
    except docker.errors.ImageNotFound:
        return f"there is no image {image}; run `make image`"
    except (docker.errors.DockerException, requests.exceptions.RequestException) as error:
        denied = "Permission denied" in str(error)
        return f"no container engine answers; {'join the group docker' if denied else _INSTALL}"
    if found.labels.get(SOURCE_LABEL) != source_digest():
        return f"the image {image} holds another ddq than this folder; run `make image`"
    return None


def source_digest() -> str:
    """The digest of what tools/image.sh builds in: over the package's files, as sha256sum does.

    An image that was built before the last change would let yesterday's code pass today.
    """
    root = Path(__file__).parents[3]
    files = (path for path in (root / "ddq").rglob("*") if path.is_file())
    names = sorted(
        str(path.relative_to(root)) for path in files if path.suffix not in {".pyc", ".so"}
    )
    lines = (
        f"{hashlib.sha256((root / name).read_bytes()).hexdigest()}  {name}\n" for name in names
    )
    return hashlib.sha256("".join(lines).encode()).hexdigest()


class Engine:
    """The engine as one run uses it.

    Args:
        run: the number of the run's net.

    Raises:
        NotAvailableError: no engine responds.
    """

    def __init__(self, run: int) -> None:
        try:
            self.client = docker.from_env(timeout=_TIMEOUT_S)
            self.client.ping()
        except (docker.errors.DockerException, requests.exceptions.RequestException):
            raise NotAvailableError(f"no container engine answers; {_INSTALL}") from None
        self.labels = {RUN_LABEL: str(run), OWNER_LABEL: owner()}
        # The Docker library blocks, and the default executor has too few threads for a cluster.
        self._threads = concurrent.futures.ThreadPoolExecutor(_WORKERS, "engine")

    async def call(self, function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a call of the Docker library in a thread.

        Raises:
            ClusterError: the engine rejected the call, or did not respond.
        """
        loop = asyncio.get_running_loop()
        try:
            return await loop.run_in_executor(self._threads, lambda: function(*args, **kwargs))
        except docker.errors.APIError as error:
            raise ClusterError(f"the container engine refuses: {error.explanation}") from None
        except requests.exceptions.RequestException as error:
            raise ClusterError(f"the container engine does not answer: {error}") from None

    async def remove_all(self) -> None:
        """Removes whatever this run made."""
        await remove(self, self.labels)

    def close(self) -> None:
        """Stop the threads and close the connection."""
        self._threads.shutdown(wait=False)
        self.client.close()


async def remove(engine: Engine, labels: Mapping[str, str]) -> list[str]:
    """Removes containers, networks and volumes with these labels; returns a line for each."""
    client = engine.client
    having: dict[str, Any] = {"label": [f"{name}={value}" for name, value in labels.items()]}
    containers = await engine.call(
        client.containers.list, all=True, filters=having, ignore_removed=True
    )
    # Containers go first, because a network or a volume cannot be removed while it is in use.
    await asyncio.gather(*(engine.call(_force, each) for each in containers))
    networks = await engine.call(client.networks.list, filters=having)
    volumes = await engine.call(client.volumes.list, filters=having)
    networks = [each for each in networks if await engine.call(_remove_network, each)]
    for each in volumes:
        await engine.call(_remove, each)
    return [
        *(f"container {each.name}" for each in containers),
        *(f"network {each.name}" for each in networks),
        *(f"volume {each.name}" for each in volumes),
    ]


def _remove(thing: Any) -> None:
    # Another run may sweep at the same time.
    with contextlib.suppress(docker.errors.NotFound):
        thing.remove()


def _remove_network(network: Any) -> bool:
    """Remove a network. Return False if the engine counts endpoints that the network does not have.

    Docker can miscount them (moby#42119). The leftover harms no run: each takes a free subnet.
    """
    try:
        _remove(network)
    except docker.errors.APIError as error:
        if "has active endpoints" not in str(error.explanation):
            raise
        try:
            network.reload()
        except docker.errors.NotFound:
            return True  # Another run has removed it.
        if network.attrs.get("Containers"):
            raise
        _log.warning(
            "Docker has miscounted the endpoints of the empty network %(name)s, and cannot remove "
            "it. Restart the Docker engine, and the next run removes the network",
            {"name": network.name},
        )
        return False
    return True


def _force(container: Any) -> None:
    try:
        container.remove(force=True, v=True)
    except docker.errors.NotFound:
        pass
    except docker.errors.APIError as error:
        # Another process is removing it.
        if error.status_code != 409:
            raise
