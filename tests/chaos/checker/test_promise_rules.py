"""Promises have several rules; each is broken here where no other rule of that promise sees it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from chaos.checker.bounds import Bounds
from chaos.checker.judge import judge_journal
from chaos.history.journal import Entry
from chaos.history.notes import CreditNote, LossNote
from chaos.history.operations import (
    Lease,
    RetrySettings,
)
from chaos.history.synthetic import SyntheticHistory
from tests.chaos.checker.test_hard_cases import moved
from tests.chaos.checker.test_promises import (
    both,
    broken,
    entry,
    explanation,
    found,
    judged,
    once,
    two_leases,
)  # fmt: skip


def accept(history: SyntheticHistory, op: str, **reply: object) -> None:
    event = found(history, op, "fail")
    event["type"], event["reply"] = "ok", {"revision": 99, **reply}


def order() -> SyntheticHistory:
    history = once()
    history.get("a")
    found(history, "get")["reply"]["revision"] = 1
    return history


def early_by_the_store() -> SyntheticHistory:
    history = once()
    found(history, "retrieve")["reply"]["leases"][0]["due_ms"] += 5_000
    return history


def shared_by_the_store() -> SyntheticHistory:
    history = two_leases()
    del found(history, "retrieve", "invoke")["request"]["lease_ms"]
    found(history, "retrieve")["reply"]["leases"][0]["expire_ms"] += 60_000
    return history


def shared_by_the_controller() -> SyntheticHistory:
    history = two_leases()
    found(history, "retrieve", "invoke")["request"]["lease_ms"] += 60_000
    return history


def shared_after_an_extension() -> SyntheticHistory:
    """The second lease is a reply of a stream, whose credit was given before the extension."""
    history = two_leases()
    first = found(history, "retrieve")["reply"]["leases"][0]
    request = {"topic": "work", "id": "a", "token": first["token"], "lease_ms": 60_000}
    reply = {
        "revision": first["revision"], "store_ms": first["store_ms"] + 100,
        "expire_ms": first["expire_ms"] + 60_000,
    }  # fmt: skip
    at_ns = found(history, "retrieve")["time_ns"] + 100_000_000
    for kind, value in (("invoke", {"request": request}), ("ok", {"reply": reply})):
        event = {"time_ns": at_ns, "process": "w", "type": kind, "op": "extend"}
        history.events.append(event | value)
        at_ns += 1_000_000
    found(history, "retrieve", "invoke", 1)["time_ns"] = at_ns - 50_000_000
    history.events.sort(key=lambda event: event["time_ns"])
    return history


def rescheduled() -> SyntheticHistory:
    history = SyntheticHistory(policy=RetrySettings(5, 0, 0, 1.0, 0.0))
    history.enqueue("a")
    history.promote()
    lease = history.lease(lease_ms=500)
    history.wait(1)
    history.reap()
    history.reschedule("a", delay_ms=60_000)
    history.ack(lease)
    accept(history, "ack")
    return history


def revoked() -> SyntheticHistory:
    history = SyntheticHistory()
    history.enqueue("a")
    history.promote()
    lease = history.lease()
    history.cancel("a", revoke=True)
    history.extend(lease)
    accept(history, "extend")
    return history


def two_verdicts() -> SyntheticHistory:
    history = once()
    (lease,) = found(history, "retrieve")["reply"]["leases"]
    history.nack(_lease(lease))
    accept(history, "nack", state="dead")
    return history


def delivered_after_its_ack() -> SyntheticHistory:
    history = SyntheticHistory()
    history.enqueue("a")
    history.promote()
    history.ack(history.lease(request_id="r"))
    history.retrieve(request_id="r")
    lease = found(history, "retrieve")["reply"]["leases"][0]
    revision = found(history, "ack")["reply"]["revision"]
    found(history, "retrieve", nth=1)["reply"] = {"leases": [lease | {"revision": revision}]}
    return history


def moved_twice() -> SyntheticHistory:
    history = moved()
    again = entry(history, "reschedule")
    for _ in range(2):
        history.journal.insert(history.journal.index(again) + 1, dict(again))
    return history


def late_long_after_a_fault() -> SyntheticHistory:
    history = SyntheticHistory()
    history.fault("kill", "n1", "inject")
    history.fault("kill", "n1", "heal")
    history.wait(30)
    history.enqueue("a")
    history.wait(0.6)
    history.promote()
    history.ack(history.lease())
    return history


def late_behind_a_takeover() -> SyntheticHistory:
    """The healthy bound does not come on top of the time that a standby has to take over."""
    history = SyntheticHistory()
    history.fault("pause", "scheduler-leader", "inject")
    history.fault("pause", "scheduler-leader", "heal")
    history.enqueue("a")
    history.wait(Bounds().takeover_ms / 1_000 + 0.1)
    history.promote()
    history.ack(history.lease())
    return history


def delivered_twice_by_one_promotion() -> SyntheticHistory:
    """The second delivery is of a lineage that the surviving journal does not hold."""
    history = SyntheticHistory(policy=RetrySettings(5, 0, 0, 1.0, 0.0))
    history.enqueue("a")
    history.promote()
    history.lease(lease_ms=500)
    history.wait(1)
    history.reap()
    history.promote()
    history.ack(history.lease())
    found(history, "retrieve", nth=1)["reply"]["leases"][0] |= {"promotion": 1, "lineage": ""}
    return history


def not_found_while_its_tombstone_lives() -> SyntheticHistory:
    history = once()
    history.get("a")
    event = found(history, "get")
    event["type"], event["reply"] = "fail", {"error": "TASK_NOT_FOUND"}
    return history


def served_after_a_loss() -> SyntheticHistory:
    """The read is of another task: nothing about itself contradicts what was lost."""
    history = SyntheticHistory()
    history.enqueue("a", delay_ms=60_000)
    history.note("harness", "loss", LossNote("work", 0))
    history.enqueue("b", delay_ms=60_000)
    return history


def delivered_as_two_incarnations() -> SyntheticHistory:
    """The second is of a lineage that the surviving journal does not hold."""
    history = SyntheticHistory(policy=RetrySettings(5, 0, 0, 1.0, 0.0))
    history.enqueue("a")
    history.promote()
    history.release(history.lease())
    history.ack(history.lease())
    found(history, "retrieve", nth=1)["reply"]["leases"][0] |= {"incarnation": 99, "lineage": ""}
    return history


def handed_back_twice() -> SyntheticHistory:
    """The next attempt follows from the wrong count, so that only the release shows it."""
    history = SyntheticHistory(policy=RetrySettings(5, 0, 0, 1.0, 0.0))
    history.enqueue("a")
    history.promote()
    history.nack(history.lease())
    history.promote()
    history.release(history.lease())
    entry(history, "release")["attempt"] = 0
    return history


def cancelled_and_not_found() -> SyntheticHistory:
    """Only the cancel was acknowledged."""
    history = SyntheticHistory()
    history.enqueue("a", lost=True)
    history.cancel("a", process="q")
    history.get("a", process="q")
    event = found(history, "get")
    event["type"], event["reply"] = "fail", {"error": "TASK_NOT_FOUND"}
    return history


def debounced_beyond_its_limit() -> SyntheticHistory:
    history = SyntheticHistory()
    history.enqueue("a", delay_ms=200, limit_ms=400, on_conflict="debounce")
    found(history, "enqueue")["reply"]["due_ms"] += 300
    return history


def due_and_never_promoted() -> SyntheticHistory:
    """The journal ends with the enqueue."""
    history = SyntheticHistory()
    history.enqueue("a")
    history.wait(2)
    history.get("a")
    return history


def expired_for_nothing() -> SyntheticHistory:
    """The last lease expires, so that no later one shows the wrong count."""
    history = SyntheticHistory(policy=RetrySettings(5, 0, 0, 1.0, 0.0))
    history.enqueue("a")
    history.promote()
    history.lease(lease_ms=1_000)
    history.wait(1.1)
    history.reap()
    history.cancel("a")
    for op in ("expire", "cancel"):
        entry(history, op)["attempt"] = 0
    return history


def _repeated(history: SyntheticHistory, **first: object) -> SyntheticHistory:
    """Two tasks are ready; a repeat of the Retrieve that leased the first gets the second."""
    for task_id in ("a", "b"):
        history.enqueue(task_id)
    history.promote()
    history.retrieve(request_id="first", lease_ms=1_000, **first)  # type: ignore[arg-type]
    history.wait(1.1)
    history.retrieve(request_id="other")
    for event in both(history, "retrieve", nth=-1):
        event.get("request", {}).update(request_id="first")
    return history


def repeated_behind_the_lease() -> SyntheticHistory:
    """The lease is over, and the request is still remembered."""
    return _repeated(SyntheticHistory())


def repeated_without_a_reply() -> SyntheticHistory:
    """Only the journal tells what the first attempt had leased."""
    return _repeated(SyntheticHistory(), lost=True, process="x")


def withheld() -> SyntheticHistory:
    """A repeat gets nothing, while the lease of the first attempt holds."""
    history = SyntheticHistory()
    history.enqueue("a")
    history.promote()
    lease = history.lease(request_id="first")
    history.wait(0.3)
    history.retrieve(request_id="first")
    found(history, "retrieve", nth=-1)["reply"] = {}
    history.wait(0.3)
    history.ack(lease)
    return history


def _retried_by(verdict: str) -> SyntheticHistory:
    """Two leases, the second of which ends with a verdict."""
    history = SyntheticHistory(policy=RetrySettings(5, 0, 0, 1.0, 0.0))
    history.enqueue("a")
    history.promote()
    history.nack(history.lease())
    history.wait(0.3)
    history.promote()
    lease = history.lease()
    history.wait(0.3)
    getattr(history, verdict)(lease, lost=verdict == "snooze", process="x")
    return history


def settled_by_an_old_token() -> SyntheticHistory:
    """The reply is lost, so that only the journal shows that it had an effect."""
    history = _retried_by("snooze")
    old = found(history, "nack", "invoke")["request"]["token"]
    found(history, "snooze", "invoke")["request"]["token"] = old
    return history


def settled_by_an_old_token_after_a_lost_lease() -> SyntheticHistory:
    """No reply names the second lease; the ack has the first one's token."""
    history = _retried_by("ack")
    old = found(history, "nack", "invoke")["request"]["token"]
    found(history, "ack", "invoke")["request"]["token"] = old
    for event in both(history, "nack"):
        history.events.remove(event)
    event = found(history, "retrieve", nth=-1)
    event["type"], event["reply"] = "info", {"error": "OUTCOME_UNKNOWN"}
    return history


