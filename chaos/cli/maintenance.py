"""The commands for maintenance procedures: rolling, upgrade, latency, failures, migrate."""

from __future__ import annotations

import asyncio
import os
import shlex
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from chaos.checker.verdict import Verdict
from chaos.cli.options import DownAfter, LocalCluster, Rate
from chaos.clusters import ClusterError
from chaos.faults import Mode
from chaos.history.reader import BadHistoryError
from chaos.measure.failover_latency import Measured, latency
from chaos.measure.outages import failures
from chaos.plan.plan import NO_TERMS
from chaos.report.terminal import show
from chaos.runner.errors import leaves
from chaos.runner.folders import new_folder
from chaos.runner.procedures.migration import migration
from chaos.runner.procedures.procedure import Procedure, ProcedurePlan, failed_lines
from chaos.runner.procedures.rolling import ROLLING
from chaos.runner.procedures.upgrade import UPGRADE
from chaos.runner.run import conclude, perform
from ddq.errors import DdqError

Durability = Annotated[Mode, typer.Option(help="Durability of all topics.")]
Seed = Annotated[int, typer.Option(help="The seed of the traffic.")]


def run_procedure(procedure: Procedure, plan: ProcedurePlan, console: Console) -> Path:
    """Runs and judges a procedure; exits with INVALID's status if a request failed that must not.

    Returns:
        The run's folder.
    """
    if procedure.sharded:
        plan = replace(plan, variant=(NO_TERMS,))
    folder = new_folder(plan)
    console.print(f"[bold]{plan.name}[/]  [dim]{folder}[/]", soft_wrap=True, highlight=False)
    problems: list[str] = []
    try:
        problems = asyncio.run(perform(procedure.experiment, plan, folder, console))
    except* (ClusterError, DdqError, OSError) as errors:
        problems = [f"the run failed: {error}" for error in leaves(errors)]
    try:
        results = conclude(plan, folder, problems).results
    except BadHistoryError as error:
        # It did not come as far as a history.
        raise ClusterError("; ".join([*problems, str(error)])) from None
    show(results, console)
    lines = failed_lines(folder)
    for line in lines:
        console.print(f"[red]{line}[/]", soft_wrap=True, highlight=False)
    if not lines:
        console.print("no request failed")
    if lines and procedure.fails_none:
        raise typer.Exit(Verdict.INVALID.exit_code)
    if results.exit_code:
        raise typer.Exit(results.exit_code)
    return folder


def _plan(name: str, seed: int, durability: Mode, rate: float, down_after_ms: int) -> ProcedurePlan:
    return ProcedurePlan(
        name.partition(" ")[0],
        seed,
        durability,
        rate=rate,
        down_after_ms=down_after_ms,
        arguments=f"{name} --seed {seed} --rate {rate:g} --down-after-ms {down_after_ms}",
    )


def rolling(
    durability: Durability = Mode.QUORUM,
    rate: Rate = 60.0,
    down_after_ms: DownAfter = 2_000,
    *,
    seed: Seed = 1,
    _cluster: LocalCluster = None,
) -> None:
    """Restart every ddq and store process in turn, and then kill each data node, under traffic."""
    name = f"rolling --durability {durability.value}"
    run_procedure(ROLLING, _plan(name, seed, durability, rate, down_after_ms), Console())


def upgrade(rate: Rate = 60.0, *, seed: Seed = 1, _cluster: LocalCluster = None) -> None:
    """Upgrade servers, schedulers and data nodes from the last release and back, under traffic."""
    arguments = f"upgrade --seed {seed} --rate {rate:g}"
    plan = ProcedurePlan("upgrade", seed, Mode.QUORUM, rate=rate, arguments=arguments)
    run_procedure(UPGRADE, plan, Console())


def migrate(
    durability: Durability = Mode.QUORUM,
    rate: Rate = 60.0,
    down_after_ms: DownAfter = 2_000,
    atomic: Annotated[
        bool,
        typer.Option(
            "--atomic", help="Move slots with CLUSTER MIGRATESLOTS (needs Valkey 9 or newer)."
        ),
    ] = False,
    *,
    seed: Seed = 1,
    _cluster: LocalCluster = None,
) -> None:
    """Move a topic's hash slots between the masters of a Cluster, under traffic."""
    name = f"migrate{' --atomic' if atomic else ''} --durability {durability.value}"
    plan = _plan(name, seed, durability, rate, down_after_ms)
    run_procedure(migration(atomic=atomic), plan, Console())


def failover_latency(
    count: Annotated[int, typer.Option(min=1, help="How often the master is killed.")] = 5,
    rate: Rate = 40.0,
    down_after_ms: DownAfter = 2_000,
    *,
    seed: Seed = 1,
    _cluster: LocalCluster = None,
) -> None:
    """Measure how long a failover interrupts each operation at each durability level."""
    console, measured = Console(), Measured()
    name = f"latency --count {count}"
    try:
        run_procedure(
            latency(count, measured), _plan(name, seed, Mode.QUORUM, rate, down_after_ms), console
        )
    finally:
        console.print(measured.table())
        console.print(f"{len(measured.elected_ms)} failovers, load {os.getloadavg()[0]:.1f}")


def each_failure(
    rate: Rate = 20.0,
    down_after_ms: DownAfter = 2_000,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Inject only this failure, named as in the printed table. Repeatable."),
    ] = None,
    *,
    seed: Seed = 1,
    _cluster: LocalCluster = None,
) -> None:
    """Inject each kind of failure, and report what clients see at each durability level."""
    console = Console()
    rows: list[str] = []
    try:
        name = shlex.join(["failures", *(f"--only={each}" for each in only or ())])
        plan = _plan(name, seed, Mode.QUORUM, rate, down_after_ms)
        run_procedure(failures(rows, only or ()), plan, console)
    finally:
        console.print("\n".join(rows), soft_wrap=True, highlight=False, markup=False)


def register(app: typer.Typer, epilog: str) -> None:
    """Adds them to the program."""
    app.command(epilog=epilog)(rolling)
    app.command(epilog=epilog)(upgrade)
    app.command(epilog=epilog)(migrate)
    app.command(name="latency", epilog=epilog)(failover_latency)
    app.command(name="failures", epilog=epilog)(each_failure)


__all__ = ["register", "run_procedure"]
