"""The checkers require a cancel during an attempt to be final, and an ended id to stay taken."""

from __future__ import annotations

import pytest

from chaos.checker.judge import judge
from chaos.history.synthetic import SyntheticHistory, write_run
from models import operations as spec
from models import queue
from tests.chaos.checker.test_promises import broken, judged
from tests.chaos.checker.test_successors import ENDS as ALL_ENDS
from tests.chaos.random_histories.mutations import mutated, set_task

ENDS = {name: end for name, end in ALL_ENDS.items() if not name.startswith(("cancel", "revoke"))}
CANCELS = {
    "id": lambda history: history.cancel("a"),
    "key": lambda history: history.cancel_by_key("k"),
    "lost reply": lambda history: history.cancel("a", lost=True, process="lost"),
}
GOING_ON = {
    "nack": (spec.Nack, queue.nack),
    "release": (spec.Release, queue.release),
    "snooze": (spec.Snooze, queue.snooze),
    "run again": (spec.RunAgain, queue.run_again),
    "expiry": (spec.Reap, queue.reap),
}


def marked(cancel: str, end: str, *, follows: bool = False) -> SyntheticHistory:
    """Return a history in which a leased task is cancelled, and its lease ends, with a retry."""
    history = SyntheticHistory()
    history.enqueue("a", key="k")
    history.promote()
    lease = history.lease(lease_ms=1_000)
    CANCELS[cancel](history)
    history.get("a")
    if follows:
        history.enqueue("a", "next", on_conflict="debounce_or_follow")
    ENDS[end](history, lease)
    for _ in range(15):
        history.wait(0.1)
        history.promote()
        for later in history.retrieve():
            history.ack(later)
    history.enqueue("a", key="k")
    history.cancel("a")
    ENDS[end](history, lease)
    return history


def with_mark(step, mark: bool):
    def changed(shard, op, context):
        return step(set_task(shard, "a", cancel_requested=mark), op, context)

    return changed


@pytest.mark.parametrize("follows", [False, True])
@pytest.mark.parametrize("cancel", CANCELS)
@pytest.mark.parametrize("end", ENDS)
def test_every_end_of_a_marked_lease_is_valid(tmp_path, end, cancel, follows):
    history = marked(cancel, end, follows=follows)
    assert not broken(judged(tmp_path / "journal", history))
    assert not broken(judged(tmp_path / "replies", history, journal=False))


@pytest.mark.parametrize("journal", [True, False])
@pytest.mark.parametrize("end", GOING_ON)
def test_a_task_that_goes_on_after_its_cancel_is_named(tmp_path, end, journal):
    kind, step = GOING_ON[end]
    with mutated(kind, with_mark(step, False)):
        history = marked("id", end)
    assert "G4" in broken(judged(tmp_path, history, journal=journal))


@pytest.mark.parametrize("cancel", ["id", "key"])
def test_a_cancel_that_leaves_no_mark_is_named_unless_the_old_release_runs(
    tmp_path, monkeypatch, cancel
):
    with monkeypatch.context() as patch:
        patch.setattr(queue, "_mark", lambda shard, task: (shard, task))
        acked, retried = marked(cancel, "ack"), marked(cancel, "nack")
    assert broken(judged(tmp_path / "acked", acked)) == {"G4"}
    assert "G4" in broken(judged(tmp_path / "replies", retried, journal=False))
    run = write_run(tmp_path / "old", retried)
    note = run.history.read_text().replace('"scenario"', '"old_release": true, "scenario"')
    run.history.write_text(note)
    assert not broken(judge(run).results)


def test_a_task_that_is_cancelled_without_a_cancel_is_named(tmp_path):
    history = SyntheticHistory()
    history.enqueue("a")
    history.promote()
    with mutated(spec.Nack, with_mark(queue.nack, True)):
        history.nack(history.lease())
    assert "G4" in broken(judged(tmp_path, history))


@pytest.mark.parametrize(("has_receipt", "found"), [(True, {"G2"}), (False, set())])
def test_only_a_retry_by_the_library_succeeds_on_a_cancelled_id(
    tmp_path, monkeypatch, has_receipt, found
):
    history = SyntheticHistory()
    history.enqueue("a")
    history.cancel("a")
    with monkeypatch.context() as patch:
        patch.setattr(queue, "_status_of_taken_id", lambda *_: "EXISTS")
        history.enqueue("a")
    if not has_receipt:
        history.events[-1]["reply"] |= {"store_ms": 0, "lineage": ""}
    assert broken(judged(tmp_path, history)) == found


def test_a_conflict_with_an_equal_task_that_will_run_is_named(tmp_path, monkeypatch):
    history = SyntheticHistory()
    history.enqueue("a", delay_ms=60_000)
    monkeypatch.setattr(queue, "_status_of_taken_id", lambda *_: "STOPPED")
    history.enqueue("a", delay_ms=60_000)
    assert broken(judged(tmp_path, history)) == {"G13"}
