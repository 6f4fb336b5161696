"""Drills when writes are confirmed again after an event in the store: neither sooner nor later.

Virtual time and scripted Sentinels allow exact limits on both sides, and elections that a run meets
only by chance. The limits are in catalogue.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any
from unittest import mock

from chaos.drills.catalogue import DOWN_AFTER_S, EVENT_PAIRS, Event, Result, StoreError
from chaos.drills.network import Network
from chaos.drills.servers import DATA, MASTER_NAME, SENTINELS, Sentinel
from chaos.drills.stage import Stage
from ddq.errors import DdqError
from ddq.store.barrier import Barrier
from ddq.store.hints import Hint, TopicHint
from ddq.store.pipeline.router import Router
from ddq.store.schema.keys import HINTS, TOPICS
from ddq.store.schema.scripts import default_scripts
from ddq.store.topology import Node
from ddq.task import Durability

_WRITE_INTERVAL_S = 0.2
_TIMEOUT_S = 5.0
_HEALTHY_S = 5.5
"""Longer than the settling time and down-after. An event then begins just after ddq's routine check
of the master, so that the next check does not hide a missed event."""
_ELECTION_S = 0.5
_OUTAGE_S = 21.0
"""Longer than any wait that ends by itself, so that a write must not be confirmed meanwhile."""
_DRILL_MAX_S = 120.0
_OLD_MASTER = f"{DATA[0].host} {DATA[0].port}"
_HINT = TopicHint("drill")


class _Scene:
    """The hosts of one drill, and a server's writes to them. Host 0 has the first master.

    Attributes:
        master: the host whose confirmations count.
    """

    def __init__(self, network: Network, stage: Stage, router: Router, mode: Durability) -> None:
        self.network, self.stage = network, stage
        self.data, self.sentinels = list(network.data.values()), list(network.sentinels.values())
        self.master = 0
        self.begun_s = self.confirmed_s = math.inf
        self._router, self._barrier = router, Barrier(mode)

    async def write(self) -> None:
        """Write once, and note the first confirmation of a write that began during the event."""
        # The fake nodes run no script. Any will do but the heartbeat, which ddq loads by itself.
        sent_s, script = _now_s(), default_scripts()["enqueue"]
        with contextlib.suppress(DdqError):
            done = await self._router.run(script, [TOPICS], [], sent_s + _TIMEOUT_S, self._barrier)
            if sent_s >= self.begun_s and done.reply == DATA[self.master].port:
                self.confirmed_s = min(self.confirmed_s, _now_s())

    async def keep_writing(self) -> None:
        """Start writes at intervals, so that several replies can be held at once."""
        while True:
            self.stage.start(self.write())
            await asyncio.sleep(_WRITE_INTERVAL_S)

    def begin(self) -> None:
        """Let the writes count from now on."""
        self.begun_s = _now_s()

    def lose_replica(self) -> None:
        """Detach the replica of host 2."""
        self.data[0].attached, self.data[0].acked_count = [DATA[1]], 1

    def lose_host(self) -> None:
        """Detach the replica of host 2, and silence its Sentinel."""
        self.lose_replica()
        self.sentinels[2].silent_until_s = math.inf

    async def silence_master(self, down_afters: float) -> None:
        """Hold the master's replies back for this multiple of down-after."""
        self.data[0].silent_until_s = _now_s() + down_afters * DOWN_AFTER_S
        await asyncio.sleep(down_afters * DOWN_AFTER_S)


_Play = Callable[[_Scene], Awaitable[None]]
"""Plays an event, calls ``begin`` in it, and returns when the event's wait begins."""


async def _lost_host(scene: _Scene) -> None:
    scene.begin()
    scene.lose_host()


async def _recover_without_a_host(scene: _Scene) -> None:
    scene.lose_host()
    await asyncio.sleep(_HEALTHY_S)
    scene.begin()


async def _broken_connection(scene: _Scene) -> None:
    await _recover_without_a_host(scene)
    scene.stage.wire.disconnect()


def _silence(down_afters: float) -> _Play:
    async def play(scene: _Scene) -> None:
        await _recover_without_a_host(scene)
        await scene.silence_master(down_afters)

    return play


async def _silence_with_all_sentinels(scene: _Scene) -> None:
    scene.lose_replica()
    scene.begin()
    await scene.silence_master(1.5)


async def _host_lost_in_settling(scene: _Scene) -> None:
    await scene.silence_master(1.5)
    scene.begin()
    scene.lose_host()


async def _host_lost_after_settling(scene: _Scene) -> None:
    await scene.silence_master(1.5)
    await asyncio.sleep(3.0)
    await _lost_host(scene)


def _while_sentinel(**state: Any) -> _Play:
    """Return an event in which a host is lost, and one other Sentinel has this state for long."""

    async def play(scene: _Scene) -> None:
        with mock.patch.multiple(scene.sentinels[1], **state):
            await _lost_host(scene)
            await asyncio.sleep(_OUTAGE_S)

    return play


async def _vote_for_lost_host(scene: _Scene) -> None:
    scene.sentinels[1].vote = (f"id-{SENTINELS[2].port}", 1)
    await _lost_host(scene)
    await asyncio.sleep(_OUTAGE_S)
    scene.sentinels[2].silent_until_s = 0.0


async def _aborted_election(scene: _Scene) -> None:
    for sentinel in scene.sentinels:
        sentinel.vote = (f"id-{SENTINELS[1].port}", 1)
    await _lost_host(scene)


