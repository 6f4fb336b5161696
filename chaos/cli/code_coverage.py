"""The command that reports which code of ddq a set of runs never executed."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from chaos.cli.options import LocalCluster, Rate, Seed
from chaos.cli.runs import DEFAULTS, default_plans, named_plans, new_template
from chaos.runner.campaign import exit_code, run_all
from chaos.runner.folders import RUNS


def coverage(
    scenario: Annotated[
        str,
        typer.Option(help="Scenarios, separated by commas. Default: those of `make chaos-full`."),
    ] = "",
    folder: Annotated[
        Path | None,
        typer.Option(help="Folder for the coverage data. Data already there is included."),
    ] = None,
    *,
    seed: Seed = None,
    rate: Rate = DEFAULTS.rate / 2,
    _cluster: LocalCluster = None,
) -> None:
    """Run scenarios under coverage.py, and list the functions and scripts that never ran."""
    # Late: no other command needs coverage.py, or loads ddq's store.
    from chaos.code_coverage.gaps import gaps  # noqa: PLC0415
    from chaos.code_coverage.probe import measuring  # noqa: PLC0415

    out = Console(highlight=False, soft_wrap=True)
    template = new_template(
        out, seed=seed, cluster="process", rate=rate, down_after_ms=DEFAULTS.down_after_ms
    )
    if scenario:
        plans = named_plans(scenario.split(","), template, out)
    else:
        plans = default_plans(template, None, out)
    folder = folder or RUNS / f"coverage-{template.seed}"
    with measuring(folder):
        outcomes = run_all(plans, out)
    parts = gaps(folder)
    for part in parts.values():
        for file, names in sorted(part.missed.items()):
            out.print(f"never executed in {file}: {', '.join(names)}", markup=False)
    for name, part in parts.items():
        out.print(f"{name}: {part.executed_count} of {part.count} executed")
    out.print(f"lines: {folder / 'coverage.json'}", markup=False)
    raise typer.Exit(exit_code(outcomes))
