"""Drills the loops of a scheduler. Each drill needs an empty database without other schedulers."""

from __future__ import annotations

import asyncio

from chaos.drills.stage import POLL_S, Drill, Stage, gauge_value, script, until
from chaos.drills.wire import command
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
from ddq.task_options import EXPIRE_AFTER
from ddq.telemetry.metrics import Metrics

_TOPIC = "drill"
_TASK = NewTask("task", b"", {}, Schedule(1), NO_OVERRIDES, bytes(16))
_SETTINGS = TopicSettings(durability=Durability.FAST, tombstone_retention_ms=1)
_TIMEOUT_S = 5.0
_SHARD = ShardId(_TOPIC, 0)
_INDEXES = ("tasks", "ready", "leases", "dead", "finished")
_DEAD_LEADERS_LEASE_MS = 3_000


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
    # The scheduler reads the registry's version, its only page, and its version again.
    await stage.wire.sent(lambda sent: sent[0] == b"EVALSHA", 3)
    await _enqueue(store)
    stage.wire.fail(script("registry"))
    scheduler.on_hint(TopicHint(_TOPIC))
    await stage.wire.retried()
    await _until_only_in(stage, "ready")


async def takeover(stage: Stage) -> None:
    """Fail a standby's requests to lead. Once rejected, it must take over when the lease ends."""
    leader = stage.open(leader_lease_ms=_DEAD_LEADERS_LEASE_MS)
    topic = await _enqueue(leader)
    await leader.scheduler_api.acquire(
        topic, _SHARD, None, _call(), nonce=bytes(NONCE_BYTES), rank=0, challenge=False
    )
    stage.wire.fail(script("acquire"))
    _start(stage, stage.open())
    await stage.wire.retried()
    # The store's clock is real, so the lease would outlast the standby's wait in virtual time.
    stage.servers.store.hset(_SHARD.key("control"), "leader_until_ms", "0")
    await _until_only_in(stage, "ready")


async def rescan(stage: Stage) -> None:
    """Lose a task's hint, and fail the subscription. The scheduler must still find the task."""
    store = stage.open()
    await store.topics.create(_TOPIC, 1, _SETTINGS, _call())
    _start(stage, store)
    await stage.wire.sent(script("survey"))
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
    while True:
        leased, *_ = await store.jobs.retrieve(
            topic, 0, max_tasks=1, max_bytes=1_000, lease_ms=1, call=_call()
        )
        if leased:
            break
        await asyncio.sleep(POLL_S)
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
    topic = await _enqueue(store)
    await store.jobs.remove(_TOPIC, [CancelItem(_TASK.id)], _call())
    survey = store.scheduler_api.survey
    while not (await survey(topic, _SHARD, _call())).next_wake_up.collectable:  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)
    stage.wire.fail(script("collect"))
    _start(stage, store)
    await stage.wire.retried()
    await until(lambda: not stage.servers.store.exists(*map(_SHARD.key, ("states", *_INDEXES))))


async def worker_count(stage: Stage) -> None:
    """Fail the read of the workers' directory, and its retry. The gauge must show a worker."""
    store = stage.open(Metrics(), sweep_interval_ms=250)
    await store.topics.create(_TOPIC, 1, _SETTINGS, _call())
    tracker = WorkerTracker(store)
    with tracker.leasing("", [_TOPIC]):
        stage.start(tracker.run())
        # Only the read has no argument after its key.
        stage.wire.fail(lambda sent: sent[-1] == WORKERS.encode())
        scheduler = Scheduler(store)
        stage.start(scheduler.worker_gauges.run())
        await stage.wire.retried()
        # The gauge has only the topics that the scheduler has scanned.
        stage.start(scheduler.run(asyncio.Event()))
        await until(lambda: gauge_value(store.metrics.topic_workers, _TOPIC) == 1)


async def _until_only_in(stage: Stage, *indexes: str) -> None:
    """Wait until the store has the task in one of these indexes, and in no other index."""

    def count(names: tuple[str, ...]) -> object:
        return stage.servers.store.exists(*map(_SHARD.key, names))

    await until(lambda: count(indexes) == 1 and count(_INDEXES) == 1)


def _start(stage: Stage, store: Store) -> Scheduler:
    scheduler = Scheduler(store)
    stage.start(scheduler.run(asyncio.Event()))
    return scheduler


async def _enqueue(store: Store, *tasks: NewTask) -> Topic:
    topic, _ = await store.topics.create(_TOPIC, 1, _SETTINGS, _call())
    for outcome in await store.jobs.enqueue(_TOPIC, tasks or [_TASK], _call()):
        if outcome.error is not None:
            raise outcome.error
    return topic


def _call() -> Call:
    return Call(asyncio.get_running_loop().time() + _TIMEOUT_S)
