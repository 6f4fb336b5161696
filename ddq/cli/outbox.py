"""ddq outbox."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from ddq.base.durations import span_text
from ddq.base.exit_codes import ExitCode
from ddq.cli.common.exits import CommandError, UsageError, complain, sure
from ddq.cli.common.options import Json, Yes
from ddq.cli.common.output import emit, payload_fields, plain, say, table
from ddq.cli.work.load_app import import_app

if TYPE_CHECKING:
    from ddq.outbox import OutboxTable

R = TypeVar("R")

app = typer.Typer(
    help="Show, retry and delete the rows of an App's outbox. Needs the database, but no server.",
    no_args_is_help=False,
)

Target = Annotated[
    str,
    typer.Argument(metavar="MODULE:APP", help="The App, as for `ddq work`.", show_default=False),
]
Rows = Annotated[
    list[int] | None,
    typer.Argument(metavar="[ROW...]", help="Numbers of rows from `list`.", show_default=False),
]
Everything = Annotated[bool, typer.Option("--all", help="Select all rejected rows.")]
DatabaseName = Annotated[
    str | None,
    typer.Option(metavar="ALIAS", help="Use only this database of an outbox that has several."),
]


@app.command("status")
def status(target: Target, database: DatabaseName = None, as_json: Json = False) -> None:
    """Count the rows, and show the age of the oldest waiting row."""
    found = _ask(_tables(target, database), lambda each: each.status())
    if as_json:
        for name, each in found:
            emit({"database": name, **plain(each)})
        return
    table(
        ["database", "waiting>", "oldest>", "rejected>", "superseded>"],
        [
            (name, each.waiting, span_text(each.oldest_age), each.rejected, each.superseded)
            for name, each in found
        ],
    )


@app.command("list")
def list_rows(
    target: Target,
    waiting: Annotated[bool, typer.Option("--waiting", help="List waiting rows instead.")] = False,
    limit: Annotated[int, typer.Option(min=1, help="Maximum number of rows per state.")] = 100,
    database: DatabaseName = None,
    as_json: Json = False,
) -> None:
    """List the rejected and superseded rows with their errors, oldest first."""
    from ddq.outbox import RowState  # noqa: PLC0415 - other commands need not load it

    states = [RowState.WAITING] if waiting else [RowState.REJECTED, RowState.SUPERSEDED]
    tables = _tables(target, database)
    found = _ask(tables, lambda each: [each.rows(state, limit + 1) for state in states])
    rows = [(name, row) for name, pages in found for page in pages for row in page[:limit]]
    for name, row in rows:
        if as_json:
            fields = {key: value for key, value in plain(row).items() if key != "payload"}
            fields |= {"state": row.state.value, **payload_fields(row.payload, utf8=True)}
            emit({"database": name, **fields})
        else:
            where = f" of {name}" if len(tables) > 1 else ""
            request = f"{row.kind} {row.task_id or row.key}"
            error = f": {row.error}" if row.error else ""
            say(f"row {row.id}{where}, {row.state}, {span_text(row.age)} old: {request}{error}")
    if any(len(page) > limit for _, pages in found for page in pages):
        complain("there are more rows; raise --limit to see them")
    elif not (rows or as_json):
        complain(f"no row is {' or '.join(states)}")


@app.command("retry")
def retry(
    target: Target,
    rows: Rows = None,
    everything: Everything = False,
    database: DatabaseName = None,
    as_json: Json = False,
) -> None:
    """Let the workers send rejected rows again. A task keeps its original due time."""
    tables = _selected(target, rows, everything, database)
    changed = _ask(tables, lambda each: each.retry(rows or None))
    why = "it does not exist, waits already, or is superseded by a later request for its id or key"
    _report("retried", changed, rows, why, as_json)


@app.command("delete")
def delete(
    target: Target,
    rows: Rows = None,
    everything: Everything = False,
    database: DatabaseName = None,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Delete rejected or superseded rows. Their requests never take effect."""
    tables = _selected(target, rows, everything, database)
    if everything:
        sure(f"Delete all rejected and superseded rows of {target}?", yes=yes)
    changed = _ask(tables, lambda each: each.delete(rows or None))
    _report("deleted", changed, rows, "it does not exist, or is still waiting", as_json)


def _tables(target: str, database: str | None) -> list[OutboxTable]:
    if ":" not in target:
        raise UsageError(f"{target!r} is not MODULE:APP; name the App, such as shop.tasks:app")
    application = import_app(target)
    if application.outbox is None:
        raise UsageError(f"{target} has no outbox; create the App with outbox=")
    try:
        tables = application.outbox.tables(application.topic)
    except Exception as error:  # noqa: BLE001 - such as Django without settings
        raise UsageError(f"cannot open the outbox of {target}: {error}") from None
    names = [each.database.name for each in tables]
    if database not in {None, *names}:
        raise UsageError(f"the outbox has no database {database!r}; give {' or '.join(names)}")
    return [each for each in tables if database in {None, each.database.name}]


def _selected(
    target: str, rows: list[int] | None, everything: bool, database: str | None
) -> list[OutboxTable]:
    if bool(rows) == everything:
        raise UsageError("give either the numbers of rows, or --all")
    tables = _tables(target, database)
    if rows and len(tables) > 1:
        raise UsageError("each database numbers its own rows; give --database")
    return tables


def _ask(tables: list[OutboxTable], query: Callable[[OutboxTable], R]) -> list[tuple[str, R]]:
    found = []
    for each in tables:
        try:
            with each:
                found.append((each.database.name, query(each)))
        except Exception as error:  # noqa: BLE001 - each driver has its own errors
            text = f"cannot use the outbox in {each.database.name}: {each.explain(error)}"
            raise CommandError(text) from None
    return found


def _report(
    verb: str, found: list[tuple[str, list[int]]], asked: list[int] | None, why: str, as_json: bool
) -> None:
    changed = [row for _, rows in found for row in rows]
    if as_json:
        emit({verb: changed})
    else:
        say(f"{verb} {len(changed)} {'row' if len(changed) == 1 else 'rows'}")
    missed = sorted({*(asked or ())} - {*changed})
    for row in missed:
        complain(f"row {row} was not {verb}: {why}")
    if missed:
        raise typer.Exit(ExitCode.CONFLICT)
