"""The short search runs every transition of the specification with every option."""

import ast
import inspect
import sys
from dataclasses import fields

from ddq.base.task_options import OPTION_NAMES
from ddq.task import OnConflict
from models import operations as ops
from models import queue
from tests.profiles import LONG
from tests.stateful.crossing import CrossingMachine
from tests.stateful.pairs import OPTIONS, Coverage, Transition, why_impossible
from tests.stateful.short_search import run_crossing

pytestmark = LONG

MOVERS = ("move", "_create")
"""The functions of the specification that change a task's state."""
MOVE_NO_TASK = {ops.Get, ops.List, ops.Survey, ops.Configure, ops.Acquire, ops.Resign}


def lines_that_move_tasks():
    """Return the lines of the specification that call MOVERS, directly or through others."""
    calls = [
        (function.name, call.func.id, call.lineno)
        for function in ast.parse(inspect.getsource(queue)).body
        if isinstance(function, ast.FunctionDef)
        for call in ast.walk(function)
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Name)
    ]
    movers = set(MOVERS)
    while callers := {caller for caller, called, _ in calls if called in movers} - movers:
        movers |= callers
    return {line for _, called, line in calls if called in movers}


def recording_callers(function, lines):
    """Wrap a function of the specification, so that each call adds its stack to ``lines``."""

    def record(*args, **kwargs):
        frame = sys._getframe(1)
        while frame.f_globals is vars(queue):
            lines.add(frame.f_lineno)
            frame = frame.f_back
        return function(*args, **kwargs)

    return record


def test_every_transition_is_as_specified_with_every_option(stateful_socket, monkeypatch):
    lines = set()
    for name in MOVERS:
        monkeypatch.setattr(queue, name, recording_callers(getattr(queue, name), lines))
    coverage = run_crossing(stateful_socket)

    assert not coverage.missing(), "\n".join(["not reached:", *coverage.missing()])
    unvisited = sorted(lines_that_move_tasks() - lines)
    assert not unvisited, f"add a stage or an action for the lines {unvisited} of models/queue.py"
    wrong_rules = {
        why_impossible(transition, option)
        for transition, options in coverage.reached.items()
        for option in options
    }
    assert wrong_rules == {""}, "a rule excludes a pair that has run"


def test_every_operation_and_enqueue_mode_is_an_action(connect_machine):
    machine = connect_machine(CrossingMachine)("no options", None, Coverage())
    try:
        actions = machine.actions().values()
    finally:
        machine.teardown()
    assert {type(op) for op in actions} == queue.TRANSITIONS.keys() - MOVE_NO_TASK
    assert len({op.on_conflict for op in actions if isinstance(op, ops.Enqueue)}) == len(OnConflict)


def test_every_task_option_is_counted():
    no_options = {"id", "content", "when", "on_conflict", "limit_ms"}
    no_options |= {"expected_revision", "expected_functions"}
    names = {field.name for field in fields(ops.Enqueue)} | set(OPTION_NAMES)
    deadline = {"expire_after", "expire_after_ms"}
    assert names - no_options - deadline <= set(OPTIONS)


def test_a_possible_pair_that_has_not_run_is_named():
    coverage = Coverage()
    snooze = Transition(ops.State.LEASED, "leased", "snooze", "scheduled")
    coverage.add(snooze, set(OPTIONS) - {"slot and waiter", "waiting"})
    assert coverage.missing() == ["leased: snooze -> scheduled with slot and waiter"]
    assert coverage.report().count("MISSING") == 1
    assert "impossible, as only a ready task waits" in coverage.report()