def made_twice_behind_a_debounce() -> SyntheticHistory:
    """The first task was made by a debounce, and the second one by a plain enqueue."""
    history = SyntheticHistory()
    history.enqueue("a", on_conflict="debounce", limit_ms=100)
    history.cancel("a")
    other = SyntheticHistory(seed=2)
    other.wait(1)
    other.enqueue("a")
    found(other, "enqueue")["reply"] |= {"incarnation": 50, "revision": 50}
    history.events += other.events
    return history


def _lease(lease: dict[str, object]) -> Lease:
    return Lease(**lease)  # type: ignore[arg-type]


RULES: list[tuple[str, Callable[[], SyntheticHistory], bool]] = [
    ("G9", order, True),
    ("G5", early_by_the_store, False),
    ("G7", shared_by_the_store, False),
    ("G7", shared_by_the_controller, False),
    ("G7", shared_after_an_extension, False),
    ("G8", rescheduled, False),
    ("G8", revoked, False),
    ("G8", two_verdicts, False),
    ("G9", delivered_after_its_ack, False),
    ("G13", moved_twice, True),
    ("G6", late_long_after_a_fault, True),
    ("G6", late_behind_a_takeover, True),
    ("G3", delivered_twice_by_one_promotion, True),
    ("G2", not_found_while_its_tombstone_lives, False),
    ("G2", served_after_a_loss, False),
    ("G13", delivered_as_two_incarnations, True),
    ("G10", handed_back_twice, True),
    ("G4", cancelled_and_not_found, False),
    ("G6", debounced_beyond_its_limit, False),
    ("G6", due_and_never_promoted, True),
    ("G10", expired_for_nothing, True),
    ("G13", repeated_behind_the_lease, False),
    ("G13", repeated_without_a_reply, True),
    ("G13", withheld, True),
    ("G8", settled_by_an_old_token, True),
    ("G8", settled_by_an_old_token_after_a_lost_lease, True),
    ("G13", made_twice_behind_a_debounce, False),
]


