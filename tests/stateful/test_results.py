"""Level 2 for results (G17): directed cases, and searches on the store and over gRPC."""

import itertools

import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from tests.profiles import LONG
from tests.stateful.machine import UUID
from tests.stateful.result_machine import AFTER, BEFORE, BUDGETS_BYTES, KINDS, ResultMachine
from tests.stateful.test_service import ServedMachine

pytestmark = LONG


class ServedResultMachine(ResultMachine, ServedMachine):
    """The same rules through gRPC calls."""


@pytest.mark.parametrize("kind", [ResultMachine, ServedResultMachine])
def test_the_first_accepted_ack_decides(start_machine, kind):
    machine = start_machine(kind)
    for before, after in zip(BEFORE, itertools.cycle(AFTER)):
        machine.result_is_stored_and_goes(UUID, before, after)
    statuses = []
    for first in KINDS:
        machine.choose_results([first, "small", "dropped", "plain"], BUDGETS_BYTES[0])
        machine.result_is_stored_and_goes(UUID, "nothing", "purge")
        statuses.append(machine.spec.tasks[UUID].result_status)
    assert statuses == ["KEPT", "KEPT", "KEPT", "DROPPED", "NONE", "DROPPED", "DROPPED", "KEPT"]


@pytest.mark.parametrize(("later_ms", "kept_count"), [(5_999, 0), (6_000, 1), (24_000, 2)])
def test_the_budget_returns_at_the_pace_of_the_new_retention(start_machine, later_ms, kept_count):
    machine = start_machine(ResultMachine)
    machine.budget_runs_out(3_600_000, later_ms)
    assert sum(task.result is not None for task in machine.spec.tasks.values()) == kept_count


@pytest.mark.search
@pytest.mark.parametrize(("kind", "share"), [(ResultMachine, 6), (ServedResultMachine, 15)])
def test_a_search_finds_no_difference(connect_machine, kind, share):
    fewer = settings(max_examples=settings().max_examples // share)
    run_state_machine_as_test(connect_machine(kind), settings=fewer)
