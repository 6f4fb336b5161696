"""One simulated deployment: the hosts of the store, and ddq's servers and schedulers."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import importlib.metadata
import math
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import cache
from typing import Any
from unittest import mock

from redis.asyncio.connection import AbstractConnection

from chaos.simulation import libraries, rpc
from chaos.simulation.host import DiskProbe, Host
from chaos.simulation.machine.loop import Loop, Process
from chaos.simulation.machine.network import Network
from chaos.simulation.outcome import Line
from chaos.simulation.plan import Moment
from chaos.simulation.setup import Setup
from chaos.simulation.store import sentinel, valkey
from chaos.simulation.store.engine import Engine
from ddq.config import Settings
from ddq.scheduler import Scheduler
from ddq.server.delivery.notifier import ReadyNotifier
from ddq.server.services.queue import QueueService
from ddq.store.runtime.health import watch_store
from ddq.store.runtime.open import Store, open_store
from ddq.store.schema.scripts import Script
from ddq.store.term import Stamp
from ddq.store.topology import open_topology
from ddq.store.topology.url import parse_store_url
from ddq.telemetry.health import Health
from ddq.telemetry.metrics import Metrics

EPOCH_S = 1_800_000_000
"""The wall clock's time when the virtual clock shows 0."""
_version = cache(importlib.metadata.version)
CANCEL_ROUNDS_COUNT = 10


class Entropy:
    """Random bytes and numbers that are the same in each run; see ddq.base.entropy.Entropy."""

    def __init__(self, seed: str) -> None:
        self._random = random.Random(seed)

    def token(self, size_bytes: int) -> bytes:
        """Return the next bytes."""
        return self._random.randbytes(size_bytes)

    def random(self) -> float:
        """Return the next number."""
        return self._random.random()


