"""The end-to-end checker's rules for series, and for a cancel during an attempt."""

import pytest

from chaos.checker.end_to_end import Kind, check
from chaos.history.application import Call, Enqueue, Occurrence, Result, Start

START = [Call("s", "start_series", "t", "a", at_ms=0), Result("call", "s", "ok", at_ms=10)]


def cancel(at_ms, error=""):
    outcome = "unknown" if error == "OutcomeUnknown" else "failed" if error else "ok"
    result = Result("call", "c", outcome, error, at_ms=at_ms + 10)
    return [Call("c", "cancel", "t", "a", at_ms=at_ms), result]


def run(time_ms, incarnation):
    return [Occurrence("t", "a", time_ms, incarnation, time_ms, at_ms=time_ms + 500)]


SERIES = {
    "retried occurrence": (run(1_000, 1) + run(1_000, 1) + run(2_000, 5) + cancel(2_900), set()),
    "late start of the last attempt": (cancel(1_100, "TaskLeased") + run(1_000, 1), set()),
    "forgotten": (cancel(100, "OutcomeUnknown") + cancel(90_000, "TaskNotFound"), set()),
    "runs after an unknown cancel": (cancel(100, "OutcomeUnknown") + run(1_000, 1), set()),
    "ended": (cancel(100, "Unavailable") + cancel(900, "TaskFinished"), {Kind.LOST}),
    "vanished": (cancel(900, "TaskNotFound"), {Kind.LOST}),
    "goes on": (cancel(1_100, "TaskLeased") + run(2_000, 5), {Kind.AFTER_CANCEL}),
    "finished twice": (run(1_000, 1) + run(1_000, 5), {Kind.DUPLICATE}),
}


@pytest.mark.parametrize("name", SERIES)
def test_a_series_lasts_until_its_cancel(name):
    events, kinds = SERIES[name]
    assert {each.kind for each in check(START + events).violations} == kinds


@pytest.mark.parametrize(
    ("due_ms", "old_release", "kinds"),
    [(0, False, []), (900, False, [Kind.AFTER_CANCEL]), (900, True, [])],
)
def test_a_cancel_spares_only_the_running_attempt(due_ms, old_release, kinds):
    events = [
        Enqueue("a", 0, 7, topic="t", at_ms=0),
        Result("enqueue", "a", "ok", at_ms=10),
        *cancel(100, "TaskLeased"),
        Start("a", 7, due_ms=due_ms, at_ms=1_000),
    ]
    assert [each.kind for each in check(events, old_release=old_release).violations] == kinds
