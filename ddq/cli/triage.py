"""The flags and the output of the commands that scan dead tasks by function and error."""

from __future__ import annotations

import contextlib
import shlex
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Annotated

import typer
from rich.cells import cell_len

from ddq.base.durations import span_text
from ddq.cli.common.exits import UsageError, complain
from ddq.cli.common.output import emit, plain, say, tasks_text
from ddq.cli.common.progress import INTERVAL_S, status_line
from ddq.client import Client, Task
from ddq.client.rpc.outcome import after_steps
from ddq.ops.diagnosis.causes import NONE, Selection, copyable, error_group
from ddq.ops.diagnosis.triage import SCAN_DEFAULT_COUNT, Changes, Scan, groups

Functions = Annotated[
    list[str] | None,
    typer.Option(
        "--function",
        metavar="NAME",
        help="Select the tasks of this function, as ddq dead summary shows it. Repeatable.",
        show_default=False,
    ),
]
Errors = Annotated[
    list[str] | None,
    typer.Option(
        "--error",
        metavar="TEXT",
        help="Select the tasks with this error, as ddq dead summary shows it. Repeatable.",
        show_default=False,
    ),
]
ScanLimit = Annotated[
    int | None,
    typer.Option(
        "--scan-limit",
        min=0,
        help="Read functions and errors from only this many of the newest dead tasks; 0 reads all.",
        show_default=str(SCAN_DEFAULT_COUNT),
    ),
]


def selection(functions: list[str] | None, errors: list[str] | None) -> Selection:
    """Return the selection of the flags, or raise UsageError if it is empty or ambiguous."""
    found = Selection(tuple(map(copyable, functions or ())), tuple(map(copyable, errors or ())))
    for flag, values in (("--function", found.functions), ("--error", found.errors)):
        if "" in values:
            raise UsageError(f"{flag} is empty; give a value of ddq dead summary, such as '{NONE}'")
    if len(set(found.functions)) > 1 and len(set(found.errors)) > 1:
        raise UsageError(
            "several --function and several --error would select all their combinations; run the "
            "command once for each function"
        )
    return found


def flags(selected: Selection) -> str:
    """Return the flags of a selection, quoted for a shell."""
    given = (("--function", selected.functions), ("--error", selected.errors))
    return " ".join(f"{flag} {shlex.quote(value)}" for flag, values in given for value in values)


@contextlib.contextmanager
def _progress() -> Iterator[Callable[[str], None]]:
    """Yield a reporter: a status line on a terminal, else one line a second after the first."""
    printed_s = time.monotonic()

    def print_line(text: str) -> None:
        nonlocal printed_s
        if time.monotonic() - printed_s >= INTERVAL_S:
            printed_s = time.monotonic()
            complain(text)

    with status_line() as show:
        yield show if sys.stderr.isatty() else print_line


async def begin(client: Client, topic: str, selected: Selection, limit: int | None) -> Scan:
    """Return a scan with the limit of --scan-limit."""
    return await Scan.begin(client, topic, selected, SCAN_DEFAULT_COUNT if limit is None else limit)


async def run(client: Client, scan: Scan) -> AsyncIterator[Task]:
    """Yield the selected tasks of a scan, and show its progress."""
    with _progress() as show:
        while not scan.has_ended:
            show(f"scanned {scan.scanned_count} of {scan.expected_count} dead tasks")
            for task in await scan.step(client):
                yield task


async def scanned(client: Client, topic: str, selected: Selection, limit: int | None) -> Scan:
    """Run a scan to its end."""
    scan = await begin(client, topic, selected, limit)
    async for _ in run(client, scan):
        pass
    return scan


def explain(scan: Scan) -> None:
    """Say on stderr if a scan has stopped at its limit, or has found nothing."""
    name = scan.topic.name
    if not scan.is_complete:
        complain(
            f"the scan stopped at its limit: only the newest {scan.scanned_count} of "
            f"{scan.dead_count} dead tasks were read; --scan-limit 0 reads all"
        )
    if not scan.scanned_count:
        complain(f"{name} has no dead task")
    elif not scan.matches:
        advice = f"ddq dead summary {name} shows the values, which must match exactly"
        grouped = Selection(
            scan.selection.functions, tuple(map(error_group, scan.selection.errors))
        )
        if grouped.errors != scan.selection.errors:
            advice = f"errors are grouped, so try {flags(grouped)}"
        complain(f"no scanned task matches {flags(scan.selection)}; {advice}")


def _scope(scan: Scan) -> dict[str, int | bool]:
    return {"scanned": scan.scanned_count, "complete": scan.is_complete}


def show_summary(scan: Scan, *, as_json: bool) -> None:
    """Print the groups of a scan. No value is cropped or wrapped, so that it can be copied."""
    found, name = groups(scan.matches), scan.topic.name
    if as_json:
        emit({"topic": name, "dead": scan.dead_count, **_scope(scan), "groups": plain(found)})
    elif found:
        rows = [("tasks", "newest", "function", "error")]
        now = datetime.now(UTC)
        for group in found:
            age = max(now - (group.newest_time or now), timedelta(0))
            rows.append((str(group.count), f"{span_text(age)} ago", group.function, group.error))
        widths = [max(cell_len(row[at]) for row in rows) for at in range(3)]
        for count, newest, function, error in rows:
            gap = " " * (widths[2] - cell_len(function))
            sys.stdout.write(
                f"{count:>{widths[0]}}  {newest:<{widths[1]}}  {function}{gap}  {error}\n"
            )
        sys.stdout.flush()
        first = flags(Selection((found[0].function,), (found[0].error,)))
        if scan.limit_count != SCAN_DEFAULT_COUNT:
            first += f" --scan-limit {scan.limit_count}"
        complain(f"to list the tasks of the first row: ddq dead list {name} {first}")


async def change(client: Client, scan: Scan, *, delete: bool, as_json: bool) -> None:
    """Redrive or delete the selected tasks, and print the result."""
    verb, field = ("deleted", "deleted") if delete else ("redrove", "redriven")
    name, total = scan.topic.name, len(scan.matches)
    with _progress() as show:

        def report(so_far: Changes) -> None:
            show(f"{verb} {so_far.count} of {tasks_text(total)}")

        changes = await scan.change(client, scan.matches, delete=delete, report=report)
    if as_json:
        emit(
            {"topic": name, field: changes.count, "skipped": changes.skipped_count, **_scope(scan)}
        )
    else:
        say(f"{verb} {tasks_text(changes.count)} in {name}")
    if changes.skipped_count:
        complain(f"skipped {tasks_text(changes.skipped_count)} that changed since the scan")
    if changes.error:
        complain(f"stopped with {tasks_text(len(scan.matches))} left")
        with after_steps(f"dead tasks of {name}", changes.count, began=changes.count > 0):
            raise changes.error