class World:
    """Use ``simulated`` to get a World.

    Attributes:
        url, settings, scripts: those of the servers and schedulers that start from now on.
        processes: the newest process of each server, scheduler and client. Its host is its name.
        clock_errors_s: how far the clock of each host is ahead.
        stops: for each scheduler, the event that SIGTERM sets.
        listeners: each is called at every Moment.
    """

    def __init__(self, engine: Engine, setup: Setup, seed: int) -> None:
        self.engine, self.setup, self.seed, self.loop = engine, setup, seed, Loop()
        self.network = Network(self.loop, seed, setup.delays_s)
        self.ips = [f"10.0.0.{number + 1}" for number in range(setup.hosts_count)]
        self.url = f"sentinel://{','.join(f'{ip}:{sentinel.PORT}' for ip in self.ips)}/main"
        self.settings = Settings(
            data_nodes=",".join(f"{ip}:{valkey.PORT}" for ip in self.ips),
            durability=setup.durability,
            leader_lease_ms=round(1_000 * setup.leader_lease_s),
        )
        self.scripts: Mapping[str, Script] | None = None
        self.timeline: list[Line] = []
        self.listeners: list[Callable[[Moment], object]] = []
        self.connections: list[AbstractConnection] = []
        self.hosts: list[Host] = []
        self.processes: dict[str, Process] = {}
        self.clock_errors_s: defaultdict[str, float] = defaultdict(float)
        self._mains: dict[str, Callable[[], Coroutine[Any, Any, object]]] = {}
        self.stops: dict[str, asyncio.Event] = {}
        self._schedulers: dict[str, Metrics] = {}
        self._entropies: dict[str, Entropy] = {}

    def tell(self, who: str, what: str) -> None:
        """Add an event to the timeline."""
        self.timeline.append(Line(self.loop.now_s, f"{who} {what}"))

    def signal(self, moment: Moment) -> None:
        """Call the listeners, in the process of the simulation itself."""
        for listener in self.listeners:
            self.loop.system.soon(listener, moment)

    def run_id(self, name: str) -> str:
        """Return the run id of a process."""
        return hashlib.sha256(f"{self.seed} {name}".encode()).hexdigest()[:40]

    def wall_s(self, host: str) -> float:
        """Return the time on a host's clock."""
        return EPOCH_S + self.loop.now_s + self.clock_errors_s[host]

    @property
    def entropy(self) -> Entropy:
        """Return the random source of the running process."""
        name = self.loop.current.name
        if name not in self._entropies:
            self._entropies[name] = Entropy(f"{self.seed} {name}")
        return self._entropies[name]

    # The store

    @property
    def stamp(self) -> Stamp:
        """Return the newest stamp that any node has."""
        return max((host.stamp for host in self.hosts), key=lambda each: (each.term, each.count))

    @property
    def named(self) -> Host:
        """Return the host that the Sentinel with the newest epoch names."""
        sentinels = [host.sentinel for host in self.hosts]
        newest = max(sentinels, key=lambda each: (each.process.is_alive, each.config_epoch))
        return self.host(newest.named[0])

    @property
    def leader(self) -> Host:
        """Return the host whose running or last process has led the newest term, else ``named``."""
        run_id = self.stamp.leader
        return next((host for host in self.hosts if host.node.run_id == run_id), None) or self.named

    @property
    def is_whole(self) -> bool:
        """Return whether the named node leads, and every other node is in sync and in its term."""
        leader, stamp = self.named, self.stamp
        others = [host.node for host in self.hosts if host is not leader]
        in_sync = all(n.source == leader.address and n.upstream.state == "up" for n in others)
        downstream = leader.node.downstream
        heard = {each.address for each in downstream.online() if downstream.lag_s(each) <= 2}
        in_sync = in_sync and len(heard) == len(others)
        in_term = all(host.is_intact and host.stamp.term == stamp.term for host in self.hosts)
        has_term = not self.setup.has_terms or (in_term and stamp.leader == leader.node.run_id)
        is_open = all(host.is_open for host in self.hosts)
        return is_open and in_sync and has_term and leader.node.source is None

    def host(self, ip: str) -> Host:
        """Return the host with this address."""
        return self.hosts[self.ips.index(ip)]

    # ddq's processes

    def start(
        self, name: str, main: Callable[[], Coroutine[Any, Any, object]] | None = None
    ) -> None:
        """Start a process on a host of its own, or start it again."""
        self._mains[name] = main or self._mains[name]
        self.processes[name] = self.network.add(name, name)
        self.processes[name].start(self._mains[name]())

    @property
    def led_counts(self) -> Counter[str]:
        """Return how many shards each running scheduler believes that it leads."""
        return +Counter(
            {
                name: round(gauge.samples[0].value)
                for name, metrics in sorted(self._schedulers.items())
                for gauge in metrics.shards_led.collect()
                if self.processes[name].runs
            }
        )

    def open_store(self, url: str = "", metrics: Metrics | None = None, **changes: Any) -> Store:
        """Return a store for the running process, of which no loop runs yet."""
        topology = open_topology(parse_store_url(url or self.url))
        settings = replace(self.settings, **changes)
        return open_store(
            topology, settings, scripts=self.scripts, entropy=self.entropy, metrics=metrics
        )

    async def run_server(self) -> None:
        """Run the loops and the services of ``ddq serve``."""
        store = self.open_store()
        service = QueueService(store, ReadyNotifier(store.hints))
        health = Health()
        health.started()
        rpc.serve(self.network, store, service, health)
        await _run_loops(store, health, service.workers.run())

    async def run_scheduler(self) -> None:
        """Run the loops of ``ddq scheduler``."""
        # By default all stores share their metrics, and led_counts could not tell them apart.
        store = self.open_store(metrics=Metrics())
        scheduler, self._schedulers[self.loop.current.name] = Scheduler(store), store.metrics
        process, stop = self.loop.current, asyncio.Event()
        self.stops[process.name] = stop

        async def run_and_exit() -> None:
            await scheduler.run(stop)
            self.loop.system.soon(process.kill)

        await _run_loops(store, Health(), run_and_exit(), scheduler.worker_gauges.run())

    def exit(self, status: int) -> None:
        """Stand in for ``os._exit``, which would end the search instead of a simulated process."""
        process = self.loop.current

        def crash() -> None:
            if process.is_alive:
                process.kill()
                raise ChildProcessError(f"{process.name} exits with status {status}")

        # Raised in the process itself, the error could be caught by ddq.
        self.loop.system.soon(crash)

    def close(self) -> None:
        """Kill every process, and let their tasks end."""
        stores = [p for host in self.hosts for p in (host.node.process, host.sentinel.process)]
        for process in (*stores, *self.processes.values()):
            process.kill()
        # A cancelled task may start another task, such as the withdrawal of its leases.
        for _ in range(CANCEL_ROUNDS_COUNT):
            for task in asyncio.all_tasks(self.loop):
                task.cancel()
            self.loop.run(self.loop.now_s + 1.0 / CANCEL_ROUNDS_COUNT)
        # A killed process closes nothing, and redis-py warns when it finds an open connection.
        for connection in self.connections:
            if connection.is_connected:
                self.loop.finish(connection.disconnect(nowait=True))
        left = asyncio.all_tasks(self.loop)
        self.loop.close()
        # The garbage collector would end such a task at a random time, with an error.
        assert not left, f"tasks outlive the simulation: {left}"


