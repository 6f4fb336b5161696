"""The rows of ddq list and ddq dead list."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from rich.cells import cell_len

from ddq.cli.common.output import console, escaped, preview, shortened, table, when
from ddq.client import Client, Task
from ddq.ops.diagnosis.summaries import NOT_READ, TOO_LARGE, Summaries, Summary, latest_note

_COLUMNS = (
    "id",
    "state",
    "attempt>",
    "due",
    "size>",
    "call",
    "schedule",
    "key",
    "deadline",
    "last error",
)
_OPTIONAL = {"call", "schedule", "key", "deadline"}
"""Columns that are left out if no task has a value in them."""
_GAP_CHARS = 2


async def show_tasks(client: Client, tasks: Sequence[Task], *, payloads: bool) -> None:
    """Print a table of tasks; or several lines for each, if the terminal is too narrow for it."""
    summaries = await Summaries().of(client, tasks)
    rows = [_row(*each, payloads=payloads) for each in zip(tasks, summaries, strict=True)]
    columns = [name for name in _COLUMNS if name not in _OPTIONAL or any(row[name] for row in rows)]
    if payloads:
        columns.append("payload")
    width_chars = sum(
        max(map(cell_len, [name, *(row[name] for row in rows)])) + _GAP_CHARS for name in columns
    )
    if rows and sys.stdout.isatty() and width_chars > console().width:
        sys.stdout.writelines(map(_record, rows))
        sys.stdout.flush()
    else:
        table(columns, ([row[name] for name in columns] for row in rows), width_chars=width_chars)


def _row(task: Task, summary: Summary, *, payloads: bool) -> dict[str, str]:
    call = f"{summary.function}({shortened(summary.text)})" if summary.function else ""
    cells = {
        "id": task.id,
        "state": task.state.name,
        "attempt>": str(task.attempt),
        "due": when(task.due_time),
        "size>": str(task.payload_size_bytes),
        "call": f"({summary.remark})" if summary in {TOO_LARGE, NOT_READ} else call,
        "schedule": summary.schedule,
        "key": task.key or "",
        "deadline": when(task.deadline) if task.deadline else "",
        "last error": shortened(latest_note(task)),
        "payload": preview(task.payload) if payloads else "",
    }
    return {name: escaped(text) for name, text in cells.items()}


def _record(row: dict[str, str]) -> str:
    """Return the lines of one task, with nothing cut to the width of the terminal."""
    head = f"{row['id']}  {row['state']}  attempt {row['attempt>']}  {row['size>']} bytes\n"
    names = ("call", "schedule", "key", "due", "deadline", "last error", "payload")
    return head + "".join(f"  {name:<10}  {row[name]}\n" for name in names if row[name])
