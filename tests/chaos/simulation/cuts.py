"""Plays every cut of the paths among three hosts, in each phase of a long copy.

Run it with `python -m tests.chaos.simulation.cuts`. The exit code is 1 if a plan breaks a rule.
"""

import itertools
import os
import sys
import tempfile
from pathlib import Path

from chaos.simulation.draw import LONG_COPY_S, copy_causes
from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.players import outcomes_of
from chaos.simulation.run import play
from chaos.simulation.setup import Setup

SETUP = Setup(down_after_s=5.0, leader_lease_s=10.0, copy_s=LONG_COPY_S)
PHASES_S = {"before": 0.0, "young": 1.8, "transfer": 9.0, "load": 22.0}
"""When the cut begins, after the end of the fault that causes the copy."""


def plans():
    """Return the plans. The three causes of a copy take turns, and each meets every cut."""
    causes, drawn = copy_causes(SETUP), []
    for paths, (phase, after_s) in itertools.product(range(1, 64), enumerate(PHASES_S.values())):
        cause = causes[(paths + phase) % len(causes)]
        begin_s = cause.begin_s + cause.hold_s + after_s
        cut = Fault("cut-links", pick=paths, begin_s=begin_s, number=1)
        drawn.append(Plan(len(drawn), SETUP, [Round([cause, cut], is_storm=True)]))
    return drawn


def main(numbers):
    every, failed_count = plans(), 0

    def play_one(engine, number):
        with tempfile.TemporaryDirectory() as folder:
            return play(engine, every[number], Path(folder))

    numbers = numbers or range(len(every))
    with outcomes_of(play_one, iter(numbers), os.cpu_count()) as outcomes:
        for outcome in (each for each in outcomes if each.findings):
            failed_count += 1
            print(
                f"plan {outcome.seed}", *outcome.timeline, *outcome.findings, sep="\n", flush=True
            )
    print(f"{failed_count} of {len(numbers)} plans break a rule")
    return int(failed_count > 0)


if __name__ == "__main__":
    sys.exit(main([*map(int, sys.argv[1:])]))
