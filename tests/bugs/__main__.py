"""`make bugs`: plants every bug, looks for it, and prints where it was caught.

Exit code 0: all were caught by a promise that they break, and the untouched store was not
accused; 1: one survived, or the store was accused.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import logging
import statistics
import sys
import tempfile
import time
from pathlib import Path

from rich.console import Console
from rich.table import Table

from chaos.simulation.store.engine import Engine, started_engine
from ddq.store.runtime.embedded import EmbeddedStore
from ddq.store.schema.scripts import load_scripts
from tests.bugs.registry import BUGS, Bug, Search, texts_of
from tests.bugs.scenarios import MACHINES, scenario_of
from tests.stateful.find import Catch, find_by_simulations, find_by_steps
from tests.stateful.simulate import ROLLBACK, SAFE_SCENARIOS


def catch(socket: str, engine: Engine, bug: Bug, examples: int, *, shrink: bool) -> Catch | None:
    """Plants a bug and looks for it, level by level."""
    texts = texts_of(bug)
    with bug.patch() if bug.patch else contextlib.nullcontext():
        for search in bug.searches:
            if search is Search.DIRECTED:
                found = _run_directed(engine, bug)
            elif search in MACHINES:
                found = find_by_steps(
                    socket, texts, examples, shrink=shrink, kind=MACHINES[search], wanted=bug.breaks
                )
            else:
                scenario = scenario_of(bug, search)
                found = find_by_simulations(
                    engine, texts, scenario, examples, shrink=shrink, wanted=bug.breaks
                )
            if found is not None:
                return found
    return None


def _run_directed(engine: Engine, bug: Bug) -> Catch | None:
    started_s = time.monotonic()
    (promise,) = bug.breaks
    assert bug.directed is not None
    found = bug.directed(engine, load_scripts(texts_of(bug)))
    return Catch(promise, 3, 1, time.monotonic() - started_s, found) if found else None


def main() -> int:
    """Runs the registry; see the module."""
    parser = argparse.ArgumentParser(prog="make bugs", description=__doc__)
    parser.add_argument("--examples", type=int, default=5_000, help="tries a bug and level")
    parser.add_argument("--quick", action="store_true", help="do not shorten the counterexamples")
    parser.add_argument("--only", default="", help="bugs whose name contains this")
    parser.add_argument("--logs", action="store_true", help="print the log of every counterexample")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    console = Console()
    table = Table("bug", "promise", "level", "examples", "seconds", title="seeded mutations")
    caught: list[Catch] = []
    survived: list[str] = []
    with (
        started_engine() as engine,
        asyncio.Runner() as runner,
        tempfile.TemporaryDirectory() as folder,
    ):
        store = EmbeddedStore(Path(folder))
        runner.run(store.start())
        socket = str(store.socket_path)
        try:
            for bug in BUGS:
                if options.only not in bug.name:
                    continue
                found = catch(socket, engine, bug, options.examples, shrink=not options.quick)
                if found is None or found.promise not in bug.breaks:
                    survived.append(bug.name)
                    by = f"[red]{found.promise} only[/]" if found else "[red]SURVIVED[/]"
                    table.add_row(bug.name, by, "", "", "")
                    console.print(f"{bug.name}: {by}")
                    if found:
                        console.print(found.report, markup=False)
                    continue
                caught.append(found)
                row = (found.promise, str(found.level), str(found.examples))
                table.add_row(bug.name, *row, f"{found.seconds:.1f}")
                console.print(f"{bug.name}: caught by {row[0]} at level {row[1]} after {row[2]}")
                if options.logs:
                    console.print(found.report, markup=False)
            accused = None if options.only else _accuse(socket, engine)
        finally:
            runner.run(store.stop())
    console.print(table)
    if caught:
        median = statistics.median(found.examples for found in caught)
        console.print(f"{len(caught)} caught, {median:.0f} examples in the median")
    if survived:
        console.print(f"[red]not caught: {', '.join(survived)}[/]")
    if accused:
        console.print(f"[red]the untouched store is accused:[/]\n{accused.report}")
    return 1 if survived or accused else 0


def _accuse(socket: str, engine: Engine) -> Catch | None:
    """The same on the store as it is; it must not be accused."""
    scenarios = (*SAFE_SCENARIOS, ROLLBACK)
    simulations = (find_by_simulations(engine, None, each, 100, shrink=True) for each in scenarios)
    return (
        find_by_steps(socket, None, 200, shrink=True)
        or find_by_steps(socket, None, 50, shrink=True, kind=MACHINES[Search.SHARDS])
        or find_by_steps(socket, None, 50, shrink=True, kind=MACHINES[Search.KEY_LIMITS])
        or find_by_steps(socket, None, 50, shrink=True, kind=MACHINES[Search.RESULTS])
        or next(filter(None, simulations), None)
    )


if __name__ == "__main__":
    sys.exit(main())
