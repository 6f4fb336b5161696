"""A store in containers, with Sentinels or as a Cluster."""

from __future__ import annotations

import asyncio
import itertools
import os
import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from chaos.clusters import Ability, Cut, NodeKind, NotAvailableError, StoreNode
from chaos.clusters.docker.cleanup import sweep
from chaos.clusters.docker.container import ContainerChild, launch_container
from chaos.clusters.docker.engine import IMAGE, Engine, create_network, why_unavailable
from chaos.clusters.docker.hosts import Hosts
from chaos.clusters.docker.net import ContainerNet
from chaos.clusters.process import SentinelCluster, ShardedCluster
from chaos.clusters.process.launch import Child
from chaos.clusters.process.nodes import ProcessCluster

DDQ = "/opt/ddq/bin/ddq"
PYTHON = "/opt/ddq/bin/python"
# Seeded mutations and failpoints are not part of an image, so the harness is mounted.
_HARNESS = "/opt/harness"
HARNESS_ENV = {"PYTHONPATH": _HARNESS}
HARNESS_VOLUMES = [
    f"{Path(__file__).parents[3] / folder}:{_HARNESS}/{folder}:ro" for folder in ("chaos", "models")
]
# A link to the server that STORE selected when the image was built; see the Dockerfile.
_SERVER = Path("/usr/local/bin/store-server")
_FAKETIME = Path("/usr/local/lib/libfaketime.so.1")

# A small disk is a new, empty volume, so the node's first start copies its configuration there.
_WITH_CONFIG = '[ -e "$2" ] || cp "$1" "$2"; shift 2; exec "$@"'
_EMPTY = 'rm -rf "$1/appendonlydir" "$1"/*.rdb'
# A host's commands run as root, and the node must still own its files.
_COPY = 'rm -rf "$3/appendonlydir" && cp -a "$2/appendonlydir" "$3"'
_MIRROR = 'find "$3" -mindepth 1 -delete && cp -a "$2/." "$3"'
_NEWEST_PART = """
set -e
part=$(ls "$1"/appendonlydir/*.incr.aof 2>/dev/null | sort -V | tail -n 1)
[ -n "$part" ] || { echo "$1 has no append-only file to damage"; exit 1; }
size=$(stat -c %s "$part")
"""
_TRUNCATE = f"""{_NEWEST_PART}
gone=$(( size < $2 ? size : $2 ))
truncate -s $(( size - gone )) "$part"
echo "$gone"
"""
# As spoil_middle in chaos/clusters/process/disk.py.
_SPOIL = f"""{_NEWEST_PART}
spoilt=$(( size / 2 < $2 ? size / 2 : $2 ))
spoilt=$(( spoilt > 0 ? spoilt : 1 ))
middle=$(( (size - spoilt) / 2 ))
from=$(head -c "$middle" "$part" | grep -abx '[*][0-9]*\r' | tail -n 1 | cut -d: -f1)
dd if=/dev/zero of="$part" bs=1 count="$spoilt" seek="${{from:-0}}" conv=notrunc 2>/dev/null
echo "$spoilt"
"""
_FREE = 'rm -f "$1/filler"'
_ROOM = 'df --block-size=1 --output=avail "$1" | tail -n 1'
# As fill in chaos/clusters/process/disk.py.
_FILL = f"""
fallocate -l $(( $({_ROOM}) * 49 / 50 )) "$1/filler"
cat /dev/zero >>"$1/filler" 2>/dev/null; true
"""


