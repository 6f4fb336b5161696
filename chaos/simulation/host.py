"""A host of the store, with its disk, its data node, the node's real guard and its Sentinel."""

from __future__ import annotations

import asyncio
import math
from functools import lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from chaos.simulation.machine.disk import Disk
from chaos.simulation.machine.network import End
from chaos.simulation.plan import Moment
from chaos.simulation.store import sentinel, valkey
from chaos.simulation.store.protocol import Session
from chaos.simulation.store.sentinel import Sentinel, SentinelFile
from chaos.simulation.store.valkey import Folder, Setting, Valkey
from ddq.node.guard.access import Access, Sentinels
from ddq.node.guard.joining import Joining
from ddq.node.guard.state import term_of
from ddq.node.local.config import DEFAULTS, Directives
from ddq.node.local.hidden import HiddenServer
from ddq.store.sickness import SLOW_S, Sickness
from ddq.store.term import Stamp

if TYPE_CHECKING:
    from chaos.simulation.world import World

START_S = 0.3
"""The time that a data node takes to start, and to load its data."""
KEEPER_S = 1.0
"""The time after which the keeper replaces a guard that has died."""
_MOMENTS = {
    "promotes": Moment.PROMOTION,
    "promises": Moment.FENCE,
    "leads term": Moment.TERM,
    "begins a full copy": Moment.COPY,
    "has loaded its copy": Moment.LOADED,
}


