"""The durability matrix as a table: fault and mode → kept or lost, and for how long unavailable."""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from chaos.checker.facts.quantiles import quantile
from chaos.faults import Mode
from chaos.measure.matrix.columns import COLUMNS, Column
from chaos.measure.matrix.rows import ROWS, MatrixRow
from chaos.measure.matrix.step import StepResult
from ddq import __version__


class Cell(msgspec.Struct):
    """One fault in one mode.

    Attributes:
        lossy_steps: of the steps that happened, those that lost something.
        outage_p50_s, outage_max_s: longest times without an acknowledgement, a step.
        back_p95_s: from a new master's election to the first acknowledgement.
        release: the version of ddq that was measured.
    """

    row: str
    mode: Mode
    rule: bool
    claimed: bool
    steps: int
    acked: int
    unknown: int
    lost: int
    lossy_steps: int
    outage_p50_s: float
    outage_max_s: float
    back_p95_s: float | None
    did_not_happen: int
    failed: int
    terms: bool = False
    release: str = ""

    @property
    def column(self) -> Column:
        """Return the column that the cell belongs to."""
        return Column(self.mode, self.rule, self.terms)

    @property
    def kept(self) -> bool:
        """Nothing was lost, in at least one step."""
        return self.steps > 0 and not self.lost

    @property
    def broken(self) -> bool:
        """What was promised was lost."""
        return self.claimed and self.lost > 0


def cells(results: Iterable[StepResult]) -> list[Cell]:
    """In the order of the table; only those of which there is a step."""
    by_cell: dict[tuple[str, Column], list[StepResult]] = {}
    for result in results:
        by_cell.setdefault((result.row, result.column), []).append(result)
    return [
        _cell(row, column, by_cell[row.name, column])
        for row in ROWS
        for column in COLUMNS
        if (row.name, column) in by_cell
    ]


def merged(saved: Iterable[Cell], measured: Iterable[Cell]) -> list[Cell]:
    """Return the saved cells with the measured ones instead of theirs, in the table's order.

    A cell without a step that counts replaces nothing.
    """
    newest = [*saved, *(cell for cell in measured if cell.steps)]
    by_key = {(cell.row, cell.column): cell for cell in newest}
    order = [(row.name, column) for row in ROWS for column in COLUMNS]
    return [*(by_key.pop(key) for key in order if key in by_key), *by_key.values()]


def read_cells(path: Path) -> list[Cell]:
    """Read a matrix.json.

    Raises:
        OSError, msgspec.DecodeError: the file is missing or holds something else.
    """
    return msgspec.json.decode(path.read_bytes().removeprefix(BOM_UTF8), type=list[Cell])


def write_cells(path: Path, found: Sequence[Cell]) -> None:
    """Write a matrix.json."""
    path.write_bytes(msgspec.json.format(msgspec.json.encode(found)) + b"\n")


def _cell(row: MatrixRow, column: Column, steps: Sequence[StepResult]) -> Cell:
    counted = [step for step in steps if step.counts]
    outages = sorted(step.outage_s for step in counted)
    backs = sorted(step.back_s for step in counted if step.back_s is not None)
    return Cell(
        row=row.name,
        mode=column.mode,
        rule=column.rule,
        terms=column.terms,
        claimed=row.is_claimed_by(column),
        steps=len(counted),
        acked=sum(step.acked for step in counted),
        unknown=sum(step.unknown for step in counted),
        lost=sum(step.lost for step in counted),
        lossy_steps=sum(step.lost > 0 for step in counted),
        outage_p50_s=quantile(outages, 0.5, default=0.0),
        outage_max_s=quantile(outages, 1.0, default=0.0),
        back_p95_s=quantile(backs, 0.95) if backs else None,
        did_not_happen=sum(not step.happened and not step.problem for step in steps),
        failed=sum(bool(step.problem) for step in steps),
        release=__version__,
    )


def markdown(found: Sequence[Cell], command: str) -> str:
    """Return the table of docs/reference/durability.md."""
    at = {(cell.row, cell.column): cell for cell in found}
    columns = [c for c in COLUMNS if any(cell.column == c for cell in found)]
    lines = [
        f"Measured by `{command}`. A step is one injection of the fault. A cell gives the",
        "confirmed enqueues that were kept or lost, then the longest time without a confirmation",
        "in the median and the worst step. *Back* is the p95 of the time from a new master's",
        "election to the next confirmation. The cell ends with the release that was measured.",
        "**Bold**: the mode promises to lose nothing.",
        "",
        "| fault | " + " | ".join(column.heading for column in columns) + " |",
        "|---" * (len(columns) + 1) + "|",
    ]
    for row in ROWS:
        if any(cell.row == row.name for cell in found):
            texts = [
                _cell_text(at.get((row.name, column)))
                if row.applies_to(column)
                else _other_store(column)
                for column in columns
            ]
            lines.append(f"| {row.name}: {row.doc} | " + " | ".join(texts) + " |")
    return "\n".join([*lines, ""])


def _other_store(column: Column) -> str:
    return "no terms" if column.terms else "needs `ddq node`"


def _cell_text(cell: Cell | None) -> str:
    if cell is None or not cell.steps:
        return "not measured"
    what = (
        "kept"
        if cell.kept
        else f"lost {cell.lost:,} of {cell.acked:,} in {cell.lossy_steps} of {cell.steps} steps"
    )
    if cell.kept:
        what = f"{what} ({cell.acked:,} in {cell.steps} steps)"
    what = f"**{what}**" if cell.claimed else what
    back = "" if cell.back_p95_s is None else f"; back {cell.back_p95_s:.1f} s"
    return f"{what}; {cell.outage_p50_s:.1f} s, {cell.outage_max_s:.1f} s{back}; {cell.release}"
