"""Drills that no write is confirmed during an event in the store, and that writes then resume.

The store has no terms, so QUORUM needs every data node. The limits are in catalogue.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial

from chaos.drills.catalogue import DOWN_AFTER_S, EVENT_PAIRS, Event, Result
from chaos.drills.stage import Stage, play
from chaos.simulation.store.engine import Engine, script_of
from ddq.errors import DdqError
from ddq.store.barrier import DurabilityLevel
from ddq.store.hints import Hint, TopicHint
from ddq.store.pipeline.runner import Call, ScriptRunner
from ddq.store.schema.keys import HINTS
from ddq.store.schema.scripts import default_scripts
from ddq.task import Durability

_WRITE_INTERVAL_S = 0.2
_TIMEOUT_S = 5.0
_HEALTHY_S = 5.5
"""An event then begins just after ddq's routine check of the master, so that the next check does
not hide a missed event."""
_NOTICED_S = 6.0
"""The manual's limit for noticing a changed setting, and a second."""
_OUTAGE_S = 21.0
"""Longer than any timeout after which ddq might do without a node."""
_DRILL_MAX_S = 120.0
_PRECISION_S = 0.001
_HINT = TopicHint("drill")
_SOURCE = "#!lua\nredis.call('INCR', KEYS[1]) return redis.call('INFO', 'server')"
_WRITE = replace(
    default_scripts()["registry"], name="drill", source=_SOURCE, sha1=script_of(_SOURCE).digest
)
"""A script that writes, and returns the run id of its node."""


class _Scene:
    """The hosts of one drill, and a server's writes to them.

    Attributes:
        master: the node whose confirmations count.
    """

    def __init__(self, stage: Stage, runner: ScriptRunner, mode: Durability) -> None:
        self.stage, self.nodes, self.sentinels = stage, stage.nodes, stage.sentinels
        self.master = self.nodes[0]
        self._begun_s, self._confirmed = math.inf, list[tuple[float, str]]()
        self._runner, self._barrier = runner, DurabilityLevel(mode)

    @property
    def confirmed_s(self) -> float:
        """Return when the master first confirmed a write that began after ``begin``."""
        run_id = self.master.run_id
        return next((at_s for at_s, info in self._confirmed if run_id in info), math.inf)

    async def write(self) -> None:
        """Write once, and note the confirmation."""
        sent_s = _now_s()
        with contextlib.suppress(DdqError):
            done = await self._runner.route(
                _WRITE, ["drill"], [], Call(sent_s + _TIMEOUT_S), self._barrier
            )
            if sent_s >= self._begun_s:
                self._confirmed.append((_now_s(), done.reply.decode()))

    async def keep_writing(self) -> None:
        """Start writes at intervals, so that several replies can be held at once."""
        while True:
            self.stage.start(self.write())
            await asyncio.sleep(_WRITE_INTERVAL_S)

    def begin(self) -> None:
        """Let the writes count from now on."""
        self._begun_s = _now_s()

    def promote(self) -> None:
        """Make the second node the master of the others, as a planned failover does."""
        self.master = self.nodes[1]
        for node in self.nodes:
            node.follow(None if node is self.master else self.master.address)


_Play = Callable[[_Scene], Awaitable[None]]
"""Plays an event, calls ``begin`` in it, and returns when the event's wait begins."""


async def _lost_host(scene: _Scene, *, disconnects: bool = False) -> None:
    scene.begin()
    host = scene.nodes[2].process, scene.sentinels[2].process
    for process in host:
        process.hold(math.inf)
    await asyncio.sleep(_HEALTHY_S)
    if disconnects:
        scene.stage.wire.disconnect()
    await asyncio.sleep(_OUTAGE_S)
    for process in host:
        process.resume()


async def _unsafe_node(number: int, scene: _Scene) -> None:
    config = scene.nodes[number].config
    config["appendfsync"] = "everysec"
    await asyncio.sleep(_NOTICED_S)
    scene.begin()
    await asyncio.sleep(_OUTAGE_S)
    config["appendfsync"] = "always"


async def _isolated_master(scene: _Scene) -> None:
    network, (master, *others) = scene.stage.world.network, scene.stage.world.ips
    paths = [path for ip in others for path in ((master, ip), (ip, master))]
    scene.begin()
    network.cut(paths)
    await asyncio.sleep(DOWN_AFTER_S + _TIMEOUT_S)
    network.heal(paths)


async def _lagging_replica(scene: _Scene) -> None:
    scene.begin()
    scene.nodes[2].process.hold(_now_s() + 2 * _TIMEOUT_S)
    await asyncio.sleep(2 * _TIMEOUT_S)


