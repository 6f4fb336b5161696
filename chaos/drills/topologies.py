"""Drills the loops that watch the store: its masters, its events and its health."""

from __future__ import annotations

import asyncio
import math

from chaos.drills.stage import POLL_S, Drill, Stage, gauge_value, until
from chaos.drills.wire import Matcher, command, script
from chaos.simulation.store.protocol import Words
from chaos.simulation.store.valkey import Valkey
from ddq.server.workers.tracker import WorkerTracker
from ddq.store.hints import Hint, Reset, TopicHint
from ddq.store.pipeline.safety import Reading
from ddq.store.runtime.health import watch_store
from ddq.store.runtime.open import Store
from ddq.store.schema.keys import HINTS
from ddq.store.topology import Node
from ddq.telemetry.health import Health

_FIRST_ROUND_S = 1.0
_SWITCH_S = 0.3
"""The time to follow an announced failover; far less than the interval of the routine check."""


def watching(request: Matcher) -> Drill:
    """Return a drill that fails a request of a new topology, which must then know the master."""

    async def drill(stage: Stage) -> None:
        topology = stage.open().pool.topology
        stage.wire.fail(request)
        stage.start(topology.run())
        await stage.wire.retried()
        await until(lambda: topology.known_node("") == Node(*stage.nodes[0].address))

    return drill


def asks_role(sent: Words) -> bool:
    """Match ROLE, and the command that ddq falls back on if ROLE is rejected."""
    return sent in {("ROLE",), ("INFO", "replication")}


async def sentinel_events(stage: Stage) -> None:
    """Fail the subscriptions to the Sentinels. The topology must then follow their events."""
    topology = stage.open().pool.topology
    stage.wire.fail(command("SUBSCRIBE", "+switch-master"))
    stage.start(topology.run())
    await stage.wire.retried()
    await asyncio.sleep(POLL_S)
    # A routine check could find one of the two failovers by chance.
    for epoch, node in enumerate(stage.nodes[1:], 1):
        await _fail_over(stage, node, epoch)
        await asyncio.sleep(_SWITCH_S)
        known = topology.known_node("")
        assert known == Node(*node.address), "the topology missed an announced failover"


async def _fail_over(stage: Stage, node: Valkey, epoch: int) -> None:
    """Promote a node without an election, and announce it once the guards have started its term."""
    node.follow(None)
    for host in stage.world.hosts:
        host.guard.resume()
        host.sentinel.timer.cancel()
        host.sentinel.master.address, host.sentinel.config_epoch = node.address, epoch
    await until(lambda: stage.world.is_whole)
    for sentinel in stage.sentinels:
        sentinel.switch(node.address)


async def endpoint(stage: Stage) -> None:
    """Move an endpoint, and fail its check. The topology must report the move."""
    topology = stage.open().pool.topology
    stage.start(topology.run())
    await asyncio.sleep(_FIRST_ROUND_S)
    stage.wire.fail(command("ROLE"))
    stage.move_endpoint(stage.add_node())
    await stage.wire.retried()
    await topology.watch_hints(lambda: None)


async def hints(stage: Stage) -> None:
    """Fail an open subscription. The feed must report that hints were lost, and deliver again."""
    stage.wire.fail(command("PING"))
    heard = _listen(stage)
    await stage.wire.failed()
    heard.clear()
    await until(lambda: Reset() in heard)
    await _until_heard(heard, stage.nodes[0])


async def standby_hints(stage: Stage) -> None:
    """Fail the subscription to a Cluster's second master. Hints of both masters must arrive."""
    heard = _listen(stage)
    await stage.wire.sent(command("SUBSCRIBE"))
    stage.wire.fail(command("SUBSCRIBE"))
    await stage.wire.retried()
    await asyncio.sleep(POLL_S)
    for master in stage.nodes[:2]:
        await _until_heard(heard, master)


