"""The command that shrinks a failing run."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from chaos.checker.judge import judge
from chaos.checker.verdict import Verdict
from chaos.cli.options import Minutes, SavedCluster
from chaos.clusters import ClusterError
from chaos.history.run_folder import Run
from chaos.plan.plan import read_plan, saved_bounds
from chaos.plan.shrink import Schedules, faults, shrink
from chaos.runner.campaign import replay_command, run_one
from chaos.runner.deployment import choose_backend


class _OutOfTimeError(Exception):
    """The budget has no room for another run."""


def shrink_run(
    folder: Annotated[Path, typer.Argument(help="The folder of an INVALID run.")],
    minutes: Minutes = 15.0,
    attempts: Annotated[
        int, typer.Option(min=1, help="How often to try a removal before keeping the fault.")
    ] = 2,
    cluster: SavedCluster = None,
) -> None:
    """Remove faults from a failing run while it still breaks one of the same promises."""
    out = Console(soft_wrap=True, highlight=False, markup=False)
    deadline_s = time.monotonic() + 60 * minutes
    run = Run(folder)
    plan = read_plan(run.schedule)
    plan = replace(plan, cluster=cluster or plan.cluster)
    choose_backend(plan.cluster)
    results = judge(run, saved_bounds(run.schedule)).results
    broken = {promise.id for promise in results.promises if promise.verdict == "INVALID"}
    if not broken:
        raise typer.BadParameter(f"{folder} is {results.verdict}; name an INVALID run")
    if not (total := len(faults(plan.schedules))):
        raise typer.BadParameter(f"{folder} has no schedule of faults; name a run of a scenario")
    best, last_s = plan.schedules, 0.0

    def fails(schedules: Schedules) -> bool:
        nonlocal best, folder, last_s
        if time.monotonic() + last_s >= deadline_s:
            raise _OutOfTimeError
        out.print(f"trying {len(faults(schedules))} of {total} faults: ", end="")
        outcome = run_one(replace(plan, schedules=schedules), Console(quiet=True))
        last_s = outcome.seconds
        out.print(outcome.verdict, *outcome.broken, f"({last_s:.0f} s)")
        if outcome.verdict == "FAILED":
            raise ClusterError(outcome.problem)
        if broken.isdisjoint(outcome.broken):
            return False
        best, folder = schedules, Path(outcome.folder)
        return True

    try:
        shrink(plan.schedules, fails, attempts)
    except _OutOfTimeError:
        out.print("out of time; shrink the run below to continue")
    except KeyboardInterrupt:
        out.print("interrupted; shrink the run below to continue")
        raise
    finally:
        out.print(f"smallest failing run: {len(faults(best))} of {total} faults")
        for step in faults(best):
            out.print(f"  {step.kind} {step.target} for {step.hold_ms / 1_000:.1f} s")
        out.print(f"report: {Run(folder).report}\nreplay: {replay_command(folder)}")
    if total > 1 and best == plan.schedules:
        raise typer.Exit(Verdict.UNKNOWN.exit_code)
