"""The model of terms: no confirmed write is lost, and each rule is needed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from models.terms.__main__ import main
from models.terms.search import lost, search, steps
from models.terms.state import RULES, Model, initial

STATES_MAX_COUNT = 200_000


def lock(nodes, guard=1):
    return [*(f"guard {guard} locks {node}" for node in nodes), f"guard {guard} chooses a term"]


def fence(nodes, guard=1):
    return [f"guard {guard} {verb} {node}" for node in nodes for verb in ("fences", "reads")]


def lead(node, guard=1):
    return [f"guard {guard} stamps {node}", f"guard {guard} adds the user on {node}"]


def change(nodes):
    """Return the steps of a term change among these nodes, of which the first leads."""
    return [*lock(nodes), *fence(nodes), *lead(nodes[0])]


SEARCHED = {
    "login": Model(terms=1),
    "only-leader-ticks": Model(terms=1, writes=2),
    "fresh-snapshot": Model(terms=1),
    "promise": Model(),
    "delete-user": Model(),
    "cut-link": Model(),
    "majority": Model(terms=1),
    "furthest": Model(terms=1),
    "count": Model(terms=1),
    "restarted-do-not-count": Model(terms=1, restarts=1),
    "user-ends-with-process": Model(terms=1, restarts=1),
    "prefer-only-majority": Model(terms=1, restarts=2),
    "one-disk-at-a-time": Model(terms=1, restarts=2),
}
REPLAYED = {
    "term-before-count": ["A writes", "A writes", *change("BC"), "B writes", "C copies B"],
    "promise-on-disk": [*change("BC"), "C restarts", "A writes", "C copies A"],
    "majority-before-fence": [
        *(*change("BC"), "C restarts empty"),
        *(*lock("C"), *fence("C"), "A writes", "C copies A"),
    ],
    "disconnect-clients": [
        *("A writes", *lock("ABC"), "guard 1 fences A", *fence("BC"), *lead("B")),
        *("A copies B", *change("AB"), "B copies A"),
    ],
    "lock": [
        *(*lock("AB"), *lock("AC", 2), *fence("AB"), *fence("AC", 2), *lead("B"), *lead("C", 2)),
        *("B writes", "A copies B", "A copies C"),
    ],
}
"""The schedules of the controls whose search takes long."""


def loses(schedule, model):
    """Return whether the schedule loses a write before it ends or reaches an impossible step."""
    state = initial(model)
    for name in schedule:
        if (state := dict(steps(state, model)).get(name)) is None:
            return False
        if lost(state, model):
            return True
    return False


@pytest.mark.parametrize(
    "model", [Model(writes=3), Model(restarts=1), Model(terms=1, writes=2, restarts=3)], ids=str
)
def test_no_schedule_loses_a_write(model):
    found = search(model, STATES_MAX_COUNT)
    assert found.schedule == ()
    assert found.exhausted
    assert found.confirmed_term == model.terms


@pytest.mark.parametrize("rule", RULES)
def test_a_write_is_lost_without_each_rule(rule):
    model = SEARCHED.get(rule, Model(terms=3, writes=3, restarts=1, guards=2))
    control = replace(model, without=rule)
    schedule = search(control, STATES_MAX_COUNT).schedule if rule in SEARCHED else REPLAYED[rule]
    assert loses(schedule, control)
    assert not loses(schedule, model)


@pytest.mark.parametrize(
    ("flag", "status", "text"),
    [("--terms=1", 0, "holds"), ("--without=login", 1, "B copies A"), ("--states=9", 2, "not fin")],
)
def test_the_command_reports_its_verdict(flag, status, text, capsys):
    assert main([flag]) == status
    assert text in capsys.readouterr().out
