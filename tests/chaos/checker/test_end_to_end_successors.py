"""The end-to-end checker's rules for DEBOUNCE_OR_FOLLOW."""

import pytest

from chaos.checker.end_to_end import Kind
from chaos.checker.end_to_end.log import Log
from chaos.history.application import Call, Enqueue, Result
from tests.chaos.checker.test_end_to_end_rules import enqueue, kinds, run


@pytest.mark.parametrize("is_successor", [False, True])
def test_a_successor_spares_the_running_task_and_a_late_cancel_removes_it(is_successor):
    same = {"topic": "t", "task": "a"}
    events = [
        Enqueue("old", 0, 0, at_ms=1, **same),
        Result("enqueue", "old", "ok", at_ms=2),
        Enqueue("new", 0, 0, on_conflict="DEBOUNCE_OR_FOLLOW", at_ms=3, **same),
        Result("enqueue", "new", "ok", running=int(is_successor), at_ms=4),
        Call("late", "cancel", at_ms=5, **same),
        Result("call", "late", "failed", error="TaskLeased", at_ms=6),
    ]
    log = Log(events, None)
    old, new = log.tasks["old"], log.tasks["new"]
    assert [call.name for call in log.removers(old)] == ["new", "late"]
    assert log.final_calls(old) == ([] if is_successor else [new.request])
    assert [call.name for call in log.removers(new)] == ["late"]


@pytest.mark.parametrize(("start_ms", "found"), [(14_050, set()), (15_000, {Kind.LATE})])
def test_a_successor_may_wait_for_the_running_task_and_no_longer(start_ms, found):
    follow = [
        Enqueue("b", 0, 7, topic="t", task="a", on_conflict="DEBOUNCE_OR_FOLLOW", at_ms=11_100),
        Result("enqueue", "b", "ok", topic="t", running=1, at_ms=11_110),
    ]
    assert kinds(enqueue(), run(takes=3_000), follow, run("b", start_ms, task="a")) == found
