"""The commands that measure the durability matrix."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich.console import Console
from rich.markdown import Markdown

from chaos.checker.verdict import HARNESS_FAILED
from chaos.cli.options import ClusterKind, DownAfter, LocalCluster, Steps
from chaos.measure.matrix.columns import COLUMNS, CONTROL, Column
from chaos.measure.matrix.rows import ROWS, MatrixRow, row
from chaos.measure.matrix.run import MatrixPlan, measure_matrix
from chaos.measure.matrix.table import Cell, markdown, merged, read_cells, write_cells
from chaos.runner.deployment import choose_backend
from chaos.runner.folders import RUNS

MATRIX_STEPS = 3

Rows = Annotated[
    list[str] | None,
    typer.Argument(help="Faults to measure, by their row names in the matrix. Default: all."),
]
Columns = Annotated[
    list[str] | None,
    typer.Option(
        "--column",
        help="Durability level to measure: terms (quorum in a store with terms), all (the same "
        "as quorum without terms), fast, or rule-off (a plain WAIT, as a control). Repeatable.",
    ),
]
Folder = Annotated[
    Path, typer.Option(help="Folder for the results. Trials already recorded there are skipped.")
]
Fresh = Annotated[bool, typer.Option("--fresh", help="Empty the folder first.")]
Jobs = Annotated[
    int,
    typer.Option(
        min=1,
        max=32,
        help="Number of matrix cells to measure in parallel. Limit their load with --rate.",
    ),
]
WriteRate = Annotated[
    float,
    typer.Option(min=0, help="Maximum enqueues per second; 0 sends as fast as they are confirmed."),
]
Update = Annotated[
    Path | None,
    typer.Option(
        help="Replace the measured rows and columns in this file, such as "
        "docs/durability-matrix.json, and keep its other cells."
    ),
]

_BY_NAME = {column.name: column for column in COLUMNS}


def exit_code(cells: Sequence[Cell]) -> int:
    """1: something was lost that is claimed; 2: a control lost nothing, or a cell is empty."""
    if any(cell.broken for cell in cells):
        return 1
    if any(cell.failed and not cell.steps for cell in cells):
        return HARNESS_FAILED
    controls = [cell for cell in cells if not cell.rule]
    blind = bool(controls) and not any(cell.lost for cell in controls)
    return 2 if blind or not all(cell.steps for cell in cells) else 0


def _perform(plan: MatrixPlan, out: Console, *, fresh: bool, update: Path | None = None) -> None:
    if not any(each.applies_to(column) for each in plan.rows for column in plan.columns):
        first = plan.rows[0]
        names = ", ".join(column.name for column in COLUMNS if first.applies_to(column))
        raise typer.BadParameter(f"{first.name} has only these columns: {names}")
    if update is not None:
        # Before hours of measuring.
        _saved_cells(update)
    if fresh and plan.folder.exists():
        shutil.rmtree(plan.folder)
    found = asyncio.run(measure_matrix(plan, out))
    out.print(Markdown(markdown(found, plan.command)))
    for cell in found:
        if cell.broken:
            where = f"{cell.row} in {cell.column.heading}"
            out.print(f"[red]INVALID[/]: {where} lost {cell.lost:,} of {cell.acked:,}")
    controls = [cell for cell in found if not cell.rule]
    if controls:
        lost = sum(cell.lost for cell in controls)
        out.print(f"control ({CONTROL.heading}): {lost:,} lost")
    out.print(f"table: {plan.folder / 'matrix.md'}", highlight=False, soft_wrap=True)
    if update is not None:
        # The folder can also hold steps of an earlier command.
        asked = {(r.name, column) for r in plan.rows for column in plan.columns}
        new = [cell for cell in found if (cell.row, cell.column) in asked]
        write_cells(update, merged(_saved_cells(update), new))
        count = sum(cell.steps > 0 for cell in new)
        out.print(f"updated {count} cells in {update}", highlight=False, soft_wrap=True)
    raise typer.Exit(exit_code(found))


def _saved_cells(path: Path) -> list[Cell]:
    try:
        return read_cells(path)
    except (OSError, msgspec.DecodeError) as error:
        raise typer.BadParameter(
            f"cannot read {path} as a durability matrix ({error}); give the matrix.json of an "
            "earlier measurement",
            param_hint="--update",
        ) from None


def _rows(names: Sequence[str] | None) -> list[MatrixRow]:
    try:
        return [row(name) for name in names] if names else list(ROWS)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


def _columns(names: Sequence[str] | None) -> list[Column]:
    try:
        return [_BY_NAME[name] for name in names or _BY_NAME]
    except KeyError as error:
        raise typer.BadParameter(f"no column {error}; there are {', '.join(_BY_NAME)}") from None


def durability_matrix(  # noqa: PLR0917 - typer calls it by name
    rows: Rows = None,
    column: Columns = None,
    steps: Steps = 0,
    down_after_ms: DownAfter = 1_000,
    folder: Folder = RUNS / "durability-matrix",
    fresh: Fresh = False,
    jobs: Jobs = 1,
    rate: WriteRate = 0.0,
    update: Update = None,
    _cluster: LocalCluster = None,
) -> None:
    """Measure the writes lost at each durability level under each fault; takes hours."""
    choose_backend("process")
    plan = MatrixPlan(
        _rows(rows),
        _columns(column),
        folder,
        "make durability-matrix",
        steps,
        down_after_ms=down_after_ms,
        jobs=jobs,
        rate=rate,
    )
    _perform(plan, Console(), fresh=fresh, update=update)


def matrix(  # noqa: PLR0917 - typer calls it by name
    rows: Rows = None,
    column: Columns = None,
    steps: Steps = MATRIX_STEPS,
    down_after_ms: DownAfter = 1_000,
    folder: Folder = RUNS / "matrix",
    fresh: Fresh = False,
    cluster: ClusterKind = None,
) -> None:
    """Measure a quick durability matrix with few trials, in containers if Docker is available."""
    out = Console()
    kind, why = choose_backend(cluster)
    out.print(why, highlight=False)
    plan = MatrixPlan(
        _rows(rows), _columns(column), folder, "make chaos-matrix", steps, kind, down_after_ms
    )
    _perform(plan, out, fresh=fresh)


def register(app: typer.Typer, epilog: str) -> None:
    """Adds them to the program."""
    app.command(name="durability-matrix", epilog=epilog)(durability_matrix)
    app.command(name="matrix", epilog=epilog)(matrix)
