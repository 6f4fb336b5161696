"""Runs one drill on the simulation, and measures how long its loop stays silent after an error."""

from __future__ import annotations

import asyncio
import math
import traceback
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from prometheus_client import Gauge

import ddq
from chaos.drills.catalogue import DOWN_AFTER_S, SILENCE_MAX_S, StoreError
from chaos.drills.wire import ERROR_REPLIES, Wire
from chaos.simulation.machine.disk import Disk
from chaos.simulation.setup import Setup
from chaos.simulation.store.engine import Engine
from chaos.simulation.store.valkey import PORT, Folder, Setting, Valkey
from chaos.simulation.world import World, simulated
from ddq.config import Settings
from ddq.store.runtime.open import Store
from ddq.telemetry.metrics import Metrics

POLL_S = 0.05
ENDPOINT = ("10.0.1.1", PORT)
"""Leads to the first master, until a drill moves it."""
_LATENCY_S = 0.0005
_START_MAX_S = 10.0
_FUTILE_COMMANDS_COUNT = 1_500
"""A loop whose script does nothing may repeat it without a pause, which costs much real time."""
_DDQ = Path(ddq.__file__).parent


async def until(has_effect: Callable[[], object]) -> None:
    """Wait for an effect. ``play`` limits the wait."""
    while not has_effect():  # noqa: ASYNC110 - the store signals nothing
        await asyncio.sleep(POLL_S)


def gauge_value(gauge: Gauge, label: str) -> float | None:
    """Return a gauge's value for one label, or None if the gauge lacks the label."""
    samples = (sample for family in gauge.collect() for sample in family.samples)
    return next((each.value for each in samples if label in each.labels.values()), None)


class Outcome(NamedTuple):
    """How a drill ended.

    Attributes:
        errors_count: the number of injected errors; 0 if the loop never sent its request.
        silence_s: the time from the last error to the end of the drill.
        crash: the exception that ended the drill, if any, and where it was raised.
        pause_s, has_retried: see ``Wire``.
    """

    errors_count: int
    resumed: bool
    silence_s: float
    crash: str
    pause_s: float
    has_retried: bool


