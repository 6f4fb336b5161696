"""After a round's deadline, each server and each kind of call is judged by itself."""

import random
from itertools import pairwise

import pytest

from chaos.history.notes import RoundNote
from chaos.history.synthetic import SyntheticHistory
from tests.chaos.checker.test_promises import explanation, judged
from tests.chaos.checker.test_rounds import CALM_S, HOUR_MS, LIMIT_S


def play_round(history, fails, *, caller="inspector", turns=10, target="d1"):
    """Each server gets enqueues and cancels, and `fails(server, kind, turn)` picks the failures."""
    began_ns = history.now_ns
    history.wait(LIMIT_S)
    for turn in range(turns):
        for server in range(3):
            name, process = f"t{len(history.events)}", f"{caller}{server}"
            history.enqueue(name, delay_ms=HOUR_MS)
            for kind, task in ("enqueue", f"{name}b"), ("cancel", name):
                lost = fails(f"api{server + 1}", kind, turn)
                options = {"delay_ms": HOUR_MS} if kind == "enqueue" else {}
                getattr(history, kind)(
                    task, process=process, lost=lost, arrives=not lost, **options
                )
                if lost:
                    history.events[-1].update(type="fail", reply={"error": "OVERLOADED"})
        history.wait(CALM_S / turns)
    history.note("harness", "round", RoundNote(began_ns, began_ns, "gone", [target]))


def cancels_of_api2(turns):
    return lambda server, kind, turn: (server, kind) == ("api2", "cancel") and turn in turns


@pytest.mark.parametrize("caller", ["inspector", "steady"])
def test_one_kind_of_call_that_often_fails_at_one_server_is_invalid(tmp_path, caller):
    history = SyntheticHistory()
    play_round(history, cancels_of_api2({0, 4, 8}), caller=caller)
    results = judged(tmp_path, history, drained=False)
    assert (results.verdict, results.rounds[0]["outcome"]) == ("INVALID", "late")
    assert "the server api2 failed 3 of 10 calls of cancel" in explanation(results)
    assert results.promises[5].anomaly_count == 1


def test_callers_that_can_use_any_server_are_judged_together(tmp_path):
    history = SyntheticHistory()
    play_round(history, cancels_of_api2({0, 2, 4, 8}), caller="p")
    assert "ddq failed 4 of 30 calls of cancel" in explanation(
        judged(tmp_path, history, drained=False)
    )


@pytest.mark.parametrize("turns", [{0, 8}, {3, 4, 5}])
def test_two_failures_or_one_brief_stall_pass(tmp_path, turns):
    history = SyntheticHistory()
    play_round(history, cancels_of_api2(turns))
    assert judged(tmp_path, history, drained=False).late == []


@pytest.mark.parametrize(("timeout_ms", "late"), [(50, []), (1_000, ["G6"])])
def test_a_call_must_allow_the_server_a_second(tmp_path, timeout_ms, late):
    history = SyntheticHistory()
    play_round(history, cancels_of_api2({0, 4, 8}))
    for event in history.events:
        if event["type"] == "fail":
            event.update(type="info", timeout_ms=timeout_ms)
    for number, (asked, ended) in enumerate(pairwise(history.events)):
        if ended.get("timeout_ms"):
            asked["process"] = ended["process"] = f"{ended['process']}.{number}"
    assert judged(tmp_path, history, drained=False).late == late


@pytest.mark.parametrize(("left_s", "late"), [(0.5, False), (1.2, True)])
def test_a_call_that_hangs_beyond_the_end_of_its_round_has_failed(tmp_path, left_s, late):
    history = SyntheticHistory()
    for number in range(3):
        began_ns = history.now_ns
        history.wait(LIMIT_S + CALM_S - left_s)
        history.cancel("a", process=f"inspector1.{number}", lost=True, arrives=False)
        timed_out = history.events.pop()
        history.wait(left_s)
        history.note("harness", "round", RoundNote(began_ns, began_ns, "gone"))
        history.wait(2 - left_s)
        history.events.append(timed_out | {"time_ns": history.now_ns, "timeout_ms": 2_000})
    said = explanation(judged(tmp_path, history, drained=False))
    assert ("api2 failed 3 of 3 calls of cancel" in said) == late


def test_a_server_that_stays_dead_may_fail(tmp_path):
    history = SyntheticHistory()
    play_round(history, lambda server, *_: server == "api2", target="api2")
    assert judged(tmp_path, history, drained=False).late == []


@pytest.mark.parametrize(("turns", "late"), [(3, ["G6"]), (12, [])])
def test_rare_calls_are_judged_over_all_rounds(tmp_path, turns, late):
    history = SyntheticHistory()
    for _ in range(3):
        play_round(history, cancels_of_api2({1}), turns=turns)
    assert judged(tmp_path, history, drained=False).late == late


@pytest.mark.parametrize("seed", range(6))
def test_a_workers_acks_that_hang_beyond_the_round_are_found_although_it_gets_leases(
    tmp_path, seed
):
    rng, history = random.Random(seed), SyntheticHistory()
    count = rng.randint(8, 12)
    for number in range(count):
        history.enqueue(f"t{number}")
    history.promote()
    began_ns, timeouts = history.now_ns, []
    history.wait(LIMIT_S)
    for number in range(count):
        lease = history.lease(process=f"w.{number}", lease_ms=HOUR_MS)
        history.ack(lease, process=f"w.{number}", lost=True, arrives=False)
        timeouts.append(history.events.pop())
        history.enqueue(f"other{number}", process="p0", delay_ms=HOUR_MS)
        history.wait(rng.uniform(3.5, 4.5) / count)
    history.note("harness", "round", RoundNote(began_ns, began_ns, "gone"))
    history.wait(rng.uniform(0.1, 3))
    history.events += [each | {"time_ns": history.now_ns} for each in timeouts]
    assert "calls of ack" in explanation(judged(tmp_path, history, drained=False))
