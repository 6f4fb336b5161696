"""Drills the loops of a scheduler."""

from __future__ import annotations

import asyncio

from chaos.drills.stage import POLL_S, Drill, Stage, gauge_value, until
from chaos.drills.wire import command, script
from ddq.base.task_options import EXPIRE_AFTER
from ddq.scheduler import Scheduler
from ddq.server.workers.tracker import WorkerTracker
from ddq.store.hints import DueHint, TopicHint
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.open import Store
from ddq.store.scheduler_api import NONCE_BYTES
from ddq.store.schema.keys import WORKERS, ShardId
from ddq.store.schema.options import pack_options
from ddq.store.schema.types import CancelItem
from ddq.task import NO_OVERRIDES, Durability, NewTask, Schedule, Topic, TopicSettings

_TOPIC = "drill"
_TASK = NewTask("task", b"", {}, Schedule(1), NO_OVERRIDES, bytes(16))
_TIMEOUT_S = 5.0
_SHARD = ShardId(_TOPIC, 0)
_INDEXES = ("tasks", "ready", "leases", "dead", "finished")
_DEAD_LEADERS_LEASE_MS = 3_000
_RENEWAL_S = 2.0


def promoting(name: str) -> Drill:
    """Return a drill that fails one of the scripts between a scheduler's start and a promotion."""

    async def drill(stage: Stage) -> None:
        store = stage.open()
        await _enqueue(store)
        stage.wire.fail(script(name))
        _start(stage, store)
        await stage.wire.retried()
        await _until_only_in(stage, "ready")

    return drill


def backlog(count: int, payload_bytes: int) -> Drill:
    """Return a drill whose due tasks exceed one batch. No further hint wakes the scheduler."""

    async def drill(stage: Stage) -> None:
        store = stage.open()
        task = _TASK._replace(payload=bytes(payload_bytes))
        await _enqueue(store, *(task._replace(id=f"task-{n}") for n in range(count)))
        stage.wire.fail(script("promote"))
        _start(stage, store)
        await stage.wire.retried()
        await _until_only_in(stage, "ready")

    return drill


async def topic_lookup(stage: Stage) -> None:
    """Fail the lookup that follows the only hint about a new topic."""
    store = stage.open()
    scheduler = _start(stage, store)
    await asyncio.sleep(POLL_S)
    await _enqueue(store)
    stage.wire.fail(script("registry"))
    scheduler.on_hint(TopicHint(_TOPIC))
    await stage.wire.retried()
    await _until_only_in(stage, "ready")


async def takeover(stage: Stage) -> None:
    """Fail a standby's requests to lead. Once rejected, it must take over when the lease ends."""
    store = stage.open()
    topic = await _enqueue(store)

    async def lead() -> None:
        acquire = stage.open(leader_lease_ms=_DEAD_LEADERS_LEASE_MS).scheduler_api.acquire
        while True:
            await acquire(topic, _SHARD, None, _call(), nonce=bytes(NONCE_BYTES))
            await asyncio.sleep(_RENEWAL_S)

    stage.world.start("leader", lead)
    await asyncio.sleep(POLL_S)
    stage.wire.fail(script("acquire"))
    _start(stage, store)
    await stage.wire.retried()
    stage.world.processes["leader"].kill()
    await _until_only_in(stage, "ready")


async def rescan(stage: Stage) -> None:
    """Lose a task's hint, and fail the subscription. The scheduler must still find the task."""
    store = stage.open()
    await _create_topic(store)
    _start(stage, store)
    await stage.wire.sent(script("survey"))
    await asyncio.sleep(POLL_S)
    await _enqueue(store)
    stage.wire.fail(command("SUBSCRIBE"))
    stage.start(store.hints.run())
    await stage.wire.retried()
    await _until_only_in(stage, "ready")


async def reaping(stage: Stage) -> None:
    """Fail the script that ends an expired lease."""
    store = stage.open()
    topic = await _enqueue(store)
    scheduler = _start(stage, store)
    await _until_only_in(stage, "ready")
    leased, *_ = await store.jobs.retrieve(
        topic, 0, max_tasks=1, max_bytes=1_000, lease_ms=1, call=_call()
    )
    stage.wire.fail(script("reap"))
    scheduler.on_hint(DueHint(_SHARD, leased[0].expiry_ms))
    await stage.wire.retried()
    await _until_only_in(stage, "tasks", "ready")


async def expiry(stage: Stage) -> None:
    """Fail the script that ends a task at its deadline."""
    store = stage.open()
    await _enqueue(store, _TASK._replace(options=pack_options({EXPIRE_AFTER: 1})))
    stage.wire.fail(script("expire_tasks"))
    _start(stage, store)
    await stage.wire.retried()
    await _until_only_in(stage, "dead")


async def cleanup(stage: Stage) -> None:
    """Fail the script that deletes an old tombstone."""
    store = stage.open()
    await _enqueue(store)
    await store.jobs.remove(_TOPIC, [CancelItem(_TASK.id)], _call())
    await asyncio.sleep(POLL_S)
    stage.wire.fail(script("collect"))
    _start(stage, store)
    await stage.wire.retried()
    await until(lambda: not stage.call("EXISTS", *map(_SHARD.key, ("states", *_INDEXES))))


async def worker_count(stage: Stage) -> None:
    """Fail the read of the workers' directory, and its retry. The gauge must show a worker."""
    store = stage.open(sweep_interval_ms=250)
    await _create_topic(store)
    tracker = WorkerTracker(store)
    with tracker.leasing("", [_TOPIC]):
        stage.start(tracker.run())
        # Only the read has no argument after its key.
        stage.wire.fail(lambda sent: sent[-1] == WORKERS)
        scheduler = Scheduler(store)
        stage.start(scheduler.worker_gauges.run())
        await stage.wire.retried()
        # The gauge has only the topics that the scheduler has scanned.
        stage.start(scheduler.run(asyncio.Event()))
        await until(lambda: gauge_value(store.metrics.topic_workers, _TOPIC) == 1)


async def _until_only_in(stage: Stage, *indexes: str) -> None:
    """Wait until the store has the task in one of these indexes, and in no other index."""

    def count(names: tuple[str, ...]) -> object:
        return stage.call("EXISTS", *map(_SHARD.key, names))

    await until(lambda: count(indexes) == 1 and count(_INDEXES) == 1)


def _start(stage: Stage, store: Store) -> Scheduler:
    scheduler = Scheduler(store)
    stage.start(scheduler.run(asyncio.Event()))
    return scheduler


async def _create_topic(store: Store) -> Topic:
    durability = Durability[store.settings.durability.upper()]
    settings = TopicSettings(durability=durability, tombstone_retention_ms=1)
    topic, _ = await store.topics.create(_TOPIC, 1, settings, _call())
    return topic


async def _enqueue(store: Store, *tasks: NewTask) -> Topic:
    topic = await _create_topic(store)
    for outcome in await store.jobs.enqueue(_TOPIC, tasks or [_TASK], _call()):
        if outcome.error is not None:
            raise outcome.error
    return topic


def _call() -> Call:
    return Call(asyncio.get_running_loop().time() + _TIMEOUT_S)