class Stage:
    """A healthy store of three hosts, and the process of ddq that a drill watches.

    Attributes:
        nodes, sentinels: the simulated servers of each host. The first node is the master.
    """

    def __init__(self, world: World, topology: str, error: StoreError, errors_count: int) -> None:
        self.world = world
        self.nodes = [host.node for host in world.hosts]
        self.sentinels = [host.sentinel for host in world.hosts]
        self._process = world.processes["ddq"] = world.network.add("ddq", "ddq")
        self.wire = Wire(world.network, self._process, error, errors_count)
        world.settings = Settings(
            data_nodes="3",
            durability="quorum" if world.setup.has_terms else "fast",
            store_timeout_ms=1_000,
            # The periodic scan would do the work of a retry that was never scheduled.
            sweep_interval_ms=3_600_000,
        )
        for node in self.nodes:
            node.scripted |= ERROR_REPLIES
        if topology == "endpoint":
            world.url = f"redis://{ENDPOINT[0]}:{PORT}"
            self.move_endpoint(self.nodes[0])
        elif topology == "cluster":
            world.url = f"cluster://{world.ips[0]}:{PORT}"
            _pose_as_cluster(*self.nodes[:2])

    def open(self, **settings: Any) -> Store:
        """Return a store of which no loop is running yet."""
        return self.world.open_store(metrics=Metrics(), **settings)

    def start(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        """Run a loop until the drill ends. An exception or a cancellation ends the drill."""
        task = self._process.start(work)
        task.add_done_callback(lambda _: self._process.is_alive and task.result())
        return task

    def call(self, *words: object) -> object:
        """Run a command on the first master, bypassing the wire."""
        return self.world.hosts[0].command(*words)

    def add_node(self, master: Valkey | None = None) -> Valkey:
        """Start an empty data node on a further host, which has no guard and no Sentinel."""
        world, ip = self.world, f"10.0.2.{len(self.nodes)}"
        process = world.processes[ip] = world.network.add(f"node {ip}", ip)
        wall_s, tell = partial(world.wall_s, ip), partial(world.tell, process.name)
        setting = Setting(world.engine, Folder(), {}, world.setup.copy_s, wall_s, tell)
        node = Valkey(world.network, process, Disk(), setting, world.run_id(ip))
        node.scripted |= ERROR_REPLIES
        node.follow(master.address if master else None)
        node.listen()
        self.nodes.append(node)
        return node

    def move_endpoint(self, node: Valkey) -> None:
        """Lead new connections to the endpoint to this node."""
        self.world.network.listeners[ENDPOINT] = (node.process, node.accept)

    def run(self, drill: Drill, silence_max_s: float) -> Outcome:
        """Run a drill until its loop has resumed, has crashed, or has been silent for too long."""
        loop, wire, playing, crash = self.world.loop, self.wire, self.start(drill(self)), ""

        def is_over() -> bool:
            is_futile = wire.has_retried and len(wire.passed) > _FUTILE_COMMANDS_COUNT
            return playing.done() or is_futile

        try:
            while not is_over() and loop.now_s < wire.injected_s + silence_max_s:
                loop.run(wire.injected_s + silence_max_s, is_over)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the drill's result
            crash = _describe(error)
        resumed, silence_s = playing.done() and not crash, loop.now_s - wire.injected_s
        return Outcome(
            wire.injected_count, resumed, silence_s, crash, wire.pause_s, wire.has_retried
        )


Drill = Callable[[Stage], Coroutine[Any, Any, None]]
"""Starts a loop, chooses the command that fails, and returns once the loop has had its effect."""


def play(
    engine: Engine,
    drill: Drill,
    errors: tuple[StoreError, int] = (StoreError.BROKEN, 0),
    topology: str = "terms",
    *,
    silence_max_s: float = SILENCE_MAX_S,
    is_supervised: bool = False,
) -> Outcome:
    """Run a drill in a new simulation.

    Args:
        errors: the kind and the number of the errors; see ``Wire``.
        topology: "terms" or "sentinel", for Sentinels with or without terms; "endpoint"; "cluster".
        is_supervised: whether the guards and Sentinels go on once the store is up. Otherwise the
            guards are paused, and each Sentinel only responds, with the state that the drill sets.
    """
    setup = Setup(
        has_terms=topology == "terms",
        down_after_s=DOWN_AFTER_S,
        copy_s=0.0,
        delays_s=(_LATENCY_S, _LATENCY_S),
    )

    with simulated(engine, setup, seed=0) as world:
        while not world.is_whole:
            assert world.loop.now_s < _START_MAX_S, "the simulated store did not start"
            world.loop.run(world.loop.now_s + POLL_S)
        for host in () if is_supervised else world.hosts:
            host.guard.hold(math.inf)
            host.sentinel.timer.cancel()
        return Stage(world, topology, *errors).run(drill, silence_max_s)


def _pose_as_cluster(first: Valkey, second: Valkey) -> None:
    """Let two nodes respond as the masters of a Cluster."""
    second.follow(None)
    owners = [[*each.address, each.run_id, []] for each in (first, second)]
    for node in (first, second):
        node.scripted |= {
            ("CLUSTER", "SLOTS"): [[0, 99, owners[0]], [100, 16_383, owners[1]]],
            ("CLUSTER", "LINKS"): [],
            ("CLUSTER", "INFO"): "cluster_state:ok\r\ncluster_current_epoch:1\r\n",
            ("CLUSTER", "NODES"): "".join(
                f"{own} {ip}:{port}@1 {'myself,' * (own == node.run_id)}master - 0 0 1 connected\n"
                for ip, port, own, _ in owners
            ),
        }


def _describe(error: BaseException) -> str:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    frames = traceback.extract_tb(error.__traceback__)
    # The innermost frames are often those of asyncio or redis-py.
    own = [each for each in frames if Path(each.filename).is_relative_to(_DDQ)]
    last = (own or frames)[-1]
    return f"{error!r} at {last.filename}:{last.lineno}"
