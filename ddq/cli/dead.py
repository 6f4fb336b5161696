"""ddq dead."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated

import typer

from ddq.cli import triage
from ddq.cli.common.connect import Connect, on_server
from ddq.cli.common.exits import UsageError, complain, exit_code, sure
from ddq.cli.common.options import Json, Utf8, Yes
from ddq.cli.common.output import emit, plain, say, tasks_text
from ddq.cli.common.progress import status_line
from ddq.cli.listing import MORE, View, first_by_time, first_of_key
from ddq.cli.tasks import KeyFilter, Limit, Payloads, Topic, page_size
from ddq.cli.triage import Errors, Functions, ScanLimit
from ddq.client import DeadTasksDeleted, Redriven, TaskState
from ddq.client.rpc.outcome import after_steps
from ddq.config import LIMITS
from ddq.ops.diagnosis.causes import Selection

app = typer.Typer(
    help="List, count, redrive (retry) and delete dead tasks, which failed for good or expired.",
    no_args_is_help=False,
)

Ids = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[ID...]",
        help="Ids of dead tasks. Omit them when using --all, --function or --error.",
        show_default=False,
    ),
]
Everything = Annotated[
    bool, typer.Option("--all", help="Select all tasks of the topic that are dead now.")
]


@app.command("list")
@on_server
async def list_dead(
    connect: Connect,
    topic: Topic,
    key: KeyFilter = None,
    limit: Limit = 100,
    payloads: Payloads = False,
    as_json: Json = False,
    utf8: Utf8 = False,
    newest_first: Annotated[
        bool, typer.Option("--newest-first", help="Begin with the task that became dead last.")
    ] = False,
    functions: Functions = None,
    errors: Errors = None,
    scan_limit: ScanLimit = None,
) -> None:
    """List a topic's dead tasks, oldest first."""
    selection = _selection(functions, errors, scan_limit)
    view = View(limit, payloads, as_json, utf8)
    async with connect() as client:
        if selection:
            scan = await triage.begin(client, topic, selection, scan_limit)
            matches = (task async for task in triage.run(client, scan) if key in {None, task.key})
            found = await first_by_time(matches, limit, newest_first=newest_first)
            count = await view.show_found(client, found)
            triage.explain(scan)
        elif key is not None:
            found = await first_of_key(
                client, topic, TaskState.DEAD, key, limit, newest_first=newest_first
            )
            count = await view.show_found(client, found)
        else:
            tasks = client.list_dead(
                topic, with_payload=payloads, page_size=page_size(limit), newest_first=newest_first
            )
            count = await view.show(client, tasks)
    if limit and count > limit:
        complain(MORE)


@app.command("summary")
@on_server
async def summary(
    connect: Connect,
    topic: Topic,
    functions: Functions = None,
    errors: Errors = None,
    scan_limit: ScanLimit = None,
    as_json: Json = False,
) -> None:
    """Count a topic's dead tasks by function and error.

    Errors are grouped by the lines that name their cause, with <*> instead of ids and numbers
    other than status codes. To select the tasks of a row, copy its values into --function and
    --error of list, redrive or delete.
    """
    async with connect() as client:
        scan = await triage.scanned(client, topic, triage.selection(functions, errors), scan_limit)
    triage.show_summary(scan, as_json=as_json)
    triage.explain(scan)


@app.command("redrive")
@on_server
async def redrive(
    connect: Connect,
    topic: Topic,
    ids: Ids = None,
    everything: Everything = False,
    as_json: Json = False,
    functions: Functions = None,
    errors: Errors = None,
    scan_limit: ScanLimit = None,
) -> None:
    """Retry dead tasks now, with their attempt count reset."""
    selection = _selection(functions, errors, scan_limit)
    _require_one(ids, everything, selection)
    async with connect() as client:
        if selection:
            scan = await triage.scanned(client, topic, selection, scan_limit)
            triage.explain(scan)
            await triage.change(client, scan, delete=False, as_json=as_json)
            return
        with status_line(f"redriving dead tasks in {topic}"):
            results = await _in_batches(client.redrive, topic, list(dict.fromkeys(ids or [])))
    _report(topic, results, "redrove", "redriven", as_json=as_json)


