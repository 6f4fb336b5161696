"""The durability matrix: every row in every mode, step by step; each step is kept as it ends."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import msgspec
from rich.console import Console

from chaos.clusters import ClusterError
from chaos.clusters.process import ShardedCluster
from chaos.clusters.resp import ReplyError
from chaos.measure.matrix.columns import RULE_OFF, Column
from chaos.measure.matrix.rows import MatrixRow
from chaos.measure.matrix.step import StepResult, measure
from chaos.measure.matrix.table import Cell, cells, markdown, write_cells
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan
from chaos.runner.deployment import Deployment, open_deployment
from chaos.runner.errors import leaves
from ddq.client import Client
from ddq.errors import DdqError

CLAIMED_STEPS = 20
"""A fault that loses writes in one step of seven is then seen with a probability of 95 %."""


@dataclass(frozen=True, slots=True)
class MatrixPlan:
    """What is measured.

    Attributes:
        steps: of each cell; 0: CLAIMED_STEPS where the mode claims the row, else those of the row.
        folder: where steps, table and logs are; what is in it already is not run again.
        jobs: cells that are measured at a time, each on a deployment of its own.
        rate: most enqueues per second of a step; 0: as many as are acknowledged.
    """

    rows: Sequence[MatrixRow]
    columns: Sequence[Column]
    folder: Path
    command: str
    steps: int = 0
    cluster: str = "process"
    down_after_ms: int = 1_000
    jobs: int = 1
    rate: float = 0.0

    def of(self, row: MatrixRow, column: Column) -> int:
        """How many steps a cell has."""
        return self.steps or (CLAIMED_STEPS if row.is_claimed_by(column) else row.steps)

    @property
    def log(self) -> Path:
        """One line per step."""
        return self.folder / "steps.jsonl"


@dataclass(frozen=True, slots=True)
class _Job:
    row: MatrixRow
    column: Column
    number: int
    of: int

    @property
    def key(self) -> tuple[str, Column, int, int]:
        return (self.row.name, self.column, self.number, self.of)


async def measure_matrix(plan: MatrixPlan, console: Console) -> list[Cell]:
    """Runs what is not there yet, and writes matrix.json and matrix.md."""
    plan.folder.mkdir(parents=True, exist_ok=True)
    done = read_steps(plan.log)
    missing = deque(_missing_by_cell(plan, done))
    count = sum(map(len, missing))
    console.print(f"{count} steps to run, {len(done)} are in {plan.log}", highlight=False)
    # Deployments that start at once take the processor from the Sentinels of all others.
    starting = asyncio.Lock()

    async def measure_cells() -> None:
        while missing:
            jobs = missing.popleft()
            while jobs:
                await _run_on_one_deployment(plan, jobs, done, console, starting)

    async with asyncio.TaskGroup() as group:
        for _ in range(plan.jobs):
            group.create_task(measure_cells(), name="matrix cells")
    return write_tables(plan, done)


def _missing_by_cell(plan: MatrixPlan, done: Sequence[StepResult]) -> Iterator[deque[_Job]]:
    keys = {step.key for step in done if step.counts}
    for column in plan.columns:
        for row in (each for each in plan.rows if each.applies_to(column)):
            of = plan.of(row, column)
            jobs = (_Job(row, column, number, of) for number in range(of))
            yield deque(job for job in jobs if job.key not in keys)


async def _run_on_one_deployment(
    plan: MatrixPlan,
    jobs: deque[_Job],
    done: list[StepResult],
    console: Console,
    starting: asyncio.Lock,
) -> None:
    """Runs and removes the jobs of a cell, at least one, until the cluster does not recover."""
    job = jobs.popleft()
    column = job.column.name
    folder = plan.folder / "deployments" / f"{time.strftime('%H-%M-%S')}-{job.row.name}-{column}"
    run = RunPlan(
        "durability-matrix",
        0,
        job.column.mode,
        cluster=plan.cluster,
        down_after_ms=plan.down_after_ms,
        mutation="" if job.column.rule else RULE_OFF,
    ).with_terms(job.column.terms)
    needs = Needs(job.row.needs, sharded=job.row.sharded)
    try:
        async with AsyncExitStack() as stack:
            async with starting:
                deployment = await stack.enter_async_context(open_deployment(run, folder, needs))
            clients = await stack.enter_async_context(deployment.system.connect(failover=False))
            while True:
                step = await _run_step(plan, job, deployment, clients)
                _keep(plan, done, step, console)
                if step.problem or not jobs:
                    break
                job = jobs.popleft()
    except* (ClusterError, DdqError, OSError) as errors:
        # The deployment could not be started or ended.
        problem = "; ".join(str(error) for error in leaves(errors))
        _keep(plan, done, _failed(job, problem), console)


async def _run_step(
    plan: MatrixPlan, job: _Job, deployment: Deployment, clients: Sequence[Client]
) -> StepResult:
    schedule = job.row.schedule(job.number, job.of, plan.down_after_ms)
    topic = _topic(deployment, f"matrix-{time.monotonic_ns()}")
    problem = ""
    step: StepResult | None = None
    try:
        step = await measure(
            deployment,
            clients,
            schedule,
            topic,
            job.column.mode,
            rate=plan.rate,
        )
        step = _named(step, job)
    except* (ClusterError, DdqError, OSError, ReplyError) as errors:
        problem = "; ".join(str(error) for error in leaves(errors))
    return step if step is not None else _failed(job, problem)


def _named(step: StepResult, job: _Job) -> StepResult:
    step.row, step.mode, step.rule = job.row.name, job.column.mode.value, job.column.rule
    step.terms, step.number, step.of = job.column.terms, job.number, job.of
    return step


def _failed(job: _Job, problem: str) -> StepResult:
    return StepResult(
        job.row.name,
        job.column.mode.value,
        job.column.rule,
        job.number,
        job.of,
        happened=False,
        problem=problem or "it failed",
        terms=job.column.terms,
    )


def _topic(deployment: Deployment, name: str) -> str:
    """A topic on the first shard of a Cluster, into which faults are injected."""
    if not isinstance(deployment.cluster, ShardedCluster):
        return name
    first = range(16_384 // len(deployment.cluster.shards))
    tries = (f"{name}-{n}" for n in range(1_000))
    return next(
        each
        for each in tries
        if deployment.cluster.slot_of(deployment.system.shard_key(each)) in first
    )


def _keep(plan: MatrixPlan, done: list[StepResult], step: StepResult, console: Console) -> None:
    done.append(step)
    with plan.log.open("ab") as log:
        log.write(msgspec.json.encode(step) + b"\n")
    where = f"{step.column.heading}, {step.row}, step {step.number + 1}/{step.of}"
    if step.problem:
        outcome = f"failed: {step.problem}"
    else:
        what = "" if step.happened else " (did not happen)"
        back = f", back {step.back_s:.1f} s after the new master" if step.back_s else ""
        outcome = (
            f"{step.acked:,} acknowledged, {step.unknown} unknown, {step.lost:,} LOST, "
            f"outage {step.outage_s:.1f} s{back}{what}"
        )
    console.print(f"{where}: {outcome}", highlight=False, markup=False, soft_wrap=True)
    write_tables(plan, done)


def read_steps(log: Path) -> list[StepResult]:
    """The steps that were kept."""
    if not log.exists():
        return []
    return [msgspec.json.decode(line, type=StepResult) for line in log.read_bytes().splitlines()]


def write_tables(plan: MatrixPlan, done: Sequence[StepResult]) -> list[Cell]:
    """matrix.json for programs, matrix.md for people."""
    found = cells(done)
    write_cells(plan.folder / "matrix.json", found)
    (plan.folder / "matrix.md").write_text(markdown(found, plan.command))
    return found
