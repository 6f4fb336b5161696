"""The registry fits the code, and the first two levels are not blind; `make bugs` runs it all."""

from __future__ import annotations

import contextlib

import pytest

from models import operations as ops
from tests.bugs.registry import ANY, BUGS, CALL_BUGS, texts_of
from tests.bugs.scenarios import scenario_of
from tests.profiles import LONG
from tests.stateful import short_search
from tests.stateful.dump import DisagreementError
from tests.stateful.find import find_by_simulations, find_by_steps
from tests.stateful.machine import (
    CALL,
    FOLLOW,
    FUNCTIONS,
    OCCURRENCE,
    PAYLOADS,
    SERIES,
    QueueMachine,
)
from tests.stateful.simulate import Scenario

pytestmark = LONG


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_bug_fits_the_code(bug: object) -> None:
    """A mutation whose text is not in the code any longer would change nothing."""
    from tests.bugs.registry import Bug

    assert isinstance(bug, Bug)
    changed = texts_of(bug)
    assert changed or bug.patch or bug.durability == "fast"
    assert bug.breaks <= ANY


@pytest.mark.parametrize("name", ["nack needs no token", "counter not moved"])
def test_the_stateful_machine_is_not_blind(stateful_socket: str, name: str) -> None:
    """With the bug it goes red, by a promise that the bug breaks."""
    bug = next(bug for bug in BUGS if bug.name == name)
    found = find_by_steps(stateful_socket, texts_of(bug), 500, shrink=False)
    assert found is not None
    assert found.promise in bug.breaks


@pytest.mark.parametrize(
    "name", ["lateness rests on hints", "WAIT left out", "no rollback counter"]
)
def test_the_interleavings_are_not_blind(engine, name):
    """With the bug they go red, by a promise that the bug breaks."""
    bug = next(bug for bug in BUGS if bug.name == name)
    scenario = scenario_of(bug, bug.searches[0])
    with bug.patch() if bug.patch else contextlib.nullcontext():
        found = find_by_simulations(engine, texts_of(bug), scenario, 2_000, shrink=False)
    assert found is not None
    assert found.promise in bug.breaks


@pytest.mark.parametrize(
    "name", ["a key gets one slot too many", "an ack confirms the result without storing it"]
)
def test_the_interleavings_judge_key_limits_and_results(engine, name):
    bug = next(bug for bug in BUGS if bug.name == name)
    scenario = Scenario("all", failovers_max_count=2, key_limit=1)
    assert find_by_simulations(
        engine, texts_of(bug), scenario, 200, shrink=False, wanted=bug.breaks
    )


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("a valid token vouches for later acks", ops.Ack),
        ("a valid token vouches for later extends", ops.Extend),
        ("a dead letter spreads to later nacks", ops.Nack),
        ("a successor spreads to later releases", ops.Release),
        ("a revocation spreads to later cancels", ops.Cancel),
    ],
)
def test_mixed_batches_show_a_leak_between_items(stateful_socket, monkeypatch, name, kind):
    """Each example ends after its first batch, so no other rule can find the bug."""
    monkeypatch.setattr(short_search, "KINDS", [kind])
    monkeypatch.setattr(short_search, "STEPS_COUNT", 2)
    monkeypatch.setattr(short_search, "EXAMPLES_COUNT", 100)
    bug = next(bug for bug in BUGS if bug.name == name)
    with pytest.raises(DisagreementError):
        short_search.run_examples(stateful_socket, texts_of(bug), shrink=False)


@pytest.mark.parametrize(
    "name", ["a key's freed slot is not filled", "an ack ignores the result budget"]
)
def test_the_crossing_judges_slots_and_results(stateful_socket, monkeypatch, name):
    monkeypatch.setattr(short_search, "ROLES", ["slot and waiter"])
    bug = next(bug for bug in BUGS if bug.name == name)
    with pytest.raises(DisagreementError, match="|".join(bug.breaks)):
        short_search.run_crossing(stateful_socket, texts_of(bug))


@pytest.mark.parametrize("bug", CALL_BUGS, ids=lambda bug: bug.name)
def test_the_rules_judge_marks_functions_and_occurrences(start_machine, monkeypatch, bug):
    monkeypatch.setattr(QueueMachine, "replace", texts_of(bug))
    with pytest.raises(DisagreementError, match=f"^({'|'.join(bug.breaks)}) "):
        _run_rules_of_calls(start_machine(QueueMachine))


@pytest.mark.parametrize(
    "name",
    ["a nack can only lower the limit of attempts", "a failed attempt keeps the snooze reason"],
)
def test_the_rules_judge_limits_of_nacks_and_snooze_reasons(start_machine, monkeypatch, name):
    bug = next(bug for bug in BUGS if bug.name == name)
    monkeypatch.setattr(QueueMachine, "replace", texts_of(bug))
    machine = start_machine(QueueMachine)
    promises = f"^({'|'.join(bug.breaks)}) "
    with pytest.raises(DisagreementError, match=promises):  # noqa: PT012 - either rule may find it
        machine.fail_by_another_limit("a", 1, 2, is_last_lost=False)
        machine.lease_after_a_snooze("b", ops.Policy(), ops.Nack)


def test_the_rules_judge_first_due_times(start_machine):
    bug = next(bug for bug in BUGS if bug.name == "the first due time is not reported")
    with bug.patch(), pytest.raises(DisagreementError, match=r"^G13 "):
        start_machine(QueueMachine).task_ends_early("a", CALL, "ack")


def _run_rules_of_calls(machine):
    machine.series_is_saved_again("b", SERIES[0], SERIES[1], "waiting", FOLLOW, 501)
    for payload in (OCCURRENCE, CALL):
        machine.task_ends_early("a", payload, "cancel")
    machine.ask(ops.Cancel("a", expected_revision=1))
    machine.guarded_request_meets(
        "a", PAYLOADS[4], "followed", FUNCTIONS[0], [FOLLOW, "cancel", "reschedule"]
    )
    for is_by_key, successor, ends in (
        (True, "removed", [ops.Nack]),
        (False, "", [ops.Nack, ops.RunAgain, ops.Snooze, ops.Release, "refund"]),
    ):
        machine.marked_lease_ends("a", is_by_key, 2, successor, ends)
