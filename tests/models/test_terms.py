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


def fence_in_memory(nodes):
    return [step + " in memory" * ("fences" in step) for step in fence(nodes)]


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
    "all-fenced": Model(terms=1, restarts=1),
    "count-nodes": Model(terms=1, nodes=5),
}
REPLAYED = {
    "term-before-count": ["A writes", "A writes", *change("BC"), "B writes", "C copies B"],
    "promise-on-disk": [*change("BC"), "C restarts as 0.10.0", "A writes", "C copies A"],
    "new-number": [
        *(*change("BC"), "B writes", "B writes", "B restarts empty", "C restarts"),
        *(*change("ABC"), "A writes", "B copies A", "C copies A"),
        *("B restarts from an image with 12ab", "A restarts"),
    ],
    "promise-ends-with-process": [
        *(*change("BC"), "C copies B", "B writes", "C copies B"),
        *("C restarts from an image with 1", "A writes", "C copies A"),
    ],
    "stored-majority": [
        *(*lock("BC"), *fence("B"), *fence_in_memory("C"), *lead("B")),
        *("C restarts as 0.10.0 under promise 1", "A writes", "C copies A"),
    ],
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
    "model",
    [
        Model(writes=3),
        Model(restarts=1, mixed=True),
        Model(terms=1, writes=2, restarts=3),
        pytest.param(Model(terms=1, restarts=1, nodes=5), marks=pytest.mark.slow),
        pytest.param(Model(restarts=1, sick=3, mixed=True), marks=pytest.mark.slow),
    ],
    ids=str,
)
def test_no_schedule_loses_a_write(model):
    found = search(model, STATES_MAX_COUNT)
    assert found.schedule == ()
    assert found.exhausted
    assert found.confirmed_term == model.terms


@pytest.mark.parametrize("rule", RULES)
def test_a_write_is_lost_without_each_rule(rule):
    model = SEARCHED.get(rule, Model(terms=3, writes=3, restarts=4, guards=2, sick=1, mixed=True))
    control = replace(model, without=rule)
    schedule = search(control, STATES_MAX_COUNT).schedule if rule in SEARCHED else REPLAYED[rule]
    assert loses(schedule, control)
    assert not loses(schedule, model)


def play(schedule, model):
    """Return the state after a schedule, in which every step is possible and loses nothing."""
    state = initial(model)
    for name in schedule:
        state = dict(steps(state, model))[name]
        assert not lost(state, model)
    return state


def test_an_emptied_node_cannot_revive_a_deposed_leader():
    model = Model(writes=2, restarts=1)
    state = play(
        [*REPLAYED["promise-ends-with-process"][:-3], "C restarts empty", "A writes"], model
    )
    assert "C copies A" not in dict(steps(state, model))


@pytest.mark.parametrize(
    ("nodes", "restarted", "stored", "sick", "starts"),
    [
        (3, "C", "BC", "A", True),
        (3, "", "B", "A", False),
        (3, "", "C", "AB", False),
        (5, "", "BCD", "A", True),
        (5, "D", "BCD", "A", False),
        (5, "D", "BCD", "AE", True),
        (5, "", "BC", "ADE", False),
    ],
)
def test_a_sick_node_may_lead_if_enough_others_store(nodes, restarted, stored, sick, starts):
    model = Model(restarts=1, nodes=nodes, sick=nodes)
    schedule = [f"{node} restarts" for node in restarted]
    schedule += [*lock(stored + sick), *fence(stored), *fence_in_memory(sick)]
    assert ("guard 1 stamps A" in dict(steps(play(schedule, model), model))) == starts
    if starts:
        schedule += [*lead("A"), "A writes", "B copies A", "C copies A"]
        assert play(schedule, model).confirmed == {"12a"}


def test_five_nodes_need_the_stored_majority_too():
    schedule = [*lock("CDE"), *fence("CD"), *fence_in_memory("E"), *lead("C")]
    schedule += ["E restarts as 0.10.0 under promise 1", "A writes", "B copies A", "E copies A"]
    model = Model(restarts=1, nodes=5, sick=1, mixed=True)
    assert loses(schedule, replace(model, without="stored-majority"))
    assert not loses(schedule, model)


@pytest.mark.parametrize(
    ("flag", "status", "text"),
    [("--terms=1", 0, "holds"), ("--without=login", 1, "B copies A"), ("--states=9", 2, "not fin")],
)
def test_the_command_reports_its_verdict(flag, status, text, capsys):
    assert main([flag]) == status
    assert text in capsys.readouterr().out