async def links(stage: Stage) -> None:
    """Fail the query for a Cluster's links. A new link must then be reported as lost hints."""
    stage.wire.fail(command("CLUSTER", "LINKS"))
    _link_nodes(stage, created_ms=1)
    heard = _listen(stage)
    await stage.wire.retried()
    await asyncio.sleep(POLL_S)
    heard.clear()
    _link_nodes(stage, created_ms=2)
    await until(lambda: Reset() in heard)


async def health(stage: Stage) -> None:
    """Fail the health check. The process must become ready again."""
    serving, process = asyncio.Event(), Health()
    process.started()
    process.report("store", "not checked yet")

    async def on_look(is_serving: bool) -> None:
        if is_serving:
            serving.set()

    stage.wire.fail(script("registry"))
    stage.start(watch_store(stage.open(), process, on_look))
    await serving.wait()
    await until(lambda: not process.readiness().reasons)


async def replica_check(stage: Stage) -> None:
    """Fail a check of the replicas, and detach a replica. The gauge must count the replica."""
    store = stage.open()
    await _fail_check(stage, store, command("INFO", "replication"))
    stage.nodes[2].process.kill()
    await stage.wire.retried()
    await until(lambda: gauge_value(store.metrics.nodes_missing, "replica") == 1)


async def replica_settings(stage: Stage) -> None:
    """Fail a reading of the replicas' settings, and change one. Confirmations must stop."""
    safety, master = stage.open().pool.safety, Node(*stage.nodes[0].address)
    stage.start(safety.watch_replicas())
    await asyncio.sleep(_FIRST_ROUND_S)
    stage.wire.fail(command("CONFIG"))
    await stage.wire.failed()
    stage.nodes[1].config["appendfsync"] = "everysec"
    await stage.wire.retried()
    await until(lambda: "appendfsync" in safety.rejection(master, Reading({}, (), math.inf)))


async def sentinel_check(stage: Stage) -> None:
    """Fail a check of the Sentinels, and silence a Sentinel. The gauge must count the Sentinel."""
    store = stage.open()
    await _fail_check(stage, store, command("SENTINEL", "MASTER"))
    stage.sentinels[2].process.hold(math.inf)
    await stage.wire.retried()
    await until(lambda: gauge_value(store.metrics.nodes_missing, "sentinel") == 1)


async def settings_check(stage: Stage) -> None:
    """Fail a check of the settings, and allow evictions. The process must stop being ready."""
    store = stage.open(durability="quorum")
    process = await _fail_check(stage, store, command("CONFIG"))
    stage.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    await stage.wire.retried()
    await until(lambda: "allkeys-lru" in process.readiness().reasons.get("store settings", ""))


async def worker_reports(stage: Stage) -> None:
    """Fail the write that reports a waiting worker. Another server must then list the worker."""
    tracker, other = WorkerTracker(stage.open()), WorkerTracker(stage.open())
    stage.wire.fail(command("EVAL"))
    with tracker.leasing("", ["drill"]):
        stage.start(tracker.run())
        await stage.wire.retried()
        assert await other.topics() == ["drill"], "another server does not list the worker"


def _listen(stage: Stage) -> list[Hint]:
    """Start a feed, and return the list that collects its hints."""
    feed, heard = stage.open().hints, list[Hint]()
    feed.listen(heard.append)
    stage.start(feed.run())
    return heard


async def _until_heard(heard: list[Hint], node: Valkey) -> None:
    hint = TopicHint(f"of-{node.run_id}")
    node.publish(HINTS, f"topic {hint.topic} 1")
    await until(lambda: hint in heard)


def _link_nodes(stage: Stage, created_ms: int) -> None:
    link = ["direction", "from", "node", "peer", "create-time", created_ms]
    for node in stage.nodes:
        node.scripted["CLUSTER", "LINKS"] = [link]


async def _fail_check(stage: Stage, store: Store, request: Matcher) -> Health:
    """Start the periodic checks, and fail a request after their first round."""
    process = Health()
    stage.start(watch_store(store, process))
    await asyncio.sleep(_FIRST_ROUND_S)
    stage.wire.fail(request)
    await stage.wire.failed()
    return process
