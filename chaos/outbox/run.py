"""Runs the Django application under faults, and collects the evidence."""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from chaos.checker.crashes import crashes_in
from chaos.checker.facts.timeline import Timeline
from chaos.clusters import ClusterError
from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.launch import launch
from chaos.eventually import eventually
from chaos.history.logs import read_logs
from chaos.history.operations import RetrySettings
from chaos.history.reader import decoded_lines
from chaos.history.run_folder import Run
from chaos.outbox.checker import has_met_all_situations
from chaos.outbox.database import Database
from chaos.outbox.evidence import (
    EVENTS_FILE,
    FAR_MS,
    LEASE_MS,
    REQUEST_HEADER,
    TOPIC,
    Evidence,
    Fault,
    HandlerRun,
    Request,
)
from chaos.outbox.faults import Nemesis
from chaos.outbox.observer import observing
from chaos.outbox.worker_process import launch_worker
from chaos.plan.plan import RunPlan
from chaos.runner.topics import create_topic
from chaos.systems.ddq.options import SystemOptions
from chaos.systems.ddq.process import DdqProcess
from chaos.systems.ddq.processes import ProcessSystem
from ddq.client import Client, TaskState
from ddq.errors import DdqError

_TIMEOUT_S = 60.0
_POLL_S = 0.5
_SHOP = "chaos.outbox.shop"
_RETRY = RetrySettings(100, 100, 1_000)
"""So many attempts that the faults cannot use them up."""


async def run_outbox(
    plan: RunPlan,
    folder: Path,
    database: Database,
    say: Callable[[str], None],
    *,
    has_outbox: bool,
    is_brief: bool = False,
) -> Evidence:
    """Carry out one run in the folder, whose path must be absolute.

    Args:
        is_brief: inject each kind of fault once, and let the faults of the relays overlap.

    Raises:
        ClusterError: a process did not start.
    """
    evidence = Evidence()

    def record(fault: Fault, victim: str) -> None:
        evidence.faults.append(fault)
        say(f"{time.strftime('%X')} {victim}: {fault}")

    cluster = SentinelCluster(
        folder=folder / "store",
        down_after_ms=plan.down_after_ms,
        as_shipped=True,
        terms=True,
    )
    system = ProcessSystem(cluster, folder / "ddq", SystemOptions(plan.mode, apis=2, schedulers=1))
    env = {
        "DDQ_ADDRESS": f"ipv4:{','.join(system.addresses)}",
        "DJANGO_SETTINGS_MODULE": f"{_SHOP}.settings",
        "SHOP_DATABASE": json.dumps(database.settings),
        "SHOP_HAS_OUTBOX": json.dumps(has_outbox),
        "SHOP_SEED": str(plan.seed),
    }
    ddq = str(Path(sys.executable).parent / "ddq")
    work = [ddq, "work", f"{_SHOP}.tasks:app", "--concurrency=8", f"--lease={LEASE_MS}ms"]
    nemesis = Nemesis(plan.seed, has_outbox, record, is_brief)
    names = [f"worker{n + 1}" for n in range(nemesis.worker_count)]
    workers = _processes(names, work, "working on", folder, env)
    for worker in workers:
        worker.launcher = launch_worker
    produce = [sys.executable, "-m", _SHOP]
    producers = _processes(["producer1", "producer2"], produce, "producing", folder, env)
    (folder / EVENTS_FILE).touch()
    async with contextlib.AsyncExitStack() as stack:
        for part in (cluster, system):
            stack.push_async_callback(part.stop)
            await part.start()
        await _migrate(folder, env)
        client, _ = await stack.enter_async_context(system.connect())
        await create_topic(client, TOPIC, plan.mode, shards=2, retry=_RETRY, timeout_s=_TIMEOUT_S)
        if has_outbox:
            evidence.samples = []
            await stack.enter_async_context(observing(client, database, evidence.samples))
        async with _running(workers):
            async with _running(producers):
                evidence.problems += await nemesis.inject(cluster, producers, workers)
                await _await_situations(evidence, folder, database)
            # A row that is left is a violation only if ddq could take it.
            await cluster.wait_until_in_sync(_TIMEOUT_S)
            await system.wait_until_serving(_TIMEOUT_S)
            evidence.held = await _drain(client, database)
    evidence.committed, evidence.outbox = database.committed(), database.outbox()
    # No fault of this run makes a process exit.
    crashes = crashes_in(read_logs(Run(folder), 0), Timeline())
    evidence.crashes = [each.summary for each in crashes]
    return _with_events(evidence, folder)


async def _await_situations(evidence: Evidence, folder: Path, database: Database) -> None:
    """Let the traffic continue until it is enough for a verdict, which takes longer under load."""

    async def is_enough() -> bool:
        committed = await asyncio.to_thread(database.committed)
        so_far = Evidence(committed=committed, samples=evidence.samples)
        return has_met_all_situations(_with_events(so_far, folder))

    with contextlib.suppress(TimeoutError):
        await eventually(is_enough, _TIMEOUT_S, poll_s=_POLL_S)


def _with_events(evidence: Evidence, folder: Path) -> Evidence:
    decoder = msgspec.json.Decoder(Request | HandlerRun)
    for _, event in decoded_lines(folder / EVENTS_FILE, decoder, evidence.problems):
        if isinstance(event, Request):
            evidence.requests.append(event)
        else:
            evidence.runs.append(event)
    return evidence


def _processes(
    names: Sequence[str], command: Sequence[str], says: str, folder: Path, env: Mapping[str, str]
) -> list[DdqProcess]:
    return [
        DdqProcess(
            name,
            "",
            command,
            folder,
            says,
            failpoint=folder / f"{name}.failpoint",
            env={**env, "SHOP_PROCESS": name},
        )
        for name in names
    ]


async def _migrate(folder: Path, env: Mapping[str, str]) -> None:
    command = [sys.executable, "-m", "django", "migrate", "--run-syncdb"]
    child = await launch(command, log=folder / "migrate.log", cwd=folder, env=env)
    if await child.wait():
        raise ClusterError(f"could not create the tables: {child.last_words()}")


@contextlib.asynccontextmanager
async def _running(processes: Sequence[DdqProcess]) -> AsyncIterator[None]:
    try:
        for each in processes:
            await each.restart()
        for each in processes:
            problem = f"{each.name} did not start (see {each.log})"
            await eventually(each.ready, _TIMEOUT_S, problem, error=ClusterError)
        yield
    finally:
        await asyncio.gather(*(each.kill() for each in processes))


async def _drain(client: Client, database: Database) -> dict[str, int] | None:
    """Wait until only long timers are left, and return them as ``Evidence.held``."""
    held: dict[str, int] = {}

    async def is_drained() -> bool:
        if await asyncio.to_thread(database.outbox):
            return False
        counts = (await client.stats(TOPIC)).counts
        tasks = [task async for task in client.list_tasks(TOPIC, TaskState.SCHEDULED)]
        far_s = time.time() + FAR_MS / 1_000 / 2
        far = [task for task in tasks if task.due_time and task.due_time.timestamp() > far_s]
        is_idle = not (counts.ready or counts.leased) and len(far) == counts.scheduled
        if is_idle:
            held.update((task.headers[REQUEST_HEADER], task.incarnation) for task in far)
        return is_idle

    try:
        await eventually(is_drained, _TIMEOUT_S, ignoring=(DdqError,), poll_s=_POLL_S)
    except TimeoutError:
        return None
    return held
