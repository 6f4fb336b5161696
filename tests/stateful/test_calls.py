"""Level 2, directed: marked leases, expected functions and occurrences, in every combination."""

import itertools

import pytest

from models import operations as ops
from tests.stateful.machine import (
    CALL,
    EARLY_ENDS,
    FUNCTIONS,
    GUARDED,
    MARKED_ENDS,
    OCCURRENCE,
    PAYLOADS,
    SAVES,
    SERIES,
    SERIES_STAGES,
    STAGES,
    UUID,
    QueueMachine,
)
from tests.stateful.test_service import ServedMachine

BOTH = pytest.mark.parametrize("kind", [QueueMachine, ServedMachine], ids=["store", "service"])


def _refused_functions(machine):
    statuses = {
        value[0] for (kind, *_), (value, _) in machine.spec.records.items() if "refused" in kind
    }
    return {status.partition(" ")[2] for status in statuses} - {""}


@BOTH
@pytest.mark.parametrize(
    ("by_key", "successor"), [(False, ""), (False, "after"), (True, "before"), (True, "removed")]
)
def test_every_end_of_a_marked_lease_is_as_specified(start_machine, kind, by_key, successor):
    machine = start_machine(kind)
    machine.marked_lease_ends(UUID, by_key, 2, successor, MARKED_ENDS)
    assert machine.spec.counts["succeeded"] == 2, "only the two kinds of ack succeed"
    assert "dead_lettered" not in machine.spec.events


@BOTH
def test_every_guarded_request_meets_every_state(start_machine, kind):
    machine = start_machine(kind)
    for stage in STAGES:
        machine.guarded_request_meets("a", PAYLOADS[1], stage, FUNCTIONS[0], GUARDED)
    assert _refused_functions(machine) == {"g"}


def test_only_calls_of_other_functions_are_protected(start_machine):
    machine = start_machine(QueueMachine)
    for payload, functions in itertools.product(PAYLOADS, FUNCTIONS[::2]):
        machine.guarded_request_meets("a", payload, "scheduled", functions, ["cancel"])
    assert _refused_functions(machine) == {"f", "ff", "g", "o", '"é'}


@pytest.mark.parametrize("end", EARLY_ENDS)
@pytest.mark.parametrize(("payload", "comes_back"), [(OCCURRENCE, False), (CALL, True)])
def test_only_an_occurrence_stays_ended_until_it_is_due(start_machine, end, payload, comes_back):
    machine = start_machine(QueueMachine)
    machine.task_ends_early("a", payload, end)
    machine.same_state()
    assert (machine.spec.tasks["a"].state == ops.State.SCHEDULED) == comes_back


@BOTH
@pytest.mark.parametrize("stage", SERIES_STAGES)
def test_a_series_is_saved_again_in_every_state(start_machine, kind, stage):
    machine = start_machine(kind)
    for mode, later_ms in itertools.product(SAVES, (0, 501)):
        machine.series_is_saved_again("a", SERIES[0], SERIES[1], stage, mode, later_ms)
    assert any(name == "kept" for name, *_ in machine.spec.records) == (stage != "marked")


def test_only_a_series_is_kept_and_only_its_rule_takes_over(start_machine):
    machine = start_machine(QueueMachine)
    for old, new in itertools.product(SERIES, SERIES):
        machine.series_is_saved_again("a", old, new, "waiting", "debounce", 501)
    assert machine.spec.counts["enqueued"] == 25 + 20 + 5 + 1, "first, changed, and dead letters"