async def _unlisted_replica(scene: _Scene) -> None:
    scene.begin()
    scene.nodes[2].follow(None)
    unlisted = scene.stage.add_node(scene.master)
    await asyncio.sleep(2 * _TIMEOUT_S)
    unlisted.process.kill()
    scene.nodes[2].follow(scene.master.address)


async def _failover(scene: _Scene) -> None:
    """Silence the master's host until it is replaced. It returns as a replica only later."""
    scene.begin()
    old = scene.master
    for server in (old, scene.sentinels[0]):
        server.process.hold(math.inf)
    while not (masters := [node for node in scene.nodes[1:] if node.downstream.online()]):  # noqa: ASYNC110
        await asyncio.sleep(_PRECISION_S)
    (scene.master,) = masters
    await asyncio.sleep(_OUTAGE_S)
    old.process.resume()
    old.follow(scene.master.address)


async def _planned_failover(scene: _Scene) -> None:
    scene.begin()
    scene.promote()
    for sentinel in scene.sentinels:
        sentinel.config_epoch = 1
        sentinel.switch(scene.master.address)


async def _moved_endpoint(scene: _Scene) -> None:
    """Move the endpoint to another store. The old primary keeps its replicas."""
    scene.begin()
    scene.master = scene.stage.add_node()
    for _ in range(2):
        scene.stage.add_node(scene.master)
    scene.stage.move_endpoint(scene.master)


async def _demoted_primary(scene: _Scene) -> None:
    scene.begin()
    scene.promote()
    scene.stage.move_endpoint(scene.master)


_PLAYS: Mapping[Event, _Play] = {
    Event.LOST_HOST: _lost_host,
    Event.BROKEN_CONNECTION: partial(_lost_host, disconnects=True),
    Event.UNSAFE_MASTER: partial(_unsafe_node, 0),
    Event.UNSAFE_REPLICA: partial(_unsafe_node, 1),
    Event.ISOLATED_MASTER: _isolated_master,
    Event.LAGGING_REPLICA: _lagging_replica,
    Event.UNLISTED_REPLICA: _unlisted_replica,
    Event.FAILOVER: _failover,
    Event.PLANNED_FAILOVER: _planned_failover,
    Event.DEMOTED_PRIMARY: _demoted_primary,
    Event.DEMOTED_AT_FAST: _demoted_primary,
    Event.MOVED_ENDPOINT: _moved_endpoint,
}


def play_event(pair: str, engine: Engine) -> Result:
    """Play one pair of ``EVENT_PAIRS``, and compare the wait of the writes with its limits."""
    event, is_busy = EVENT_PAIRS[pair]
    wait_s, hints = math.inf, list[Hint]()

    async def drill(stage: Stage) -> None:
        nonlocal wait_s
        addresses = ",".join(f"{ip}:{port}" for ip, port in (n.address for n in stage.nodes))
        nodes = "3" if event is Event.MOVED_ENDPOINT else addresses
        store = stage.open(data_nodes=nodes, store_timeout_ms=round(1_000 * _TIMEOUT_S))
        scene = _Scene(stage, store.scripts, Durability[event.durability.upper()])
        store.hints.listen(hints.append)
        stage.start(store.hints.run())
        stage.start(store.pool.topology.run())
        stage.start(store.pool.safety.watch_replicas())
        stage.start(scene.keep_writing() if is_busy else scene.write())
        await asyncio.sleep(_HEALTHY_S)
        await _PLAYS[event](scene)
        ended_s = _now_s()
        if not is_busy:
            stage.start(scene.keep_writing())
        await asyncio.sleep(event.wait_max_s)
        wait_s = scene.confirmed_s - ended_s
        scene.master.publish(HINTS, f"topic {_HINT.topic} 1")
        await asyncio.sleep(_WRITE_INTERVAL_S)

    outcome = play(
        engine,
        drill,
        topology=event.topology,
        silence_max_s=_DRILL_MAX_S,
        is_supervised=event is Event.FAILOVER,
    )
    deaf = "" if _HINT in hints else "writes resumed, but the master's hints no longer arrive"
    return Result(pair, problem=outcome.crash or _problem(event, wait_s) or deaf)


def _problem(event: Event, wait_s: float) -> str:
    if wait_s > event.wait_max_s:
        return f"no write was confirmed within {event.wait_max_s:g} s after the event"
    if wait_s < 0:
        return f"a write was confirmed during the event, {-wait_s:.1f} s before its end"
    return ""


def _now_s() -> float:
    return asyncio.get_running_loop().time()