class Host:
    """A machine as the runbook sets it up. Its processes run until a fault stops them."""

    def __init__(self, world: World, ip: str) -> None:
        self._world, self.ip, self.address = world, ip, (ip, valkey.PORT)
        self.disk, self.folder = Disk(), Folder()
        self.sentinel_disk = self.disk if world.setup.shares_disk else Disk()
        ids = {(each, sentinel.PORT): world.run_id(f"sentinel {each}") for each in world.ips}
        nodes = [(each, valkey.PORT) for each in world.ips]
        own_id = ids.pop((ip, sentinel.PORT))
        self._sentinel_file = SentinelFile(own_id, nodes[0], nodes, ids, world.setup.down_after_s)
        self.config = {
            "aof-use-rdb-preamble": "no" if world.setup.rewrites_copy else "yes",
            "min-replicas-to-write": str(len(world.ips) // 2),
        }
        self.folder.source = None if nodes[0] == self.address else nodes[0]
        self.start_sentinel()
        self.start_node(is_first=True)

    @property
    def stamp(self) -> Stamp:
        """Return the stamp in the node's memory, or on its disk if the node is down."""
        return _stamp((self.node.data if self.node.process.is_alive else self.folder.data).stamp)

    @property
    def is_open(self) -> bool:
        """Return whether the data node has opened its port."""
        return self.address in self._world.network.listeners

    @property
    def is_intact(self) -> bool:
        """Return whether the node has every write that it has acknowledged; see Stamp.lists."""
        return self.is_open and self.stamp.lists(self.node.run_id)

    @property
    def is_sick(self) -> bool:
        """Return whether the disk has a fault."""
        disk = self.disk
        return not disk.creates_files or disk.end_s(now_s := self._world.loop.now_s, 2) > now_s

    def command(self, *words: object) -> object:
        """Run a command on the data node, as an operator on the host does."""
        return self.node.execute(self._console, tuple(map(str, words)))

    def order_failover(self, *words: str) -> None:
        """Send SENTINEL FAILOVER to the host's Sentinel."""
        order = ("SENTINEL", "FAILOVER", sentinel.MASTER_NAME, *words)
        self.sentinel.process.later(0.0, self.sentinel.execute, self._console, order)

    def _tell(self, name: str, what: str) -> None:
        self._world.tell(name, what)
        if moment := next((_MOMENTS[verb] for verb in _MOMENTS if what.startswith(verb)), None):
            self._world.signal(moment)

    def start_sentinel(self) -> None:
        """Start the Sentinel from its file."""
        world, name = self._world, f"sentinel {self.ip}"
        self.sentinel = Sentinel(
            world.network,
            world.network.add(name, self.ip),
            self.sentinel_disk,
            self._sentinel_file,
            wall_s=partial(world.wall_s, self.ip),
            tell=partial(self._tell, name),
        )
        self.sentinel.listen()

    def start_node(self, *, is_first: bool = False) -> None:
        """Start ``ddq node``, or else a bare server in the role that its file gives it."""
        world, setup, name = self._world, self._world.setup, f"node {self.ip}"
        wall_s, tell = partial(world.wall_s, self.ip), partial(self._tell, name)
        setting = Setting(world.engine, self.folder, self.config, setup.copy_s, wall_s, tell)
        process, run_id = (
            world.network.add(name, self.ip),
            world.run_id(f"{name} {world.loop.now_s}"),
        )
        node = self.node = Valkey(world.network, process, self.disk, setting, run_id)
        self._console = Session(End(world.network, process, self.address))
        self.guard = world.network.add(f"guard {self.ip}", self.ip)
        # The keeper ends the guard with the server.
        process.on_exit.append(lambda: self.guard.kill())  # noqa: PLW0108 - the guard is replaced
        if is_first:
            # The empty nodes then need no full copy.
            node.lineage = world
        if setup.has_terms:
            self._joining = self._new_joining()
            self.guard.start(self._join(is_first=is_first))
        elif is_first:
            self._open_bare()
        else:
            node.process.later(START_S, self._open_bare)

    def _open_bare(self) -> None:
        self.node.follow(self.folder.source)
        self.node.listen()

    def _new_joining(self) -> Joining:
        ips, directives = self._world.ips, Directives(DEFAULTS)
        sentinels = Sentinels([(ip, sentinel.PORT) for ip in ips], sentinel.MASTER_NAME)
        return Joining(
            own=f"{self.ip}:{valkey.PORT}",
            peers=[f"{ip}:{valkey.PORT}" for ip in ips],
            data=Path(self.ip),
            directives=directives,
            access=Access(directives, None, sentinels, (None, None)),
            stored_promise=term_of(self.folder.user) or 0,
        )

    async def _join(self, *, is_first: bool) -> None:
        joining, server = self._joining, _HiddenServer(self)
        if not is_first:
            await asyncio.sleep(START_S)
        elif self.ip == self._world.ips[0]:
            await joining.stamp_first(server)
        await joining.until_joinable()
        await joining.prepare(server)
        self.folder.user = self.node.config["masteruser"]
        self.node.listen()
        self.node.tell("opens its port")
        await joining.guard(is_first=True)

    def replace_guard(self) -> None:
        """Kill the guard of a running node. The keeper starts another guard."""
        self.guard.kill()
        guard = self.guard = self._world.network.add(self.guard.name, self.ip)
        guard.hold(self._world.loop.now_s + KEEPER_S)
        guard.start(self._joining.guard(is_first=False))


@lru_cache(64)
def _stamp(words: tuple[bytes, ...]) -> Stamp:
    return Stamp.parse(list(words))


class _HiddenServer(HiddenServer):
    """The node as its gate reaches it, before its port is open."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def info(self) -> dict[str, Any]:
        return {"loading": 0}

    async def call(self, command: str | bytes | int, *arguments: str | bytes | int) -> Any:
        return self._host.command(command, *arguments)

    async def write(self, *command: str | int) -> None:
        config = self._host.node.config
        limit, config["min-replicas-to-write"] = config["min-replicas-to-write"], "0"
        await self.call(*command)
        config["min-replicas-to-write"] = limit


class DiskProbe:
    """Stands in for the guard's DiskProbe, which uses a thread and real files."""

    def __init__(self, host: Host) -> None:
        self._host, self._began_s, self._ends_s = host, -math.inf, -math.inf
        self.promise: int | None = None
        self.error = ""

    async def run(self) -> Sickness | None:
        """See DiskProbe.run."""
        disk, now_s = self._host.disk, asyncio.get_running_loop().time()
        if self._ends_s <= now_s:
            if not disk.creates_files:
                return Sickness.NO_PROMISE
            self.promise = term_of(self._host.folder.user)
            self._began_s, self._ends_s = now_s, disk.end_s(now_s, 2)
        await asyncio.sleep(min(SLOW_S, self._ends_s - now_s))
        return Sickness.SLOW_DISK if self._ends_s > self._began_s + SLOW_S else None
