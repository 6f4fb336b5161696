"""The checkers accept the refund of a lease that no client got, and no other refund."""

from __future__ import annotations

import msgspec
import pytest

from chaos.checker.judge import judge
from chaos.checker.search.search import Search
from chaos.history.operations import RetrySettings
from chaos.history.replies import Sent
from chaos.history.synthetic import WALL_MS, SyntheticHistory, write_run
from chaos.history.waits import WaitSample
from models import operations as spec
from tests.chaos.checker.test_known_orders import view_of
from tests.chaos.checker.test_promises import broken, entry, explanation, judged


def refunded(*, lost=True, is_late=False, max_attempts=1, lost_before_count=0):
    """A lease is withdrawn before or after its expiry, and the task then runs."""
    history = SyntheticHistory(policy=RetrySettings(max_attempts, 1_000, 600_000, 2.0, 0.1))
    for _ in range(lost_before_count):
        history.retrieve(lost=True)
    history.enqueue("a")
    history.promote()
    history.retrieve(request_id="r", lease_ms=1_000, lost=lost)
    withdraw = spec.Withdraw((history.shard.tasks["a"].token,))
    if not is_late:
        history.step(withdraw, "r")
    history.wait(1.01)
    history.reap()
    history.wait(0.01)
    history.step(withdraw, "r")
    history.promote()
    history.ack(history.lease())
    return history


@pytest.mark.parametrize("max_attempts", [1, 2])
@pytest.mark.parametrize("is_late", [False, True])
def test_the_refund_of_an_unsent_lease_breaks_no_promise(tmp_path, is_late, max_attempts):
    history = refunded(is_late=is_late, max_attempts=max_attempts)
    assert entry(history, "refund")["attempt"] == 0
    results = judged(tmp_path, history)
    assert not broken(results), explanation(results)


@pytest.mark.parametrize("is_late", [False, True])
def test_the_refund_of_a_delivered_lease_breaks_the_retry_bound(tmp_path, is_late):
    results = judged(tmp_path, refunded(lost=False, is_late=is_late))
    assert "G10" in broken(results)
    assert "as if it had not been sent" in explanation(results)


def test_a_refund_before_the_expiry_takes_the_task_from_its_holder(tmp_path):
    history = refunded()
    for name in ("at_ms", "due_ms"):
        entry(history, "refund")[name] -= 500
    assert "G7" in broken(judged(tmp_path, history))


def test_a_lease_is_refunded_once(tmp_path):
    history = refunded(is_late=True, max_attempts=2)
    entry(history, "expire").update(op="refund", due_ms=entry(history, "expire")["at_ms"])
    assert "but only a lease can be refunded" in explanation(judged(tmp_path, history))


def test_many_lost_retrieves_do_not_exhaust_the_search(tmp_path):
    """Each lost Retrieve could be one more refund, and max_attempts does not limit refunds."""
    history = refunded(max_attempts=5, lost_before_count=300)
    history.cancel("a")
    results = judged(tmp_path, history)
    assert not broken(results), explanation(results)
    assert not any(promise.unknown for promise in results.promises), explanation(results)


@pytest.mark.parametrize(
    ("shards", "fault", "took_s", "allowed"),
    [
        (2, ("kill", "master"), 0.4, True),
        (2, None, 0.4, False),
        (1, ("kill", "master"), 0.4, False),
        (2, ("kill", "master"), 0.01, False),
        (2, ("lost-replies", "api"), 0.01, True),
    ],
)
def test_a_reply_may_lack_the_lease_of_a_failed_shard(tmp_path, shards, fault, took_s, allowed):
    history = SyntheticHistory()
    history.settings = msgspec.structs.replace(history.settings, shards=shards)
    history.enqueue("sent")
    history.promote()
    if fault:
        history.fault(*fault, "inject")
    history.lease(max_tasks=4)
    reply = history.events[-1]
    history.enqueue("unsent")
    history.promote()
    history.lease(process="nobody")
    del history.events[-2:]
    history.wait(took_s)
    reply["time_ns"] = history.now_ns
    said = explanation(judged(tmp_path, history, drained=False))
    assert ("no request can have asked for it" not in said) == allowed


