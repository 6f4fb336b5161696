"""The command that tests the transactional outbox."""

from __future__ import annotations

import asyncio
import contextlib
import random
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from chaos.checker.verdict import Verdict
from chaos.cli.options import LocalCluster, Seed
from chaos.clusters.postgres import find_pg_ctl
from chaos.faults import Mode
from chaos.history.reader import BadHistoryError
from chaos.outbox.checker import Violation, check
from chaos.outbox.database import postgres_database, sqlite_database
from chaos.outbox.evidence import EVIDENCE_FILE, Evidence
from chaos.outbox.run import run_outbox
from chaos.plan.plan import RunPlan
from chaos.runner.folders import new_folder

_SHOWN_MAX_COUNT = 3


def outbox(
    *,
    seed: Seed = None,
    control: Annotated[
        bool,
        typer.Option("--control", help="Use plain enqueue_on_commit. The run must be INVALID."),
    ] = False,
    sqlite: Annotated[
        bool, typer.Option("--sqlite", help="Use SQLite even if PostgreSQL is installed.")
    ] = False,
    brief: Annotated[
        bool, typer.Option("--brief", help="Inject each kind of fault once, in about 30 s.")
    ] = False,
    _cluster: LocalCluster = None,
) -> None:
    """Test a Django application's outbox while producers, relays and the master are killed."""
    verdict = play_outbox_run(seed, control=control, sqlite=sqlite, brief=brief)
    raise typer.Exit(verdict.exit_code)


def play_outbox_run(
    seed: int | None, *, control: bool = False, sqlite: bool = False, brief: bool = False
) -> Verdict:
    """Carry out, save and check an outbox run, and print the findings."""
    seed = random.randrange(1_000_000) if seed is None else seed
    plan = RunPlan("outbox-control" if control else "outbox", seed, Mode.QUORUM)
    folder = new_folder(plan).absolute()
    typer.echo(f"seed {seed}; the run is saved in {folder}")
    if control:
        typer.echo("control: no outbox, so the faults of relays hit the workers at any point")
    with contextlib.ExitStack() as stack:
        if sqlite or find_pg_ctl() is None:
            typer.echo(f"database: SQLite{'' if sqlite else ', since PostgreSQL is not installed'}")
            database = sqlite_database(folder)
        else:
            typer.echo("database: PostgreSQL")
            database = stack.enter_context(postgres_database())
        run = run_outbox(plan, folder, database, typer.echo, has_outbox=not control, is_brief=brief)
        (folder / EVIDENCE_FILE).write_bytes(msgspec.json.encode(asyncio.run(run)))
    return check_outbox_run(folder)


def check_outbox_run(folder: Path) -> Verdict:
    """Check a saved outbox run, and print the findings."""
    path = folder / EVIDENCE_FILE
    try:
        found = check(msgspec.json.decode(path.read_bytes(), type=Evidence))
    except msgspec.DecodeError as error:
        raise BadHistoryError(f"{path}: {error}") from None
    for name, count in found.figures.items():
        typer.echo(f"{count:6} {name}")
    for kind in Violation:
        details = [each.summary for each in found.anomalies if each.promise == kind]
        typer.echo("\n         ".join([f"{len(details):6} {kind}", *details[:_SHOWN_MAX_COUNT]]))
    typer.echo("\n".join([*found.unknown, f"{found.verdict.name} {folder.name}"]))
    return found.verdict