class ContainerCluster(ProcessCluster):
    """Runs each node of a store in a container. A subclass adds the topology as its second base.

    Args:
        image: the image of every container; `STORE` chose its store when the image was built.
        folder, clocks, disk_bytes, options: passed on to the topology's class.

    Raises:
        NotAvailableError: there is no engine, or no image; the message says what to do.
    """

    net: ContainerNet
    _mutation: Sequence[str] = ()

    def __init__(
        self,
        *,
        image: str = IMAGE,
        folder: Path | None = None,
        clocks: bool = False,
        disk_bytes: int | None = None,
        **options: Any,
    ) -> None:
        if why := why_unavailable(image):
            raise NotAvailableError(f"{why}. CLUSTER=process needs no containers")
        self.image = image
        super().__init__(
            folder=folder, server=_SERVER, clocks=clocks, disk_bytes=disk_bytes, **options
        )
        self.engine = Engine(self.net.number)
        self.prefix = f"ddq-chaos-{self.net.number}-{secrets.token_hex(3)}"
        self.hosts = Hosts(self.engine, self.prefix, self.prefix, self.folder, image)
        self._names = itertools.count(1)
        # The most recent container of each program, by name.
        self._last: dict[str, ContainerChild] = {}
        self._closed = False

    def _take_net(self) -> ContainerNet:
        return ContainerNet.take(self.folder)

    @property
    def unavailable(self) -> Mapping[Ability, str]:
        """Return each missing ability, with the reason and the remedy."""
        reasons = {
            Ability.CLOCK: None if self._clocks else "the cluster was started without clocks=True",
            Ability.FULL_DISK: (
                None if self._disk_bytes else "the cluster was started without disk_bytes"
            ),
            Ability.POWER: "only local processes can lose power; use CLUSTER=process",
        }
        return {ability: why for ability, why in reasons.items() if why is not None}

    def _faketime(self) -> Path:
        """Return the path of libfaketime inside the image."""
        return _FAKETIME

    # Start and end.

    async def _start(self) -> None:
        await sweep(self.engine)
        await self._make_network()
        names = sorted({node.host for node in self.nodes})
        await asyncio.gather(*map(self._make_host, names))
        await super()._start()

    async def _make_network(self) -> None:
        engine = self.engine
        await engine.call(create_network, engine.client, self.prefix, self.net, engine.labels)

    async def _need_host(self, host: str) -> None:
        if host not in self.hosts:
            await self._make_host(host)

    async def _make_host(self, host: str) -> None:
        nodes = [node for node in self.nodes if node.host == host]
        mounts: dict[Path, str] = {}
        for node in nodes:
            if self._disk_bytes and node.kind is NodeKind.DATA:
                # Docker would create a missing mount point as root.
                self.config(node).parent.mkdir(parents=True, exist_ok=True)
                # The host's container mounts the volume too, so the data survives a node's death.
                mounts[self.config(node).parent] = await self._make_small_disk(node)
        await self.hosts.add(host, [node.ip for node in nodes], mounts)

    async def _make_small_disk(self, node: StoreNode) -> str:
        name = self._volume(node)
        await self.engine.call(
            self.engine.client.volumes.create,
            name,
            driver="local",
            driver_opts={
                "type": "tmpfs",
                "device": "tmpfs",
                "o": f"size={self._disk_bytes},uid={os.getuid()},gid={os.getgid()},mode=0755",
            },
            labels=self.engine.labels,
        )
        return name

    def _volume(self, node: StoreNode) -> str:
        return f"{self.prefix}-{node.name}"

    def _mount_small(self, folder: Path) -> None:
        """Do nothing: ``_make_host`` has mounted the small disk."""

    async def stop(self) -> None:
        """Removes everything that this run made; may be called at any time, and twice."""
        if self._closed:
            return
        self._closed = True
        try:
            await self.engine.remove_all()
        finally:
            # The containers are gone. This releases the addresses and a temporary folder.
            await super().stop()
            self.hosts.close()
            self.engine.close()

    # Processes.

    async def _run(self, node: StoreNode, command: Sequence[str]) -> None:
        await self._need_host(node.host)
        config = ["sh", "-c", _WITH_CONFIG, "sh", str(self.template(node)), str(self.config(node))]
        small = self._disk_bytes and node.kind is NodeKind.DATA
        clock = self._clock_of(node)
        self._children[node] = await self.launch_in(
            node.name,
            [*(config if small else []), *command],
            log=self.log(node),
            env=(clock.environment() if clock else {}) | (HARNESS_ENV if self._mutation else {}),
            volumes=[
                *([f"{self._volume(node)}:{self.config(node).parent}"] if small else []),
                *(HARNESS_VOLUMES if self._mutation else []),
            ],
            network_mode=self.hosts.network_of(node.host),
        )

    async def launch_in(
        self, name: str, command: Sequence[str], *, folder: Path | None = None, **options: Any
    ) -> Child:
        """Starts a program in a container of this run, in place of the last one of that name.

        See ``launch_container``.

        Args:
            folder: mounted in the container at the same path; by default the cluster's folder.
        """
        if name in self._last:
            # The old container keeps its IP address until the engine notices that it has exited.
            await self._last.pop(name).remove()
        self._last[name] = await launch_container(
            self.engine,
            # The engine releases a removed container's name only after a delay.
            f"{self.prefix}-{name}-{next(self._names)}",
            command,
            folder=folder or self.folder,
            image=self.image,
            **options,
        )
        return self._last[name]

    # Disks.

    async def _on_disk(self, node: StoreNode, script: str, *arguments: str) -> str:
        await self._need_host(node.host)
        folder = str(self.config(node).parent)
        return (await self.hosts.exec(node.host, script, folder, *arguments)).strip()

    async def empty_disk(self, node: StoreNode) -> None:
        """Removes the data of a node that is down; its configuration stays."""
        self._must_be_down(node)
        await self._on_disk(node, _EMPTY)

    async def copy_disk(self, node: StoreNode) -> None:
        """Copy the append-only files of a node, which may be running."""
        self._disk_copy(node).mkdir(exist_ok=True)
        await self._on_disk(node, _COPY, str(self.config(node).parent), str(self._disk_copy(node)))

    async def put_disk_back(self, node: StoreNode) -> None:
        """Replace the data of a node that is down with the copy that ``copy_disk`` made."""
        await self.empty_disk(node)
        await self._on_disk(node, _COPY, str(self._disk_copy(node)), str(self.config(node).parent))

    async def _mirror(self, node: StoreNode, source: Path, target: Path) -> None:
        await asyncio.to_thread(target.mkdir, exist_ok=True)
        await self._on_disk(node, _MIRROR, str(source), str(target))

    async def truncate_log(self, node: StoreNode, tail_bytes: int) -> int:
        """Cuts the end off the append-only file of a node that is down."""
        self._must_be_down(node)
        return int(await self._on_disk(node, _TRUNCATE, str(tail_bytes)))

    async def spoil_log(self, node: StoreNode, middle_bytes: int) -> int:
        """Writes zeros over the middle of the append-only file of a node that is down."""
        self._must_be_down(node)
        return int(await self._on_disk(node, _SPOIL, str(middle_bytes)))

    async def fill_disk(self, node: StoreNode) -> None:
        """Leaves no room for another byte on a data node's disk."""
        self._need(Ability.FULL_DISK)
        await self._on_disk(node, _FILL)

    async def free_disk(self, node: StoreNode) -> None:
        """Remove the file that fills the disk."""
        await self._on_disk(node, _FREE)

    async def free_disk_bytes(self, node: StoreNode) -> int:
        """Return the free space on the node's disk."""
        return int(await self._on_disk(node, _ROOM))

    # Network.

    async def cut(self, cuts: Sequence[Cut]) -> str:
        """Drops packets from now on; see ``Partition``."""
        return await self.hosts.drop(cuts)

    async def dropped_packets(self, name: str) -> int:
        """How many packets this partition has dropped."""
        return await self.hosts.dropped_packets(name)

    async def heal(self, name: str | None = None) -> None:
        """Lets packets through again: those of one partition, or all, cables included."""
        if not self._closed:
            await self.hosts.heal(name)

    async def unplug(self, host: str) -> None:
        """Disconnect a host from the other hosts and from clients; see ``Cable``."""
        await self.hosts.unplug(host)

    async def plug(self, host: str) -> None:
        """Reconnect a host, with its previous addresses."""
        await self.hosts.plug(host)

    def unplugged(self, host: str) -> bool:
        """Return whether the host is disconnected."""
        return self.hosts.unplugged(host)


class DockerCluster(ContainerCluster, SentinelCluster):
    """A master with its replicas, watched by Sentinels: two containers on each host."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        if self.uses_node:
            # ``ddq node`` refuses to start on a public address without a password.
            self.password = self.password or secrets.token_hex(8)

    @property
    def unavailable(self) -> Mapping[Ability, str]:
        """Return each missing ability, with the reason and the remedy."""
        return {**super().unavailable, **self._topology_lacks}

    def _program(self) -> list[str]:
        return [PYTHON, *self._mutation] if self._mutation else [DDQ]


class DockerShardedCluster(ContainerCluster, ShardedCluster):
    """A Cluster of three shards: three containers on each host."""

    _python = PYTHON

    @property
    def unavailable(self) -> Mapping[Ability, str]:
        """Return each missing ability, with the reason and the remedy."""
        return {**super().unavailable, **self._TOPOLOGY_LACKS}