@pytest.mark.parametrize(
    ("shards", "has_fault", "request_id", "allowed"),
    [(2, True, "r", True), (1, True, "r", False), (2, False, "r", False), (2, True, "", False)],
)
def test_a_retry_that_misses_its_shard_is_empty(tmp_path, shards, has_fault, request_id, allowed):
    history = SyntheticHistory()
    history.settings = msgspec.structs.replace(history.settings, shards=shards)
    history.enqueue("unsent")
    history.promote()
    if has_fault:
        history.fault("lost-replies", "api", "inject")
    history.lease()
    history.events[-2]["request"]["request_id"] = request_id
    history.events[-1]["reply"]["leases"] = []
    history.wait(0.01)
    history.events[-1]["time_ns"] = history.now_ns
    said = explanation(judged(tmp_path, history, drained=False))
    assert ("no request can have asked for it" not in said) == allowed


@pytest.mark.parametrize("earlier_count", range(4))
def test_an_id_is_used_again_after_a_refund(tmp_path, earlier_count):
    """The search numbers incarnations by revision, so a refund must not restart the count."""
    history = SyntheticHistory()
    history.enqueue("a", delay_ms=1_000)
    for _ in range(earlier_count):
        history.reschedule("a", delay_ms=0)
    history.wait(1.01)
    history.promote()
    history.nack(history.lease(), dead=True)
    history.enqueue("a", on_conflict="replace_finished", lost=True)
    history.promote()
    history.retrieve(request_id="r", lease_ms=1_000, lost=True)
    withdraw = spec.Withdraw((history.shard.tasks["a"].token,))
    history.wait(1.01)
    history.reap()
    history.step(withdraw, "r")
    history.promote()
    history.lease(lease_ms=1_000)
    history.wait(1.01)
    history.reap()
    history.wait(2)
    history.promote()
    history.ack(history.lease())
    history.wait(2)
    history.enqueue("a", delay_ms=3_600_000, on_conflict="replace_finished")
    view = view_of(tmp_path, history)
    (case,) = view.cases
    assert Search(view, case, []).explains()


@pytest.mark.parametrize(
    ("sent", "withdrawn", "fault", "expected"),
    [
        (False, False, None, {"G10"}),
        (False, False, ("kill", "replica"), {"G10"}),
        (False, False, ("lost-replies", "api"), {"G10"}),
        (False, True, None, set()),
        (True, False, None, set()),
        (False, False, ("kill", "api"), set()),
        (False, False, ("cut", "api-store"), set()),
    ],
)
def test_a_lease_that_no_server_sent_costs_no_attempt(tmp_path, sent, withdrawn, fault, expected):
    assert broken(judge(unsent_lease(tmp_path, sent, withdrawn, fault)).results) == expected


def test_a_server_that_waits_for_a_cpu_gets_that_much_longer_to_withdraw_a_lease(tmp_path):
    run = unsent_lease(tmp_path, sent=False, withdrawn=False, fault=None)
    waits = [WaitSample(WALL_MS + 55 * n, "server", "1", 55 * min(n, 19)) for n in range(60)]
    waits += [
        WaitSample(WALL_MS + 55 * n, "store", "2", 55 * min(max(n - 19, 0), 9)) for n in range(60)
    ]
    run.waits.write_bytes(msgspec.json.Encoder().encode_lines(waits))
    assert not broken(judge(run).results)


def unsent_lease(tmp_path, sent, withdrawn, fault):
    history = SyntheticHistory(policy=RetrySettings(5, 0, 0, 1.0, 0.0))
    history.enqueue("a")
    history.promote()
    history.retrieve(request_id="r", lease_ms=2_000, lost=True)
    for phase in ("inject", "heal") if fault else ():
        history.fault(*fault, phase)
    if withdrawn:
        history.step(spec.Withdraw((history.shard.tasks["a"].token,)), "r")
    history.wait(2.01)
    history.reap()
    history.promote()
    history.ack(last := history.lease())
    run = write_run(tmp_path, history)
    revisions = [last.revision, *([entry(history, "lease")["revision"]] if sent else [])]
    run.replies.parent.mkdir()
    lines = [Sent(history.topic, "a", revision) for revision in revisions]
    run.replies.write_bytes(msgspec.json.Encoder().encode_lines(lines))
    return run
