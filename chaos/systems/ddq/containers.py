"""The processes of ddq, and Toxiproxy, in containers beside the cluster's hosts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from chaos.clusters.docker.cluster import (
    DDQ,
    HARNESS_ENV,
    HARNESS_VOLUMES,
    PYTHON,
    ContainerCluster,
    DockerCluster,
    DockerShardedCluster,
)
from chaos.clusters.docker.container import at
from chaos.clusters.process.launch import Child
from chaos.faults.links import TOXIPROXY_ENV, Toxiproxy
from chaos.systems.ddq.options import SystemOptions
from chaos.systems.ddq.process import Launcher
from chaos.systems.ddq.processes import ProcessSystem

_TOXIPROXY = Path("/usr/local/bin/toxiproxy-server")
_TOXIPROXY_LAST = 190
_TOXIPROXY_HOST = "proxies"
_TOXIPROXY_SYSCTLS = {"net.ipv4.tcp_syn_retries": "1"}
"""A proxy accepts nothing while it connects upstream, and a dead container answers no SYN. With the
default retries, the proxy would stay blocked for up to a minute after that container is back."""


class DockerSystem(ProcessSystem):
    """``ddq serve`` and ``ddq scheduler``, each in a container with an address of its own.

    Args:
        folder: where logs go; below the cluster's own folder or beside it.
    """

    def __init__(
        self,
        cluster: DockerCluster | DockerShardedCluster,
        folder: Path,
        options: SystemOptions,
        *,
        maps: Mapping[str, Mapping[str, str]] | None = None,
    ) -> None:
        self._containers = cluster
        super().__init__(cluster, folder.absolute(), options, maps=maps)

    def _program(self, name: str, failpoint: Path | None) -> list[str]:
        arguments = self._options.python(name, failpoint)
        return [PYTHON, *arguments] if arguments else [DDQ]

    def _launcher(self, name: str, ip: str) -> Launcher:
        harnessed = (
            bool(self._options.mutation) or self._options.failpoints or self._options.loses_replies
        )

        async def launch(
            command: Sequence[str], *, log: Path, cwd: Path, env: Mapping[str, str] | None = None
        ) -> Child:
            return await self._containers.launch_in(
                name,
                command,
                log=log,
                folder=cwd,
                env={**(env or {}), **(HARNESS_ENV if harnessed else {})},
                volumes=HARNESS_VOLUMES if harnessed else [],
                **at(self._containers.engine, self._containers.prefix, ip),
            )

        return launch

    @property
    def ips(self) -> list[str]:
        """Where connections come from that do not go through Toxiproxy."""
        return [process.ip for process in (*self.apis, *self.schedulers)]


class DockerToxiproxy(Toxiproxy):
    """A Toxiproxy on a host of its own, whose firewall can cut off single proxies."""

    def __init__(self, cluster: ContainerCluster, folder: Path) -> None:
        self.ip = cluster.net.ip(_TOXIPROXY_LAST)
        self._containers = cluster
        super().__init__(_TOXIPROXY, self.ip, folder.absolute())

    async def _launch(self, command: Sequence[str], log: Path) -> Child:
        await self._containers.hosts.add(_TOXIPROXY_HOST, [self.ip], {}, _TOXIPROXY_SYSCTLS)
        return await self._containers.launch_in(
            "toxiproxy",
            command,
            log=log,
            env=TOXIPROXY_ENV,
            folder=log.parent,
            network_mode=self._containers.hosts.network_of(_TOXIPROXY_HOST),
        )


async def launch_relay(cluster: ContainerCluster, ip: str, arguments: Sequence[str]) -> Child:
    """Run the relay of a primary endpoint in a container at this address."""
    return await cluster.launch_in(
        "endpoint",
        [PYTHON, *arguments],
        log=cluster.folder / "endpoint.log",
        **at(cluster.engine, cluster.prefix, ip),
    )
