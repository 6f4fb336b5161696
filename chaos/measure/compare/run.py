"""Runs one queue through one fault, with the same store and traffic as every other queue."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import random
import re
import shutil
import sys
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec

import ddq
from chaos.application.driver import DRIVER_MODULE
from chaos.application.driver_process import DriverCommand
from chaos.application.run import START_TIMEOUT_S, Application
from chaos.application.traffic import PlannedTask, bursts
from chaos.checker.end_to_end import Kind, check
from chaos.clusters import ClusterError
from chaos.clusters.process.sentinel import MASTER_NAME, SentinelCluster
from chaos.eventually import eventually
from chaos.faults import FaultContext, kind
from chaos.faults.nemesis import SETTLE_TIMEOUT_S
from chaos.history.application import Inventory, read_events
from chaos.measure.compare.outcome import (
    MISSING,
    Outcome,
    acknowledgements,
    declaration,
    measure,
    tasks,
)
from chaos.systems.ddq.options import SystemOptions
from chaos.systems.ddq.processes import ProcessSystem
from chaos.systems.drivers import Queue
from ddq.config import Settings

FAULTS = {
    "none": None,
    "master-killed": ("kill", "master"),
    "master-paused": ("pause", "master"),
    "master-partitioned": ("partition-host", "master-host"),
    "worker-killed": ("kill", "worker"),
}
DOWN_AFTER_MS = 2_000
HOLD_S = (6.0, 9.0)
CALM_S = 5.0
"""Traffic before the fault and after the recovery. It also covers the longest delay and handler."""
POLL_S = 2.0


@dataclass(frozen=True, slots=True)
class Traffic:
    """Tasks per second, and seconds that are added to every delay."""

    rate: float
    extra_delay_s: int


class Comparison:
    """One run, in a folder of its own below ``parent``."""

    def __init__(self, queue: Queue, fault: str, seed: int, traffic: Traffic, parent: Path) -> None:
        self.queue = queue
        self._traffic = traffic
        self._run = Outcome(queue.name, fault, seed, ddq.__version__ if queue.durability else "")
        self.folder = parent.absolute() / self._run.name
        self._log = self.folder / "application.jsonl"
        self._result = self.folder / "result.json"

    def saved(self) -> Outcome | None:
        """Return the outcome, if this run has been finished before."""
        try:
            return msgspec.json.decode(self._result.read_bytes(), type=Outcome)
        except (FileNotFoundError, msgspec.DecodeError):
            return None

    async def run(self) -> Outcome:
        """Run it and save the outcome.

        Raises:
            ClusterError: a driver or the harness failed, which says nothing about the queue.
        """
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True)
        async with self._deployed() as (cluster, application):
            master = await cluster.wait_for_master()
            await asyncio.sleep(CALM_S)
            await self._inject(cluster, application)
            await self._until_acknowledged(application)
            await asyncio.sleep(CALM_S)
            end_ms, self._run.load = time.time() * 1_000, round(os.getloadavg()[0])
            overdue = await self._recover(application)
            if "master" not in self._run.fault and await cluster.wait_for_master() != master:
                raise ClusterError("the store failed over without a fault; use fewer --jobs")
            stored = await self._stored(cluster)
        events = read_events(self._log)
        outcome = measure(self._run, events, overdue=overdue, stored=stored, end_ms=end_ms)
        if not outcome.acknowledged:
            raise ClusterError(f"no enqueue was acknowledged; see {self._log}")
        for each in check(events).violations:
            self._note(f"{each.kind}: {each.task} {each.detail}", each.at_ms)
        self._result.write_bytes(msgspec.json.encode(outcome))
        return outcome

    @contextlib.asynccontextmanager
    async def _deployed(self) -> AsyncIterator[tuple[SentinelCluster, Application]]:
        async with contextlib.AsyncExitStack() as stack:
            # Every queue gets the same settings for its data nodes and Sentinels. The guards are
            # part of ddq, so only its nodes run under `ddq node` and have terms.
            is_ddq = self.queue.durability is not None
            cluster = SentinelCluster(
                folder=self.folder / "store",
                down_after_ms=DOWN_AFTER_MS,
                as_shipped=is_ddq,
                terms=is_ddq,
            )
            stack.push_async_callback(cluster.stop)
            await cluster.start()
            # Clients ask the first Sentinel first. At every third seed it is on the master's host.
            first = self._run.seed % len(cluster.sentinels)
            cluster.sentinels = cluster.sentinels[first:] + cluster.sentinels[:first]
            sentinels = ",".join(each.address for each in cluster.sentinels)
            env = {"SENTINELS": sentinels, "MASTER_NAME": MASTER_NAME}
            if self.queue.durability:
                options = SystemOptions(
                    self.queue.durability,
                    apis=1,
                    schedulers=0,
                    leader_lease_ms=Settings().leader_lease_ms,
                    env={"DDQ_SCHEDULER": "true"},
                )
                system = ProcessSystem(cluster, self.folder, options)
                stack.push_async_callback(system.stop)
                await system.start()
                env["DDQ_ADDRESS"] = system.addresses[0]
            producer = self._driver("producer", "producer", env)
            workers = [self._driver(f"worker{n}", "worker", env) for n in (1, 2)]
            application = Application(
                self._log, producer, workers, self._tasks(), self._traffic.rate
            )
            await stack.enter_async_context(application.running())
            self._note("traffic started")
            yield cluster, application

    def _driver(self, name: str, role: str, env: dict[str, str]) -> DriverCommand:
        if self.queue.command:
            return DriverCommand(name, [*self.queue.command, role], env)
        arguments = [role.replace("worker", "async-worker"), env["DDQ_ADDRESS"], "application"]
        return DriverCommand(name, [sys.executable, "-m", DRIVER_MODULE, *arguments])

    def _tasks(self) -> Iterator[list[PlannedTask]]:
        """Yield tasks one by one: a fault could fall between two bursts."""
        cancels = declaration(read_events(self._log)).cancel
        for task in itertools.chain.from_iterable(bursts(f"compare/{self._run.seed}")):
            task.request.delay_ms += self._traffic.extra_delay_s * 1_000
            yield [task if cancels else PlannedTask(task.request, None)]

    @property
    def _recovery_s(self) -> float:
        return declaration(read_events(self._log)).recovery_ms / 1_000

    async def _inject(self, cluster: SentinelCluster, application: Application) -> None:
        hold_s = random.Random(self._run.seed).uniform(*HOLD_S)
        if (chosen := FAULTS[self._run.fault]) is None:
            await asyncio.sleep(hold_s)
            return
        name, target = chosen
        context = FaultContext(cluster, {"worker": application.busy_worker})
        fault, old = kind(name).make(context, target, {}), await cluster.wait_for_master()
        self._note(f"injected {json.dumps(await fault.inject())}")
        await asyncio.sleep(hold_s)
        if target != "worker":
            await cluster.wait_for_master(old, SETTLE_TIMEOUT_S)
        await fault.verify()
        await fault.heal()
        self._note("healed")
        await cluster.wait_until_in_sync(SETTLE_TIMEOUT_S)
        self._note("the replicas are in sync")

    async def _until_acknowledged(self, application: Application) -> None:
        """Keep the traffic going until an outage is over, so that all of it is measured."""

        def count() -> int:
            return len(acknowledgements(read_events(self._log)))

        before = count()
        with contextlib.suppress(TimeoutError):
            await eventually(
                lambda: application.problems or count() > before, self._recovery_s, poll_s=POLL_S
            )

    async def _recover(self, application: Application) -> set[str]:
        """Drain, with one restart of the workers if needed. Return the tasks unfinished by then."""
        timeout_s = self._traffic.extra_delay_s + CALM_S + self._recovery_s
        overdue = await self._drain(application, timeout_s, Kind.STUCK, *MISSING)
        if overdue:
            self._note(f"restarting the workers; unfinished: {' '.join(sorted(overdue))}")
            for worker in application.workers:
                await worker.kill()
                await worker.restart()
            await eventually(
                lambda: application.problems or all(each.ready for each in application.workers),
                START_TIMEOUT_S,
                "the restarted workers did not write `ready`",
                error=ClusterError,
            )
            await asyncio.sleep(CALM_S)
            await self._drain(application, timeout_s, Kind.STUCK)
        return overdue

    async def _drain(self, application: Application, timeout_s: float, *kinds: Kind) -> set[str]:
        """Wait until no task has a violation of these kinds, and return those that still do."""
        await application.drain(0)
        until_s = time.monotonic() + timeout_s
        while not application.problems:
            events, is_late = read_events(self._log), time.monotonic() > until_s
            error = next(each.error for each in reversed(events) if isinstance(each, Inventory))
            left = tasks(check(events), *kinds)
            if not error and (is_late or not left):
                return left
            if is_late:
                raise ClusterError(f"the producer could not list the queue: {error}")
            await asyncio.sleep(POLL_S)
            await application.drain(0)
        raise ClusterError("; ".join(application.problems))

    async def _stored(self, cluster: SentinelCluster) -> set[str]:
        """Return the tasks whose payload is in a snapshot of the master; no driver is asked."""
        master = await cluster.wait_for_master()
        await cluster.command(master, "CONFIG", "SET", "rdbcompression", "no", timeout_s=30)
        await cluster.command(master, "SAVE", timeout_s=30)
        snapshot = cluster.config(master).with_name("dump.rdb")
        self._note(f"snapshot of the surviving master: {snapshot.relative_to(self.folder)}")
        return set(re.findall(r'"(task-\d+)[\\"]', snapshot.read_text("latin-1")))

    def _note(self, text: str, at_ms: float = 0.0) -> None:
        with (self.folder / "findings.txt").open("a", encoding="utf-8") as file:
            print(f"{at_ms or time.time() * 1_000:.0f} {text}", file=file)
