"""The ways in which attempts end are counted, and an at_most_once task starts once."""

import pytest

from chaos.checker.end_to_end import Kind, endings
from chaos.history.application import Signalled, Topic
from tests.chaos.checker.test_end_to_end_rules import (
    AGAIN,
    DEAD,
    FAILED,
    STOPPED,
    call,
    enqueue,
    judged,
    kinds,
    run,
)

ONCE = enqueue(at_most_once=True)
SIGTERM = [Signalled("SIGTERM", process="w", at_ms=11_100)]
LOGS = {
    endings.RETURNED: (enqueue(), run()),
    endings.RAISED: (enqueue(), run(**FAILED)),
    endings.RETRIED: (enqueue(), run(**FAILED, end={"delay_ms": 5})),
    endings.SNOOZED: (enqueue(), run(outcome="snoozed", verdict="snoozed")),
    endings.DEAD_LETTER: (enqueue(), run(**DEAD)),
    endings.EXHAUSTED: (enqueue(), run(outcome="failed", verdict="dead")),
    endings.RAN_AGAIN: (enqueue(), run(**AGAIN)),
    endings.SHUTDOWN: (enqueue(), SIGTERM, run(**STOPPED, verdict="released")),
    endings.OVERRUN: ([Topic("t", max_run_ms=200)], enqueue(), run(**STOPPED, verdict="nacked")),
    endings.EXPIRED: (enqueue(), run(**STOPPED, verdict="lost")),
    endings.REVOKED: (enqueue(), call("revoke", 11_100, "a"), run(**STOPPED, verdict="lost")),
    endings.KILLED: (enqueue(), run()[:1], [Signalled("SIGKILL", process="w", at_ms=11_100)]),
    endings.ONCE_FAILED: (ONCE, run(outcome="failed", verdict="dead")),
    endings.ONCE_STOPPED: (ONCE, SIGTERM, run(**STOPPED, verdict="dead")),
}


@pytest.mark.parametrize("ending", endings.ENDINGS)
def test_each_ending_counts_only_as_itself(ending):
    counts = judged(*LOGS[ending], calm=None).counts
    counts[endings.RETURNED] -= 1  # Every log begins with a task that succeeds.
    assert {name: counts[name] for name in endings.ENDINGS if counts[name]} == {ending: 1}


def test_a_stop_may_make_an_at_most_once_task_dead_but_no_other_task():
    stopped = SIGTERM, run(**STOPPED, verdict="dead")
    assert kinds(ONCE, *stopped, calm=None, exhausted=["a"]) == set()
    assert kinds(enqueue(), *stopped, calm=None, exhausted=["a"]) == {Kind.NOT_RELEASED}


@pytest.mark.parametrize("verdict", ["released", "lost", "unknown"])
def test_an_at_most_once_task_must_not_start_again_under_any_fault(verdict):
    runs = run(**STOPPED, verdict=verdict), run(at=12_000)
    assert kinds(ONCE, *runs, calm=None) == {Kind.DUPLICATE}
    assert kinds(enqueue(), *runs, calm=None) == set()
