"""Implements the phases of a run (see run.py) for scenarios and maintenance procedures.

The clients record every request and reply in a *history*, which the checker judges afterwards.
The history is written to disk before anything is checked. An interrupted run keeps its partial
history, and is UNKNOWN or INVALID.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from redis.exceptions import RedisError
from rich.console import Console

from chaos.application.run import Application
from chaos.checker.excuses.calm import CALM, CALM_S
from chaos.clusters import Cluster, ClusterError, NodeKind
from chaos.clusters.process import SentinelCluster, ShardedCluster
from chaos.clusters.process.sentinel import has_terms
from chaos.eventually import eventually
from chaos.faults.guards import note_missing_guards
from chaos.faults.nemesis import Schedule
from chaos.faults.targets import NEXT_WORKER, NEXT_WORKER_TIMEOUT_S
from chaos.history.final import collect_final
from chaos.history.notes import LeftOutNote, PhaseNote, RunNote, TopicSettings
from chaos.history.run_folder import Final, Run
from chaos.history.writer import HistoryWriter
from chaos.plan.features import FIVE_HOSTS
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan, save_plan
from chaos.plan.preflight import LEFT_OUT
from chaos.runner.application import create_topics, ddq_application, generated_design, meets_gates
from chaos.runner.background import in_background
from chaos.runner.calm_pace import (
    APPLICATION_SLOWDOWN,
    CLUSTER_STRETCH,
    GENERATED_DEMAND,
    WORKLOAD_SLOWDOWN,
    needed_stretch,
)
from chaos.runner.calm_stops import CalmStops
from chaos.runner.deployment import Deployment
from chaos.runner.last_fault import is_last, play_last
from chaos.runner.lifecycle import Driver, Timing
from chaos.runner.monitors.faults import PROBE_TOPIC, FaultRecorder
from chaos.runner.monitors.logs import timing_logs
from chaos.runner.monitors.processor_waits import processor_waits
from chaos.runner.monitors.rollback import lasting_rollback
from chaos.runner.monitors.sentinels import restarting_sentinels
from chaos.runner.monitors.store import watching
from chaos.runner.monitors.usable import is_usable
from chaos.runner.progress import Progress, shown
from chaos.runner.topics import RETRY, create_topic, topic_settings
from chaos.runner.versions import checkout_commit, store_version
from chaos.systems.ddq.journal import journal_key, open_store
from chaos.systems.ddq.processes import ProcessSystem
from chaos.systems.ddq.slots import damage_slot_holders, slot_members
from chaos.workloads import Workload
from chaos.workloads.client_pool import ClientPool
from ddq import __version__
from ddq.client import Client
from ddq.errors import DdqError, RollbackDetected

DRAIN_TIMEOUT_S = 90.0
DRAIN_AFTER_LOSS_S = 35.0
"""The drain timeout once ddq has detected lost writes. It outlasts a default lease, but is shorter
than the usual timeout, because such a run cannot become VALID however long it waits."""
APPLICATION_DRAIN_TIMEOUT_S = 45.0
"""Longer than all leases and backoffs of one task together, so any remaining task is stuck."""
LOAD_EXTRA_MAX_S = 30.0
"""How long the load may be extended to reach the required number of operations, and again to meet
the application's gates. On a busy machine elections take longer, so fewer requests complete."""

OpenDeployment = Callable[[RunPlan, Path, Needs], AbstractAsyncContextManager[Deployment]]


@dataclass(frozen=True, slots=True)
class Experiment:
    """What a run does: its workload, gates and deployment, and how it disturbs that deployment.

    Attributes:
        driver: the function that injects the faults or performs the maintenance procedure.
        gates: the minimum counts for a VALID verdict; see chaos/checker/gates.py.
        other_topics: the driver's own single-shard topics. Their traffic is not recorded, but the
            checker of G12 (one leader) must know how many shards the schedulers can lead.
        health_timeout_s: how long the store, and then ddq, may take to become healthy.
        end_to_end: whether an application runs beside the workload, and is checked too.
        rate_share: the fraction of the plan's rate at which the workload runs.
        all_retry: whether every recorded producer retries its requests.
        calm: whether a calm phase follows the faults; see chaos/checker/excuses/calm.py.
        left_out: the faults that this machine or topology cannot have, each with the reason.
    """

    title: str
    driver: Driver[RecordedSession]
    workload: Workload
    gates: Mapping[str, float]
    timing: Timing
    needs: Needs = field(default_factory=Needs)
    other_topics: tuple[str, ...] = ()
    health_timeout_s: float = 60.0
    end_to_end: bool = False
    calm: bool = False
    all_retry: bool = True
    rate_share: float = 1.0
    left_out: Sequence[str] = ()


