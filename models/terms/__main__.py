"""``python -m models.terms``: searches for a schedule that loses a confirmed write.

Exit status: 0: there is none within the bounds; 1: one was found, and is printed; 2: the limit on
states was reached before the search was complete.
"""

from __future__ import annotations

import argparse
import sys

from models.terms.search import search
from models.terms.state import RULES, Model


def main(words: list[str] | None = None) -> int:
    """Run the search that the command line describes, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m models.terms", description=__doc__)
    for flag, default, meaning in (
        ("--terms", 2, "the highest term"),
        ("--writes", 2, "the number of writes"),
        ("--restarts", 1, "the number of restarts, also from an older disk image"),
        ("--guards", 1, "the number of concurrent guards"),
        ("--sick", 0, "the number of nodes that may have their promise in memory only"),
    ):
        parser.add_argument(
            flag, type=int, choices=range(10), metavar="0-9", default=default, help=meaning
        )
    parser.add_argument(
        "--nodes", type=int, choices=(3, 5), default=3, help="the number of data nodes"
    )
    parser.add_argument(
        "--mixed",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="whether any node may run 0.10.0, and start with its stored promise",
    )
    rules = "; ".join(f"{name}: {meaning}" for name, meaning in RULES.items())
    parser.add_argument(
        "--without", choices=RULES, metavar="RULE", help=f"the rule to leave out. {rules}"
    )
    parser.add_argument("--states", type=int, default=2_000_000, help="the limit on states")
    options = parser.parse_args(words)
    model = Model(
        options.terms,
        options.writes,
        options.restarts,
        options.guards,
        options.without,
        options.nodes,
        options.sick,
        options.mixed,
    )
    found = search(model, options.states)
    for line in found.schedule:
        print(line)
    end = "a write is lost" if found.schedule else "holds" if found.exhausted else "not finished"
    print(f"{end}: {found.states_count:,} states")
    return 1 if found.schedule else 0 if found.exhausted else 2


if __name__ == "__main__":
    sys.exit(main())