async def _isolated_master(scene: _Scene) -> None:
    master = scene.data[0]
    scene.begin()
    master.acked_count = 0
    await asyncio.sleep(DOWN_AFTER_S)
    master.rejects_writes = True
    await asyncio.sleep(_TIMEOUT_S)
    master.acked_count, master.rejects_writes = 2, False


async def _lagging_replica(scene: _Scene) -> None:
    scene.begin()
    scene.data[0].acked_count = 1
    await asyncio.sleep(2 * _TIMEOUT_S)
    scene.data[0].acked_count = 2


async def _unlisted_replica(scene: _Scene) -> None:
    master = scene.data[0]
    scene.begin()
    master.attached = [DATA[1], Node(DATA[2].host, 7999)]
    await asyncio.sleep(2 * _TIMEOUT_S)
    master.attached = DATA[1:]


async def _failover(scene: _Scene) -> None:
    scene.master = 1
    scene.begin()
    scene.data[0].silent_until_s = scene.sentinels[0].silent_until_s = math.inf
    await asyncio.sleep(DOWN_AFTER_S)
    for sentinel in scene.sentinels[1:]:
        scene.network.publish(sentinel, "+odown", f"master {MASTER_NAME} {_OLD_MASTER}")
    await asyncio.sleep(_ELECTION_S)
    scene.data[1].attached, scene.data[1].acked_count = [DATA[2]], 1
    _switch(scene, scene.sentinels[1:])


async def _planned_failover(scene: _Scene) -> None:
    scene.master = 1
    scene.begin()
    scene.data[0].is_demoted = True
    _switch(scene, scene.sentinels)


def _switch(scene: _Scene, sentinels: Iterable[Sentinel]) -> None:
    message = f"{MASTER_NAME} {_OLD_MASTER} {DATA[1].host} {DATA[1].port}"
    for sentinel in sentinels:
        sentinel.master, sentinel.epoch = DATA[1], 1
        scene.network.publish(sentinel, "+switch-master", message)


async def _moved_endpoint(scene: _Scene) -> None:
    scene.master = 1
    scene.begin()
    scene.network.routes[DATA[0].port] = scene.data[1]


async def _demoted_primary(scene: _Scene) -> None:
    await _moved_endpoint(scene)
    scene.data[0].is_demoted = True


_PLAYS: Mapping[Event, _Play] = {
    Event.LOST_HOST: _lost_host,
    Event.BROKEN_CONNECTION: _broken_connection,
    Event.SHORT_SILENCE: _silence(0.6),
    Event.LONG_SILENCE: _silence(1.1),
    Event.SILENCE_WITH_SENTINELS: _silence_with_all_sentinels,
    Event.HOST_LOST_IN_SETTLING: _host_lost_in_settling,
    Event.HOST_LOST_AFTER_SETTLING: _host_lost_after_settling,
    Event.MASTER_DOUBTED: _while_sentinel(considers_down=True),
    Event.RUNNING_FAILOVER: _while_sentinel(leads=True, vote=(f"id-{SENTINELS[1].port}", 1)),
    Event.LONE_SENTINEL: _while_sentinel(silent_until_s=math.inf),
    Event.VOTE_FOR_LOST_HOST: _vote_for_lost_host,
    Event.ABORTED_ELECTION: _aborted_election,
    Event.ISOLATED_MASTER: _isolated_master,
    Event.LAGGING_REPLICA: _lagging_replica,
    Event.UNLISTED_REPLICA: _unlisted_replica,
    Event.FAILOVER: _failover,
    Event.PLANNED_FAILOVER: _planned_failover,
    Event.DEMOTED_PRIMARY: _demoted_primary,
    Event.DEMOTED_AT_FAST: _demoted_primary,
    Event.MOVED_ENDPOINT: _moved_endpoint,
}


def play_event(pair: str) -> Result:
    """Play one pair of ``EVENT_PAIRS``, and compare the wait of the writes with its limits."""
    event, is_busy = EVENT_PAIRS[pair]
    network, wait_s, hints = Network(), math.inf, list[Hint]()

    async def drill(stage: Stage) -> None:
        nonlocal wait_s
        nodes = ",".join(map(str, DATA))
        store = stage.open(data_nodes=nodes, store_timeout_ms=round(1_000 * _TIMEOUT_S))
        scene = _Scene(network, stage, store.router, Durability[event.durability.upper()])
        store.hints.listen(hints.append)
        stage.start(store.hints.run())
        stage.start(store.router.topology.run())
        stage.start(scene.keep_writing() if is_busy else scene.write())
        await asyncio.sleep(_HEALTHY_S)
        await _PLAYS[event](scene)
        ended_s = _now_s()
        if not is_busy:
            stage.start(scene.keep_writing())
        await asyncio.sleep(event.wait_max_s)
        wait_s = scene.confirmed_s - ended_s
        network.publish(scene.data[scene.master], HINTS, f"topic {_HINT.topic} 1")
        await asyncio.sleep(_WRITE_INTERVAL_S)

    outcome = network.play(drill, StoreError.BROKEN, 0, event.topology, _DRILL_MAX_S)
    deaf = "" if _HINT in hints else "writes resumed, but the master's hints no longer arrive"
    return Result(pair, problem=outcome.crash or _problem(event, wait_s) or deaf)


def _problem(event: Event, wait_s: float) -> str:
    if wait_s > event.wait_max_s:
        return f"no write was confirmed within {event.wait_max_s:g} s after the event"
    if wait_s < 0:
        return f"a write was confirmed during the event, {-wait_s:.1f} s before its end"
    if wait_s < event.wait_min_s:
        return f"a write was confirmed after {wait_s:.2f} s, and must wait {event.wait_min_s:g} s"
    return ""


def _now_s() -> float:
    return asyncio.get_running_loop().time()
