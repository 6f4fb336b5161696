"""`make random-histories`: judges histories of the specification, and of mutations of it.

    python -m tests.chaos.random_histories --seed 1 --count 100000 --minutes 90

Of each number one right and one wrong history is drawn. A right one has to be found VALID, with its
journal and without. A wrong one has to be found INVALID if the mutation had an effect: if the same
number gives another history without it. Exit status: 0 there was no false alarm and no miss, 1
there was one, 2 there was no time for a single history.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import islice
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.chaos.random_histories.generator import with_retries
from tests.chaos.random_histories.judging import Outcome, Wrong, false_alarm, judge_wrong

BATCH = 50
"""Histories that a process judges at a time."""
LISTED = 20
"""False alarms, and misses, that are printed."""


def batch(numbers: range) -> tuple[int, list[str], list[Wrong]]:
    """Judges the histories of these numbers: how many, false alarms, and the wrong ones."""
    gc.disable()
    with TemporaryDirectory() as name:
        # Each number is judged again with one more feature, and often with the preceding ones.
        drawn = [(n, {}) for n in numbers]
        drawn += [(n, {"options": True}) for n in numbers if n % 3 == 0]
        drawn += [(n, {"options": n % 2 == 0, "follows": True}) for n in numbers if n % 3 == 1]
        drawn += [(n, with_retries(n)) for n in numbers if n % 3 == 2]
        alarms = [said for n, features in drawn if (said := false_alarm(Path(name), n, **features))]
        wrong = [judge_wrong(Path(name), number) for number in numbers]
    gc.enable()
    gc.collect()
    return len(numbers), alarms, wrong


def batches(first: int, most: int, until_s: float) -> Iterator[range]:
    """Numbers from the first one on, as long as there is time."""
    for start in range(first, first + most, BATCH):
        if time.monotonic() > until_s:
            return
        yield range(start, min(start + BATCH, first + most))


def judged(jobs: int, work: Iterable[range]) -> Iterator[tuple[int, list[str], list[Wrong]]]:
    """The outcomes of batches; few are begun ahead, so that the time is kept."""
    if jobs == 1:
        yield from map(batch, work)
        return
    left = iter(work)
    # A process that is not forked would not find the functions of a package's __main__.
    with ProcessPoolExecutor(jobs, get_context("fork")) as pool:
        running = [pool.submit(batch, numbers) for numbers in islice(left, 2 * jobs)]
        while running:
            yield running.pop(0).result()
            running += [pool.submit(batch, numbers) for numbers in islice(left, 1)]


def main() -> int:
    """Runs the command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="number of the first history")
    parser.add_argument("--count", type=int, default=1_000, help="histories of each kind")
    parser.add_argument("--minutes", type=float, default=10.0, help="no history begins later")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    options = parser.parse_args()
    began_s = time.monotonic()
    right = 0
    alarms: list[str] = []
    outcomes: Counter[tuple[str, Outcome]] = Counter()
    misses: list[Wrong] = []
    work = batches(options.seed, options.count, began_s + 60 * options.minutes)
    for judged_count, said, wrong in judged(options.jobs, work):
        right += judged_count
        alarms += said
        outcomes.update((each.mutation, each.outcome) for each in wrong)
        misses += [each for each in wrong if each.outcome is Outcome.MISSED]
        if sys.stderr.isatty():
            print(f"\r{right:,} of {options.count:,}", end="", file=sys.stderr)
    _show(outcomes)
    for line in alarms[:LISTED]:
        print(f"false alarm: {line}")
    for each in misses[:LISTED]:
        print(f"missed: {each.mutation} in number {each.number}")
    print(
        f"{right:,} right and {right:,} wrong histories from {options.seed} on in "
        f"{time.monotonic() - began_s:.0f} s: {len(alarms)} false alarms, {len(misses)} missed"
    )
    if not right:
        return 2
    return 1 if alarms or misses else 0


def _show(outcomes: Counter[tuple[str, Outcome]]) -> None:
    """One line for each mutation: what became of its histories."""
    names = sorted({mutation for mutation, _ in outcomes})
    width = max(map(len, names), default=0)
    print(f"{'':{width}}", *(f"{outcome.value:>10}" for outcome in Outcome))
    for name in names:
        print(f"{name:{width}}", *(f"{outcomes[name, outcome]:>10,}" for outcome in Outcome))


if __name__ == "__main__":
    sys.exit(main())
