"""Prints the share of level 2's Lua mutations that the short search of `make test` finds."""

from __future__ import annotations

import argparse
import logging
import time

from rich.console import Console

from tests.bugs.registry import BUGS, Bug, Search, texts_of
from tests.stateful.dump import DisagreementError
from tests.stateful.short_search import search, started_store


def is_found(socket: str, bug: Bug, number: int = 0) -> bool:
    """Return whether the short search fails with this mutation."""
    try:
        search(socket, texts_of(bug), number=number, shrink=False)
    except DisagreementError:
        return True
    return False


def main() -> None:
    """Search the unchanged scripts, which must pass, and then each mutation."""
    parser = argparse.ArgumentParser(prog="python -m tests.bugs.short", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="0 gives the seeds of `make test`")
    number = parser.parse_args().seed
    logging.disable(logging.CRITICAL)
    console = Console()
    bugs = [bug for bug in BUGS if bug.edits and {Search.STEPS, Search.BATCHES} & {*bug.searches}]
    with started_store() as socket:
        started_s = time.process_time()
        search(socket, number=number)
        console.print(f"one search takes {time.process_time() - started_s:.1f} s of CPU")
        missed = [bug for bug in bugs if not is_found(socket, bug, number)]
    for bug in missed:
        console.print(f"missed: {bug.name}")
    console.print(f"found {len(bugs) - len(missed)} of {len(bugs)} mutations")


if __name__ == "__main__":
    main()