@pytest.mark.parametrize(
    ("promise", "history", "journal"), RULES, ids=[f"{p}-{t.__name__}" for p, t, _ in RULES]
)
def test_each_rule_finds_what_it_is_for(
    tmp_path: Path, promise: str, history: Callable[[], SyntheticHistory], journal: bool
) -> None:
    results = judged(tmp_path, history(), journal=journal)
    assert promise in broken(results), explanation(results)


def test_a_store_that_refuses_after_a_loss_is_not_blamed(tmp_path: Path) -> None:
    history = SyntheticHistory()
    history.enqueue("a", delay_ms=60_000)
    history.note("harness", "loss", LossNote("work", 0))
    history.enqueue("b", delay_ms=60_000, lost=True, arrives=False)
    found(history, "enqueue", "info")["reply"] = {"error": "ROLLBACK_DETECTED"}
    assert not broken(judged(tmp_path, history))


def busy_streams(gap_ms: int) -> SyntheticHistory:
    """A stream with credit for a second, which gets another task every so often; one task waits."""
    history = SyntheticHistory()
    history.enqueue("a")
    history.promote()
    history.note("5" * 16, "credit", CreditNote(4))
    for number in range(1_000 // gap_ms):
        history.wait(gap_ms / 1_000)
        history.enqueue(f"b{number}")
        history.promote()
        lease = next(each for each in history.retrieve(max_tasks=9) if each.id != "a")
        reply, request = found(history, "retrieve", nth=-1), history.events[-2]
        reply["reply"]["leases"] = [
            each for each in reply["reply"]["leases"] if each["id"] == lease.id
        ]
        request["request"] |= {"request_id": f"{'5' * 16}/{number + 1}", "max_tasks": 4}
        history.ack(lease)
    history.note("5" * 16, "credit", CreditNote(0))
    return history


@pytest.mark.parametrize(("gap_ms", "waits"), [(100, False), (900, True)])
def test_a_stream_that_brings_the_tasks_of_a_backlog_does_not_wait(
    tmp_path: Path, gap_ms: int, *, waits: bool
) -> None:
    history = busy_streams(gap_ms)
    # It was leased with the first of the others; here it stays ready.
    history.journal = [
        each
        for each in history.journal
        if each["id"] != "a" or each["op"] in {"enqueue", "promote"}
    ]
    assert ("G14" in broken(judged(tmp_path, history))) == waits


@pytest.mark.parametrize(("count", "verdict"), [(10_000, "VALID"), (10_001, "INVALID")])
def test_a_run_is_not_snoozed_beyond_the_limit(tmp_path: Path, count: int, verdict: str) -> None:
    entries = [Entry("work", "a", "enqueue", 1, 1, "none", "scheduled")]
    links = (("promote", "ready", 0), ("lease", "leased", 1), ("snooze", "scheduled", 0))
    for promotion in range(1, count + 1):
        for op, after, attempt in links:
            last = entries[-1]
            link = Entry("work", "a", op, 1, last.revision + 1, last.after, after)
            link.promotion, link.attempt, link.owner = promotion, attempt, "leader"
            entries.append(link)
    path = tmp_path / "journal.jsonl"
    path.write_bytes(msgspec.json.Encoder().encode_lines(entries))
    results = judge_journal(path).results
    assert results.verdict == verdict, explanation(results)
    assert broken(results) == ({"G10"} if verdict == "INVALID" else set())


@pytest.mark.parametrize(("wait_s", "expected"), [(0, set()), (2, {"G6"})])
def test_the_wait_of_a_task_past_its_debounce_limit_begins_at_its_enqueue(
    tmp_path: Path, wait_s: int, expected: set[str]
) -> None:
    history = SyntheticHistory()
    history.enqueue("a", "old", on_conflict="debounce", limit_ms=100)
    history.promote()
    history.wait(1)
    made = history.enqueue("a", on_conflict="debounce", limit_ms=100, expire_after_ms=9_000)
    assert made.due_ms < made.store_ms
    history.wait(wait_s)
    history.promote()
    history.ack(history.lease())
    results = judged(tmp_path, history)
    assert {*broken(results)} == expected, explanation(results)