@app.command("delete")
@on_server
async def delete(
    connect: Connect,
    topic: Topic,
    ids: Ids = None,
    everything: Everything = False,
    expected_revision: Annotated[
        int | None,
        typer.Option(min=0, help="With one id: delete only if the task still has this revision."),
    ] = None,
    yes: Yes = False,
    as_json: Json = False,
    functions: Functions = None,
    errors: Errors = None,
    scan_limit: ScanLimit = None,
) -> None:
    """Delete dead tasks and their payloads. Tasks in other states are not affected."""
    selection = _selection(functions, errors, scan_limit)
    _require_one(ids, everything, selection)
    ids = list(dict.fromkeys(ids or []))
    if len(ids) == 1:
        sure(f"Delete {topic}/{ids[0]} and its payload?", yes=yes)
        async with connect() as client:
            deleted = await client.delete_dead(topic, ids[0], expected_revision=expected_revision)
        if as_json:
            emit({"topic": topic, "id": ids[0], **plain(deleted)})
        else:
            say(f"deleted {topic}/{ids[0]}")
        return
    if expected_revision is not None:
        raise UsageError("--expected-revision requires exactly one id")
    async with connect() as client:
        if selection:
            scan = await triage.scanned(client, topic, selection, scan_limit)
            triage.explain(scan)
            if scan.matches:
                which = f"{tasks_text(len(scan.matches))} with {triage.flags(selection)}"
                sure(f"Delete {which} in {topic}, with their payloads?", yes=yes)
            await triage.change(client, scan, delete=True, as_json=as_json)
            return
        which = tasks_text(len(ids)) if ids else "all dead tasks"
        sure(f"Delete {which} in {topic}, with their payloads?", yes=yes)
        with status_line(f"deleting dead tasks in {topic}"):
            results = await _in_batches(client.delete_dead_tasks, topic, ids)
    _report(topic, results, "deleted", "deleted", as_json=as_json)


def _selection(
    functions: list[str] | None, errors: list[str] | None, scan_limit: int | None
) -> Selection:
    if scan_limit is not None and not (functions or errors):
        raise UsageError("--scan-limit requires --function or --error")
    return triage.selection(functions, errors)


def _require_one(ids: list[str] | None, everything: bool, selection: Selection) -> None:
    if bool(ids) + everything + bool(selection) != 1:
        raise UsageError("give either task ids or --all, or instead --function and/or --error")


async def _in_batches(
    change: Callable[[str, list[str] | None], Awaitable[Redriven | DeadTasksDeleted]],
    topic: str,
    ids: list[str],
) -> list[Redriven | DeadTasksDeleted]:
    """Send as many requests as the ids need. No id means one request for all dead tasks."""
    size = LIMITS.batch_max_items
    results: list[Redriven | DeadTasksDeleted] = []
    for at in range(0, len(ids) or 1, size):
        count = sum(result.count for result in results)
        with after_steps(f"dead tasks of {topic}", count, began=count > 0):
            results.append(await change(topic, ids[at : at + size] or None))
    return results


def _report(
    topic: str,
    results: Sequence[Redriven | DeadTasksDeleted],
    verb: str,
    field: str,
    *,
    as_json: bool,
) -> None:
    """Print the number of tasks and each error; exit with the status of the first error."""
    errors = [item.error for result in results for item in result.results if item.error]
    for error in errors:
        complain(str(error))
    count = sum(result.count for result in results)
    if as_json:
        emit({"topic": topic, field: count})
    else:
        say(f"{verb} {tasks_text(count)} in {topic}")
    if errors:
        raise typer.Exit(exit_code(errors[0]))