class RecordedSession:
    """The session of a run that records a history. Implements ``Session`` of lifecycle.py.

    Attributes:
        topics: the topics of the recorded workload.
        client: a client whose requests are not recorded.
        writer: writes the history.
        faults: records the driver's faults and steps.
        problems: failures of the run itself, such as a fault that could not be injected. Any of
            them rules out a VALID verdict.
        has_lost_writes: whether ddq has detected that the store lost confirmed writes. The run then
            skips the remaining schedules and the calm phase.
        has_stalled: whether a round of a storm ended without a confirmed write, with the same
            consequences.
        played: the schedules of faults that have been started so far.
        staying: holds the faults that are left in place during the calm phase. Closing this stack
            heals them.
    """

    def __init__(
        self,
        experiment: Experiment,
        plan: RunPlan,
        deployment: Deployment,
        clients: Sequence[Client],
        *,
        writer: HistoryWriter,
        progress: Progress,
        console: Console,
    ) -> None:
        self.plan = plan
        self.deployment = deployment
        self.client = clients[0]
        self.console = console
        self.faults = FaultRecorder(writer, progress, clients)
        self.problems: list[str] = []
        self.has_lost_writes = self.has_stalled = False
        self.played: list[Schedule] = []
        self.staying = contextlib.AsyncExitStack()
        self._experiment = experiment
        self._run = Run(deployment.folder)
        self.writer = writer
        self._progress = progress
        self._drained = False
        self._limited_topics: dict[str, int] = {}
        self._pool = ClientPool(
            experiment.workload,
            writer,
            clients,
            seed=f"{plan.scenario}/{plan.seed}",
            rate=plan.rate * experiment.rate_share,
            access=deployment.system.access,
            all_retry=experiment.all_retry,
        )
        self.topics = self._pool.topics
        self._application: Application | None = None
        self._stops: CalmStops | None = None
        if experiment.end_to_end:
            self._application = ddq_application(plan, self.ddq, self._run)
            targets = dict(deployment.context.processes)
            targets["worker"] = self._application.busy_worker
            targets[NEXT_WORKER] = partial(self._application.busiest_worker, NEXT_WORKER_TIMEOUT_S)
            context = replace(
                deployment.context,
                processes=targets,
                confirmed_write=self.faults.probe,
                stakes=(stakes := self._pool.stakes),
                stakes_journal=journal_key(stakes.topic) if stakes else "",
            )
            self.deployment = replace(deployment, context=context)
            if (design := generated_design(plan)) is not None:
                self._stops = CalmStops(plan, design, self.ddq, self._application, writer)
        progress.done = lambda: writer.events // 2
        progress.unknown = lambda: self._pool.unknowns

    # The phases ------------------------------------------------------------------------------

    def enter(self, phase: str) -> None:
        """Show the phase, and record it in the history."""
        self._progress.phase = phase
        self.writer.note("harness", "phase", PhaseNote(phase))

    async def start(self) -> None:
        """Wait until the deployment is healthy, create the topics, and record their settings."""
        await self.check_health()
        topics: dict[str, TopicSettings] = {}
        for topic, shards in self._pool.shards.items():
            retention_ms = self._pool.dead_retention_ms(topic)
            topics[topic] = topic_settings(
                self.plan.mode,
                shards=shards,
                journal=True,
                dead_retention_ms=retention_ms,
            )
            await create_topic(
                self.client,
                topic,
                self.plan.mode,
                shards=shards,
                retry=RETRY,
                journal=True,
                dead_retention_ms=retention_ms,
            )
        await create_topic(self.client, PROBE_TOPIC, self.plan.mode)
        topics |= dict.fromkeys(self._experiment.other_topics, TopicSettings(1, RETRY))
        if self._application is not None:
            own = await create_topics(self.plan, self.client)
            topics |= own
            self._limited_topics = {
                name: topic.shards
                for name, topic in own.items()
                if topic.max_leased or topic.max_leases_per_second
            }
        self.writer.note(
            "harness",
            "run",
            RunNote(
                wall_ms=(time.time_ns() - self.writer.now_ns()) // 1_000_000,
                topics=topics,
                scenario=self.plan.scenario,
                seed=self.plan.seed,
                version=__version__,
                durability=self.plan.mode.value,
                command=self.plan.command,
                replicas=replicas_count(self.deployment.cluster),
                one_master=not isinstance(self.deployment.cluster, ShardedCluster),
                down_after_ms=self.plan.down_after_ms,
                terms=has_terms(self.deployment.cluster),
                commit=await asyncio.to_thread(checkout_commit),
                store=await store_version(self.deployment.cluster),
                old_release=self._experiment.needs.previous,
            ),
        )
        for what in self._experiment.left_out:
            self.writer.note("harness", "left_out", LeftOutNote(what))

    @contextlib.asynccontextmanager
    async def load(self) -> AsyncIterator[None]:
        """Run the application, the store's monitor and the recorded clients during the block."""
        async with (
            self._application.running() if self._application else contextlib.nullcontext(),
            watching(
                self.deployment,
                self.writer,
                self._progress,
                self.faults,
                self.plan.mode,
                shards=self._pool.shards,
            ),
            restarting_sentinels(self.deployment.cluster),
            self._pool.at_work(),
            self.staying,
        ):
            accepting = asyncio.create_task(self._accept_rollbacks(), name="chaos rollbacks")
            try:
                yield
            finally:
                accepting.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await accepting

    async def _accept_rollbacks(self) -> None:
        """Run `ddq store accept-rollback` whenever ddq detects that confirmed writes were lost.

        ddq serves no request until an operator accepts the loss, so clients would only time out.
        """
        while True:
            await lasting_rollback(self.deployment.system)
            # The command fails while a fault keeps the store down, so the loop retries it.
            with contextlib.suppress(ClusterError):
                await self._accept_rollback("the servers keep reporting ROLLBACK_DETECTED")

    async def _accept_rollback(self, reason: str) -> None:
        if not self.has_lost_writes:
            self.problems.append(f"reset by `ddq store accept-rollback`, since {reason}")
        self.has_lost_writes = True
        self.writer.note("operator", "phase", PhaseNote("accept-rollback"))
        await self.deployment.system.accept_rollback()

    @contextlib.asynccontextmanager
    async def fault_windows(self) -> AsyncIterator[None]:
        """Record when each fault begins and ends, then add the recorder's problems to the run's."""
        async with self.faults.windows():
            yield
        self.problems += self.faults.problems

    async def heal(self) -> None:
        """Make workloads enqueue only tasks that are due soon, and wait for a confirmed write.

        Once the faults are over, a long delay would only make the run wait for that task.
        """
        self._pool.load.healed = True
        if self._application is not None:
            self._application.heal()
        # ``probe`` waits for a confirmed write, and never times out while a fault counts as active.
        # If a schedule ends early, its faults are healed without a HEALED event, so they would
        # count as active forever.
        self.faults.active.clear()
        await self.faults.probe()

    async def settle(self) -> None:
        """Wait for recovery, run the calm phase, and extend the load until the gates are met."""
        if self.has_stalled or not await self._check_healed() or self.has_lost_writes:
            return
        calm_ms = time.time() * 1_000 + self.plan.bounds().recovery_limit_ms
        if self._experiment.calm:
            await self._play_calm()
        needed = self._experiment.gates.get("operations", 0)
        # Keep the load running until the run has enough operations and application events. A
        # timeout is no error here: the checker reports the count that is too low.
        with contextlib.suppress(TimeoutError):
            await eventually(
                lambda: self.writer.answered >= needed and self._pool.has_operated,
                LOAD_EXTRA_MAX_S,
            )
            if self._application is not None:
                await eventually(
                    lambda: in_background(meets_gates, self.plan, self._run, calm_ms),
                    LOAD_EXTRA_MAX_S,
                    poll_s=1.0,
                )

    async def _play_calm(self) -> None:
        is_sharded = isinstance(self.deployment.cluster, ShardedCluster)
        least = CLUSTER_STRETCH if is_sharded or FIVE_HOSTS in self.plan.variant else 1.0
        # Slow the traffic down first, so that its backlog is gone when the calm phase begins, and
        # the CPU waits until then show how busy that phase will be.
        self._pool.slow_down(WORKLOAD_SLOWDOWN, least)
        if self._application is not None:
            self._application.slow_down(APPLICATION_SLOWDOWN * least)
        await asyncio.sleep(self.plan.bounds().recovery_limit_ms / 1_000)
        now_ms = time.time_ns() // 1_000_000
        demand = GENERATED_DEMAND if self._stops else 1.0
        stretch = max(least, await in_background(needed_stretch, self._run.waits, now_ms, demand))
        self._pool.slow_down(1.0, stretch / least)
        if self._application is not None:
            self._application.slow_down(APPLICATION_SLOWDOWN * stretch)
        self.enter(CALM)
        await asyncio.gather(
            asyncio.sleep(CALM_S * stretch), *([self._stops.play()] if self._stops else [])
        )

    async def _check_healed(self) -> bool:
        try:
            await self.check_health()
        except ClusterError as error:
            self.problems.append(f"not healthy after it was healed: {error}")
            return False
        return True

    async def drain(self) -> None:
        """Stop the producers, heal the remaining faults, and wait until all tasks are finished.

        If ddq reports lost writes meanwhile, accept the loss and wait once more.
        """
        if self._application is not None:
            self._application.stop_producing()
        self._pool.load.producing = False
        if stayed := bool(self.faults.staying):
            await self.repair()
        if self._stops is not None:
            await self._stops.restart()
        await self._pool.stop_producing()
        timeout_s = DRAIN_AFTER_LOSS_S if self.has_lost_writes else DRAIN_TIMEOUT_S
        try:
            self._drained = await self._pool.drain(timeout_s)
        except RollbackDetected as error:
            await self._accept_rollback(str(error))
            self._drained = await self._pool.drain(timeout_s)
        if not self._drained:
            self.problems.append(f"it was not drained within {timeout_s:g} s")
        if self._application is not None:
            await self._application.drain(APPLICATION_DRAIN_TIMEOUT_S)
            self.problems += self._application.problems
        if stayed:
            await self._check_healed()

    async def collect(self) -> None:
        """Save the elected master's journal and tasks, then play any fault that destroys data."""
        self.writer.close()
        self._progress.phase = "collect"
        shards = self._pool.shards
        trimmed = await self.deployment.system.write_journal(self._run.journal, shards)
        if limited := self._limited_topics:
            await self.deployment.system.write_journal(self._run.limited_journal, limited)
        final = await collect_final(
            self._pool.served_client, self.topics, drained=self._drained, trimmed=trimmed
        )
        try:
            final.differing = await self.deployment.system.differing_keys(shards)
        except (RedisError, OSError) as error:
            self.problems.append(f"the nodes of the store could not be compared: {error}")
        self._run.write_final(final)
        if self._drained and not self.problems:
            # Otherwise a node may still be waiting to start, and have no guard yet.
            await note_missing_guards(self.deployment.cluster)
        if self._pool.load.key_topic and self._drained:
            await self._collect_slots(final)
            self._run.write_final(final)
        for schedule in () if self.has_lost_writes else filter(is_last, self.played):
            self._progress.phase = "data loss"
            final.loss = await play_last(schedule, self.deployment.context, self.problems)
            self._run.write_final(final)

    async def _collect_slots(self, final: Final) -> None:
        topic = self._pool.load.key_topic
        try:
            async with open_store(self.deployment.cluster) as store:
                final.topics[topic].slots = await slot_members(store, topic)
                final.damaged_slots = await damage_slot_holders(store, self._pool.served_client)
        except (ClusterError, DdqError, RedisError, OSError) as error:
            self.problems.append(f"the slots of key limits could not be checked: {error}")

    # For drivers -----------------------------------------------------------------------------

    def leave_out(self, fault: str, why: str) -> None:
        """Say on the terminal and in the report that the run does not test a fault."""
        self.writer.note("harness", "left_out", LeftOutNote(f"{fault} ({why})"))
        line = f"{LEFT_OUT}{fault} in {self.plan.name} ({why})"
        self.console.print(line, highlight=False, soft_wrap=True, markup=False)

    def inspect_while(self, is_calm: Callable[[], bool]) -> None:
        """Let the workload's inspectors call every server whenever the function returns True."""
        self._pool.load.is_calm = is_calm

    async def repair(self, *, waits: bool = True) -> None:
        """Heal the faults that were left in place; see ``FaultRecorder.step`` for ``waits``."""
        async with self.faults.step("repair", "fault left in place", waits=waits):
            self.faults.staying.clear()
            await self.staying.aclose()

    async def check_health(self) -> None:
        """Wait until the store is in sync and every API server is serving.

        While a fault is left in place, a host may be down, so only wait until the store is
        *usable*: it has an elected master with enough replicas to confirm writes.

        Raises:
            ClusterError: the deployment did not become healthy in time.
        """
        if self.faults.staying:
            await eventually(
                lambda: is_usable(self.deployment.cluster, self.plan.mode),
                self._experiment.health_timeout_s,
                "the store has no usable master",
                error=ClusterError,
            )
            return
        await self.deployment.cluster.wait_until_in_sync(self._experiment.health_timeout_s)
        await self.deployment.system.wait_until_serving(self._experiment.health_timeout_s)

    @property
    def failovers_count(self) -> int:
        """Return the number of failovers so far, counting those without a write between as one."""
        return self._progress.failovers

    async def sees_failovers(self, count: int, timeout_s: float) -> bool:
        """Wait until the run has recorded ``count`` failovers; return False on timeout."""
        try:
            return await eventually(lambda: self._progress.failovers >= count, timeout_s)
        except TimeoutError:
            return False

    def begin_schedule(self, schedule: Schedule) -> None:
        """Add a schedule to the saved plan, so that a replay includes it.

        The caller then plays the schedule, unless it destroys data: ``collect`` plays those.
        """
        if is_last(schedule) and any(map(is_last, self.played)):
            return  # Play a schedule that destroys data only once, even if the scenario repeats.
        self.played.append(schedule)
        save_plan(self._run.schedule, self.plan, self._experiment.gates, self.played)

    @contextlib.asynccontextmanager
    async def step(self, kind: str, target: str) -> AsyncIterator[None]:
        """Record and time one step of a procedure, until a write is confirmed again."""
        began_s = time.monotonic()
        async with self.faults.step(kind, target):
            yield
        took_s = time.monotonic() - began_s
        self.console.print(f"{kind} {target}: {took_s:.1f} s", highlight=False, soft_wrap=True)

    @property
    def ddq(self) -> ProcessSystem:
        """Return the system as ddq's processes, for procedures that are specific to ddq."""
        assert isinstance(self.deployment.system, ProcessSystem)
        return self.deployment.system

    @property
    def sentinel(self) -> SentinelCluster:
        """Return the store, which must be a Sentinel deployment."""
        assert isinstance(self.deployment.cluster, SentinelCluster)
        return self.deployment.cluster

    @property
    def sharded(self) -> ShardedCluster:
        """Return the store, which must be a Cluster."""
        assert isinstance(self.deployment.cluster, ShardedCluster)
        return self.deployment.cluster


