"""``python -m chaos simulate``: the whole system under faults, in virtual time."""

from __future__ import annotations

import secrets
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from chaos.cli.options import MutationName
from chaos.faults import Mode
from chaos.runner.simulation import run_simulation
from chaos.simulation.request import Request

SEEDS_COUNT = 100
"""The seeds of a search without --seed, and of the short set."""


class Stall(StrEnum):
    """A process that can be made to stall."""

    GUARD = "guard"
    SCHEDULER = "scheduler"
    SERVER = "server"


def simulate(
    *,
    seed: Annotated[
        int | None, typer.Option(help="Play this seed, or begin with it. Default: a random seed.")
    ] = None,
    seeds: Annotated[
        int | None,
        typer.Option(min=1, help=f"How many seeds. Default: 1 with --seed, else {SEEDS_COUNT}."),
    ] = None,
    failovers: Annotated[
        int, typer.Option(min=0, help="Play further seeds until this many failovers have happened.")
    ] = 0,
    faults: Annotated[
        str | None, typer.Option(help="With --seed: keep only the faults with these numbers: 3,7.")
    ] = None,
    durability: Annotated[Mode, typer.Option(help="Durability of the topic.")] = Mode.QUORUM,
    terms: Annotated[
        bool, typer.Option(help="Without terms, no disk loses data and lateness is not judged.")
    ] = True,
    mutation: MutationName = "",
    stall: Annotated[
        Stall | None, typer.Option(help="Make this process stall for 2 s after each failover.")
    ] = None,
    shrink: Annotated[
        bool, typer.Option(help="Shrink a failure to the faults that matter.")
    ] = True,
    save: Annotated[
        Path | None,
        typer.Option(file_okay=False, help="Save the last history and journal in this folder."),
    ] = None,
    require_defences: Annotated[
        bool,
        typer.Option(
            "--require-defences",
            help="End with UNKNOWN if a check in ddq never decided, and no reason is stated.",
        ),
    ] = False,
    verbose: Annotated[
        bool, typer.Option("--verbose", "-v", help="Print the whole timeline of each seed.")
    ] = False,
) -> None:
    """Run the whole system under faults in virtual time. Needs no root, Docker or Go."""
    if faults is not None and (seed is None or (seeds or 1) > 1 or failovers):
        raise typer.BadParameter("--faults needs one seed: give --seed, or SEED= to make")
    request = Request(
        secrets.randbelow(10**9) if seed is None else seed,
        seeds_count=seeds or (SEEDS_COUNT if seed is None else 1),
        failovers_count=failovers,
        faults=None if faults is None else _numbers(faults),
        durability=durability.value,
        has_terms=terms,
        mutation=mutation,
        stall=stall or "",
        shrinks=shrink,
        verbose=verbose,
        folder=str(save or ""),
        requires_defences=require_defences,
    )
    if missing := set(request.faults or ()) - set(request.plan(request.seed).numbers):
        raise typer.BadParameter(
            f"seed {seed} has no fault {min(missing)}; without --faults, -v shows their numbers"
        )
    if save:
        save.mkdir(parents=True, exist_ok=True)
    raise typer.Exit(run_simulation(Console(), request).exit_code)


def _numbers(text: str) -> list[int]:
    words = text.replace(",", " ").split()
    if not all(word.isdecimal() for word in words):
        raise typer.BadParameter(f"--faults is {text!r}; give numbers with commas, such as 3,7")
    return [*map(int, words)]
