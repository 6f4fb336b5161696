"""A full key excuses only its own waiting tasks, and the gates count only real cases."""

import pytest

from chaos.checker import tenant_counts
from chaos.checker.judge import judge
from chaos.checker.rules.recoveries import _overdue
from chaos.history.operations import List, Listed
from chaos.history.synthetic import SyntheticHistory, write_run
from chaos.plan.scenarios.catalogue import STORM
from tests.chaos.checker.test_promises import broken, explanation, found, judged, once


def ready(*limits):
    history = SyntheticHistory()
    for number, limit in enumerate(limits):
        history.enqueue(f"t{number}", key="k", key_limit=limit)
    history.promote()
    return history


def finish(history, each_s=0.0):
    while leases := history.retrieve():
        history.ack(*leases)
        history.wait(each_s)
    return history


def add_empty_retrieve(history, begin_ms, wait_ms):
    assert not history.retrieve(process="v", wait_ms=wait_ms)
    begun, over = history.events[-2:]
    begun["time_ns"], over["time_ns"] = begin_ms * 10**6, (begin_ms + wait_ms + 1) * 10**6
    return history


@pytest.mark.parametrize("wait_ms", [0, 900])
@pytest.mark.parametrize(
    ("limits", "is_freed", "promises"),
    [
        ((1, 1, 1), False, set()),
        ((1, 1, 3), False, set()),
        ((1, 1, 1), True, {"G14"}),
        ((2, 2, 2), False, {"G14"}),
        ((1, 1, 0), False, {"G14"}),
    ],
)
def test_a_task_may_wait_only_while_its_slots_are_taken(
    tmp_path, limits, is_freed, promises, wait_ms
):
    history = ready(*limits)
    lease, *unlimited = history.retrieve(max_tasks=1 + limits.count(0))
    if unlimited:
        lease, other = sorted([lease, *unlimited], key=lambda each: each.id)
        history.release(other)
    if is_freed:
        history.ack(lease)
    history.wait(3.0)
    history.ack(lease)
    add_empty_retrieve(finish(history), 1_000, wait_ms)
    judgement = judge(write_run(tmp_path, history))
    assert broken(judgement.results) == promises, explanation(judgement.results)
    assert bool(list(_overdue(judgement.view))) == bool(promises and not unlimited)


def test_prompt_handovers_do_not_add_up_for_the_last_task_of_a_key(tmp_path):
    history = add_empty_retrieve(finish(ready(*[1] * 12), each_s=0.1), 50, 1_200)
    results = judged(tmp_path, history)
    assert results.verdict == "VALID", explanation(results)


@pytest.mark.parametrize(("took_s", "promises"), [(0.1, {"G2"}), (1.5, set())])
def test_a_list_may_miss_a_waiting_task_only_as_it_gets_a_slot(tmp_path, took_s, promises):
    history = ready(1, 1)
    lease = history.lease()
    history.wait(1.0)
    history.op("o", "list", List(history.topic, "ready"), None, lambda _: Listed([]))
    found(history, "list")["time_ns"] += int(took_s * 1e9)
    history.wait(1.0)
    history.ack(lease)
    history.wait(1.0)
    assert broken(judged(tmp_path, finish(history))) == promises


def acked_by_two_holders(*, is_lost):
    history = ready(1, 1)
    history.release(stale := history.lease())
    lease = history.lease()
    history.ack(stale, result="stale", process="s", lost=is_lost)
    history.ack(lease, result="first", process="f", lost=is_lost)
    history.ack(lease, result="retry", process="r", lost=is_lost)
    assert history.get(lease.id).result == "first"
    return finish(history)


def test_the_journal_shows_a_stale_result_although_no_ack_got_a_reply(tmp_path):
    history = acked_by_two_holders(is_lost=True)
    assert judged(tmp_path, history).verdict == "VALID"
    found(history, "get")["reply"]["result"] = "stale"
    assert broken(judged(tmp_path, history)) == {"G17"}


def test_a_storm_needs_real_cases_of_both_promises(tmp_path):
    def counts(history):
        return +tenant_counts.count_tenant_cases(judge(write_run(tmp_path, history)).view)

    assert all(STORM.gates[name] > 0 for name in tenant_counts.TENANT_GATES)
    assert not counts(once())
    assert not counts(finish(ready(3, 3, 3)))
    assert counts(acked_by_two_holders(is_lost=False)) == {
        tenant_counts.CONTENDED.format(1): 1,
        tenant_counts.READ_AFTER_RETRY: 1,
        tenant_counts.READ_AFTER_STALE_ACK: 1,
    }