def replicas_count(cluster: Cluster) -> int:
    """Return how many replicas each master is configured to have."""
    data = [node for node in cluster.nodes if node.kind is NodeKind.DATA]
    return max((len(cluster.group(node)) - 1 for node in data), default=-1)


@contextlib.asynccontextmanager
async def _logging_to(file: Path) -> AsyncIterator[None]:
    """Send the log of ddq's client to a file, so that it does not garble the progress display."""
    handler = logging.FileHandler(file)
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    logger = logging.getLogger("ddq")
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        handler.close()


@contextlib.asynccontextmanager
async def open_session(
    experiment: Experiment,
    plan: RunPlan,
    folder: Path,
    console: Console,
    *,
    open_deployment: OpenDeployment,
    verbose: bool,
) -> AsyncIterator[RecordedSession]:
    """Save the plan, start the CPU monitor, the deployment and the clients, and yield a session."""
    run, progress = Run(folder), Progress(experiment.title)
    save_plan(run.schedule, plan, experiment.gates, [])
    detail = console if verbose else Console(quiet=True)
    async with (
        processor_waits(folder, run.waits),
        timing_logs(run),
        _logging_to(run.clients_log),
        open_deployment(plan, folder, experiment.needs) as deployment,
        deployment.system.connect() as clients,
        shown(progress, console, verbose=verbose),
    ):
        for line in deployment.missing:
            detail.print(f"not available here: {line}", highlight=False, soft_wrap=True)
        with HistoryWriter(run.history) as writer:
            session = RecordedSession(
                experiment,
                plan,
                deployment,
                clients,
                writer=writer,
                progress=progress,
                console=console,
            )
            yield session


__all__ = ["Experiment", "RecordedSession", "open_session"]
