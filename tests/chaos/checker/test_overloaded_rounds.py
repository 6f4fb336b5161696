"""Lateness in a round is UNKNOWN if measured CPU waits can explain it, and otherwise INVALID."""

import msgspec
import pytest

from chaos.checker.judge import judge
from chaos.history.notes import RoundNote
from chaos.history.synthetic import WALL_MS, SyntheticHistory, write_run
from chaos.history.waits import WaitSample
from tests.chaos.checker.test_rounds import CALM_S, HOUR_MS, LIMIT_S, write_for

END_S = LIMIT_S + 2 * CALM_S


def slow_write(history):
    history.wait(LIMIT_S - 1)
    history.enqueue("slow", process="p0", delay_ms=HOUR_MS)
    history.wait(CALM_S + 1)
    history.events[-1]["time_ns"] = history.now_ns


def late_promotion(history):
    history.enqueue("overdue")
    write_for(history, LIMIT_S + CALM_S)
    history.promote()
    history.ack(history.lease())


def late_delivery(history):
    history.enqueue("overdue")
    history.promote()
    began_ns = history.now_ns
    history.wait(LIMIT_S + CALM_S)
    history.retrieve(max_tasks=0, wait_ms=HOUR_MS)
    history.events[-2]["time_ns"] = began_ns
    history.ack(history.lease())


def timeouts(history):
    history.wait(LIMIT_S + 0.1)
    for n in range(3):
        history.enqueue(f"lost{n}", process=f"inspector0.{n}", lost=True, arrives=False)
        history.wait(1.0)
        history.events[-1]["time_ns"] = history.now_ns
        history.enqueue(f"kept{n}", process="inspector0.9", delay_ms=HOUR_MS)


def expired_lease(history):
    write_for(history, LIMIT_S + 1)
    history.enqueue("late")
    history.promote()
    history.lease(lease_ms=400)
    history.wait(2)
    history.events[-1]["time_ns"] = history.now_ns


def results_of(tmp_path, play, share, until_s=END_S):
    """Each process waits for `share` of the time, all of them at once."""
    history = SyntheticHistory()
    play(history)
    write_for(history, CALM_S - 1)
    history.note("harness", "round", RoundNote(0, 0, "gone"))
    run = write_run(tmp_path, history, drained=False)
    samples = (
        WaitSample(WALL_MS + n, kind, kind, int(share * min(n, until_s * 1_000)))
        for n in range(0, 30_000, 50)
        for kind in ("server", "scheduler", "store")
    )
    run.waits.write_bytes(msgspec.json.Encoder().encode_lines(samples))
    return judge(run).results


PLAYS = pytest.mark.parametrize("play", [slow_write, late_promotion, late_delivery, timeouts])


@PLAYS
def test_lateness_that_cpu_waits_can_explain_is_unknown_and_says_so(tmp_path, play):
    results = results_of(tmp_path, play, 0.6)
    assert (results.verdict, results.late) == ("UNKNOWN", [])
    assert any("machine is overloaded" in why for each in results.promises for why in each.unknown)


@PLAYS
@pytest.mark.parametrize(("share", "until_s"), [(0.0, END_S), (0.3, END_S), (0.6, LIMIT_S)])
def test_the_same_lateness_without_enough_cpu_waits_is_invalid(tmp_path, play, share, until_s):
    results = results_of(tmp_path, play, share, until_s)
    assert (results.verdict, bool(results.late)) == ("INVALID", True)


@pytest.mark.parametrize(("share", "verdict"), [(0.6, "UNKNOWN"), (0.1, "INVALID")])
def test_an_expired_lease_is_unknown_only_if_cpu_waits_can_explain_it(tmp_path, share, verdict):
    (promise,) = (
        at for at in results_of(tmp_path, expired_lease, share).promises if at.id == "G14"
    )
    assert promise.verdict == verdict
