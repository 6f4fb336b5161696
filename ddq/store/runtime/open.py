"""Opens a store: puts topology, connections, scripts and their users together."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ddq.base.entropy import Clock, Entropy, SystemClock, SystemEntropy
from ddq.config import Settings
from ddq.store.barrier import DataNodes, durability_level
from ddq.store.hints import HintFeed
from ddq.store.jobstore import JobStore
from ddq.store.migration import Migrator
from ddq.store.operator_api import OperatorApi
from ddq.store.pipeline.pool import ConnectionPool
from ddq.store.pipeline.runner import ScriptRunner
from ddq.store.recovery_api import RecoveryApi
from ddq.store.registry.directory import TopicDirectory
from ddq.store.registry.shard_settings import ShardSettings
from ddq.store.registry.topics import TopicRegistry
from ddq.store.scheduler_api import SchedulerApi
from ddq.store.schema.scripts import Script, default_scripts
from ddq.store.topology import Topology
from ddq.task import Durability
from ddq.telemetry.metrics import Metrics, null_metrics


@dataclass(frozen=True, slots=True)
class Store:
    """The APIs and connections of one store."""

    topics: TopicRegistry
    shard_settings: ShardSettings
    scripts: ScriptRunner
    directory: TopicDirectory
    jobs: JobStore
    scheduler_api: SchedulerApi
    operator_api: OperatorApi
    recovery_api: RecoveryApi
    migrator: Migrator
    hints: HintFeed
    settings: Settings
    clock: Clock
    entropy: Entropy
    pool: ConnectionPool
    metrics: Metrics

    async def close(self) -> None:
        """End the connections; requests that still wait get StoreUnreachable."""
        await self.migrator.close()
        await self.pool.close()


def open_store(
    topology: Topology,
    settings: Settings,
    *,
    scripts: Mapping[str, Script] | None = None,
    clock: Clock | None = None,
    entropy: Entropy | None = None,
    metrics: Metrics | None = None,
) -> Store:
    """Return a store behind a topology; nothing is connected before it is used.

    Args:
        scripts, clock, entropy: others than the usual ones, for tests.
        metrics: where to count; None: nowhere that is read.

    Raises:
        ValueError: data_nodes or durability cannot be read; see check_settings.
    """
    metrics = metrics or null_metrics()
    clock = clock or SystemClock()
    entropy = entropy or SystemEntropy()
    scripts = scripts or default_scripts()
    pool = ConnectionPool(topology, settings, DataNodes.parse(settings.data_nodes), metrics)
    default = durability_level(Durability[settings.durability.upper()], settings.fsync)
    runner = ScriptRunner(pool, default, scripts, settings, clock, entropy, metrics)
    migrator = Migrator(runner, settings)
    runner.on_old_format = migrator.require_current
    shard_settings = ShardSettings(runner)
    topics = TopicRegistry(
        runner, shard_settings, clock, entropy, auto_create=settings.auto_create_topics
    )
    runner.topics = topics
    hints = HintFeed(topology)
    hints.listen(topics.on_hint)
    jobs = JobStore(topics, runner, entropy, metrics)
    jobs.result_budget_bytes = settings.result_budget_bytes
    return Store(
        topics=topics,
        shard_settings=shard_settings,
        scripts=runner,
        directory=topics.directory,
        jobs=jobs,
        scheduler_api=SchedulerApi(runner, entropy, settings),
        operator_api=OperatorApi(topics, runner, settings),
        recovery_api=RecoveryApi(topics, runner, clock),
        migrator=migrator,
        hints=hints,
        settings=settings,
        clock=clock,
        entropy=entropy,
        pool=pool,
        metrics=metrics,
    )
