"""The search of level 2 in `make test`: a few examples that are independent of each other.

Hypothesis enables a random subset of the rules in each example. However, it derives most examples
of one run from earlier examples, so a run of 25 tries only about six subsets. Here each example is
a run with its own seed.
"""

from __future__ import annotations

from collections.abc import Mapping

from hypothesis import HealthCheck, Phase, assume, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, run_state_machine_as_test

from tests.stateful.batches import KINDS
from tests.stateful.machine import FORMATS, QueueMachine

EXAMPLES_COUNT = 20
STEPS_COUNT = 30


def search(
    socket: str, replace: Mapping[str, str] | None = None, *, number: int = 0, shrink: bool = True
) -> None:
    """Run the examples that ``number`` selects, with the scripts in ``replace``.

    Raises:
        DisagreementError: the store differs from the specification.
    """

    class Machine(QueueMachine):
        first_kind: type

        @initialize(form=FORMATS, choice=st.sampled_from(range(100)), data=st.data())
        def first_format(self, form: int, choice: int, data: st.DataObject) -> None:
            """Begin with a mixed batch, so that every search has each kind of batch."""
            assume(choice)  # Every run first tries its simplest example: one rule, repeated.
            super().first_format(form)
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
