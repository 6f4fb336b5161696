"""The search of level 2 in `make test`: random examples, then every transition with every option.

`python -m tests.stateful.short_search` runs the search and prints its coverage.

Hypothesis enables a random subset of the rules in each example. However, it derives most examples
of one run from earlier examples, so a run of 25 tries only about six subsets. Here each example is
a run with its own seed.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from random import Random
from unittest import mock

from hypothesis import HealthCheck, Phase, assume, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, run_state_machine_as_test

from ddq.store.runtime.embedded import EmbeddedStore
from tests.stateful.batches import KINDS
from tests.stateful.crossing import ROLES, CrossingMachine
from tests.stateful.machine import QueueMachine
from tests.stateful.pairs import Coverage

EXAMPLES_COUNT = 20
STEPS_COUNT = 30


def search(
    socket: str, replace: Mapping[str, str] | None = None, *, number: int = 0, shrink: bool = True
) -> Coverage:
    """Run the search with the seeds that ``number`` selects, and the scripts in ``replace``.

    Raises:
        DisagreementError: the store differs from the specification.
    """
    run_examples(socket, replace, number=number, shrink=shrink)
    return run_crossing(socket, replace, number=number)


def run_examples(
    socket: str, replace: Mapping[str, str] | None = None, *, number: int = 0, shrink: bool = True
) -> None:
    """Run the random examples."""

    class Machine(QueueMachine):
        first_kind: type

        @initialize(choice=st.sampled_from(range(100)), data=st.data())
        def first_batch(self, choice: int, data: st.DataObject) -> None:
            """Begin with a mixed batch, so that every search has each kind of batch."""
            assume(choice)  # Every run first tries its simplest example: one rule, repeated.
            self.mixed_batches(data, (self.first_kind,))

    Machine.socket, Machine.replace = socket, replace
    options = settings(
        max_examples=1,
        stateful_step_count=STEPS_COUNT,
        database=None,
        deadline=None,
        suppress_health_check=list(HealthCheck),
        report_multiple_bugs=False,
        phases=[Phase.generate, *([Phase.shrink] if shrink else [])],
    )
    for each in range(number * EXAMPLES_COUNT, (number + 1) * EXAMPLES_COUNT):
        Machine.first_kind = KINDS[each % len(KINDS)]
        run_state_machine_as_test(seed(each)(Machine), settings=options)


def run_crossing(
    socket: str, replace: Mapping[str, str] | None = None, *, number: int = 0
) -> Coverage:
    """Run every transition with every option. Each role has a new shard."""

    class Machine(CrossingMachine):
        pass

    Machine.socket, Machine.replace = socket, replace
    coverage, random = Coverage(), Random(number)
    # event() needs Hypothesis, and a Mock would keep every call.
    with mock.patch("tests.stateful.machine.event", lambda _: None):  # noqa: PT008
        for role in ROLES:
            machine = Machine(role, random, coverage)
            try:
                machine.run()
            finally:
                machine.teardown()
    return coverage


@contextmanager
def started_store() -> Iterator[str]:
    """Yield the socket of a temporary store."""
    with asyncio.Runner() as runner, tempfile.TemporaryDirectory() as folder:
        store = EmbeddedStore(Path(folder))
        runner.run(store.start())
        try:
            yield str(store.socket_path)
        finally:
            runner.run(store.stop())


def main() -> int:
    """Print the coverage, and return 1 if a possible pair is missing."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.stateful.short_search",
        description="Runs the short search, and prints the options that each transition ran with.",
    )
    parser.add_argument("--seed", type=int, default=0, help="0 gives the seeds of `make test`")
    number = parser.parse_args().seed
    logging.disable(logging.CRITICAL)
    with started_store() as socket:
        coverage = search(socket, number=number)
    print(coverage.report())
    return 1 if coverage.missing() else 0


if __name__ == "__main__":
    sys.exit(main())