async def _run_loops(store: Store, health: Health, *own: Coroutine[Any, Any, object]) -> None:
    loops = store.pool.topology.run(), store.hints.run(), watch_store(store, health), *own
    async with asyncio.TaskGroup() as group:
        for each in loops:
            group.create_task(each)


async def _do_nothing(*_: object) -> None:
    pass


@contextmanager
def simulated(engine: Engine, setup: Setup, seed: int) -> Iterator[World]:
    """Yield a store whose hosts have just started. Meanwhile, this process's time is virtual."""
    engine.clear()
    world = World(engine, setup, seed)
    loop = world.loop
    create = AbstractConnection.__init__

    def remember(connection: AbstractConnection, **options: Any) -> None:
        create(connection, **options)
        world.connections.append(connection)

    stand_ins = {
        **libraries.stand_ins(world.network),
        "redis.asyncio.connection.AbstractConnection.__init__": remember,
        "time.time": lambda: world.wall_s(loop.current.host),
        "time.time_ns": lambda: int(time.time() * 1e6) * 1_000,
        "time.monotonic_ns": lambda: math.floor(loop.now_s * 1e9),
        **dict.fromkeys(("time.monotonic", "time.perf_counter"), loop.time),
        "time.clock_gettime": lambda _: loop.now_s,
        "ddq.client.rpc.clock.SystemTiming.monotonic_s": loop.time,
        "ddq.store.worker_directory.monotonic": loop.time,
        "ddq.server.workers.tracker.monotonic": loop.time,
        "os._exit": world.exit,
        "secrets.token_bytes": lambda count: world.entropy.token(count),  # noqa: PLW0108
        "ddq.base.entropy.SystemEntropy.token": lambda _, count: world.entropy.token(count),
        "ddq.base.entropy.SystemEntropy.random": lambda _: world.entropy.random(),
        "ddq.node.guard.self_check.DiskProbe": lambda data: DiskProbe(world.host(data.name)),
        # redis-py reads its version from disk for each connection.
        "importlib.metadata.version": _version,
        # It only logs a lack of space.
        "ddq.node.guard.joining.watch_first_sync": _do_nothing,
    }
    loop.set_exception_handler(lambda *_: None)
    with ExitStack() as stack:
        # A collection would run finalizers at any moment.
        stack.callback(gc.enable if gc.isenabled() else gc.disable)
        gc.disable()
        for name, stand_in in stand_ins.items():
            stack.enter_context(mock.patch(name, stand_in))
        stack.callback(world.close)
        world.hosts += [Host(world, ip) for ip in world.ips]
        yield world
