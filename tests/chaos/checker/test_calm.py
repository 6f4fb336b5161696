"""Idle time and the calm phase excuse nothing, and one server's stall is not hidden by another."""

import msgspec
import pytest

from chaos.checker.bounds import Bounds
from chaos.checker.excuses import calm
from chaos.checker.judge import judge
from chaos.faults import Mode
from chaos.history.notes import PhaseNote, RoleNote, StopNote
from chaos.history.operations import Topic
from chaos.history.synthetic import WALL_MS, SyntheticHistory, write_run
from chaos.history.waits import WaitSample
from chaos.plan.plan import RunPlan, save_plan
from tests.chaos.checker.test_promises import broken, explanation, judged

LIMIT_S = Bounds().recovery_limit_ms // 1_000


def enter(history, phase):
    history.note("harness", "phase", PhaseNote(phase))


@pytest.mark.parametrize("slow", [0, 1])
@pytest.mark.parametrize(("idle_before_s", "idle_after_s"), [(2, 0), (0, 2)])
def test_idle_time_around_a_slow_write_excuses_no_stall(
    tmp_path, slow, idle_before_s, idle_after_s
):
    history = SyntheticHistory()
    for n in range(45):
        history.wait(idle_before_s * (n == slow))
        history.enqueue(f"t{n}", delay_ms=0 if n == 3 else 3_600_000)
        if n == slow:
            history.wait(0.3)
            history.events[-1]["time_ns"] = history.now_ns
            history.wait(idle_after_s)
        history.wait(0.1)
    history.promote()
    history.ack(history.lease())
    assert "G6" in broken(judged(tmp_path, history, drained=False))


@pytest.mark.parametrize(("phase", "expected"), [("heal", set()), (calm.CALM, {"G6"})])
def test_failing_writes_excuse_lateness_except_in_the_calm(tmp_path, phase, expected):
    history = SyntheticHistory()
    enter(history, phase)
    history.enqueue("a")
    for n in range(4):
        history.enqueue(f"unanswered{n}", lost=True, arrives=False)
        history.wait(0.5)
    history.promote()
    history.ack(history.lease())
    enter(history, "drain")
    assert broken(judged(tmp_path, history)) == expected


@pytest.mark.parametrize(
    ("one_master", "served_meanwhile", "expected"),
    [(True, False, set()), (True, True, {"G6"}), (False, False, {"G6"})],
)
def test_a_shard_without_writes_shares_only_an_outage_of_its_whole_master(
    tmp_path, one_master, served_meanwhile, expected
):
    quiet, stalled, other = (SyntheticHistory(name) for name in ("quiet", "stalled", "other"))
    quiet.enqueue("a", process="p1")
    stalled.enqueue("before", delay_ms=3_600_000, process="p2")
    for n in range(8):
        stalled.enqueue(f"unanswered{n}", lost=True, arrives=False, process=f"p2.{n}")
        if served_meanwhile:
            other.enqueue(f"served{n}", delay_ms=3_600_000, process="p3")
        for history in quiet, stalled, other:
            history.wait(0.25)
    quiet.promote()
    quiet.ack(quiet.lease())
    run = write_run(tmp_path, quiet, stalled, other, drained=False, one_master=one_master)
    assert broken(judge(run).results) == expected


@pytest.mark.parametrize(("stall_s", "expected"), [(LIMIT_S - 3, set()), (LIMIT_S + 3, {"G6"})])
def test_one_server_may_not_stall_while_another_acknowledges(tmp_path, stall_s, expected):
    history = SyntheticHistory()
    enter(history, calm.CALM)
    for n in range(2 * stall_s):
        history.enqueue(f"stalled{n}", process=f"p1.{n}", lost=True, arrives=False)
        history.enqueue(f"served{n}", process="p2")
        history.promote()
        history.ack(history.lease())
        history.wait(0.5)
    enter(history, "drain")
    results = judged(tmp_path, history)
    assert broken(results) == expected
    assert ("the server of p1 confirmed no write" in explanation(results)) == bool(expected)
    assert results.recovery_ms > 1_000 * (stall_s - 1)


def test_a_stall_goes_on_while_its_caller_waits_for_reads(tmp_path):
    history = SyntheticHistory()
    enter(history, calm.CALM)
    for n in range(2 * (LIMIT_S + 3)):
        if n % 10:
            history.op(f"p1.{n}", "stats", Topic(history.topic), None, None, lost=True)
        else:
            history.enqueue(f"stalled{n}", process=f"p1.{n}", lost=True, arrives=False)
        history.enqueue(f"served{n}", process="p2")
        history.promote()
        history.ack(history.lease())
        history.wait(0.5)
    enter(history, "drain")
    assert "the server of p1 confirmed no write" in explanation(judged(tmp_path, history))


@pytest.mark.parametrize(
    ("seconds", "waits", "fails_over", "verdict"),
    [(11, 55, 0, "VALID"), (9, 55, 0, "UNKNOWN"), (11, 45, 0, "UNKNOWN"), (11, 55, 1, "UNKNOWN")],
)
def test_a_run_without_enough_calm_is_unknown(tmp_path, seconds, waits, fails_over, verdict):
    history = SyntheticHistory()
    history.note("d1", "role", RoleNote("master"))

    def traffic(name, count, length_s):
        for n in range(count):
            history.wait(length_s / count)
            history.enqueue(f"{name}{n}")
            history.promote()
            history.ack(history.lease())

    traffic("before", 20, 1)
    enter(history, calm.CALM)
    traffic("calm", waits, seconds)
    history.note(f"d{1 + fails_over}", "role", RoleNote("master"))
    history.wait(0.1)
    enter(history, "drain")
    run = write_run(tmp_path, history)
    run.waits.write_bytes(
        msgspec.json.encode(WaitSample(WALL_MS + 60_000, "timer", "probe", 0)) + b"\n"
    )
    save_plan(run.schedule, RunPlan("failover", 1, Mode.QUORUM), calm.GATES, [])
    assert judge(run).results.verdict == verdict


@pytest.mark.parametrize(
    ("stop", "late_s", "expected"),
    [
        (StopNote("SIGTERM"), 0.2, set()),
        (StopNote("SIGTERM"), 0.4, {"G6"}),
        (StopNote("SIGKILL", 2_000), 2.2, set()),
        (StopNote("SIGKILL", 2_000), 2.4, {"G6"}),
    ],
)
def test_a_stopped_scheduler_is_replaced_in_the_documented_time(tmp_path, stop, late_s, expected):
    history = SyntheticHistory()
    enter(history, calm.CALM)
    history.enqueue("a", delay_ms=100)
    history.wait(0.1)
    history.note("scheduler1", "stop", stop)
    history.wait(late_s)
    history.promote()
    history.ack(history.lease())
    enter(history, "drain")
    assert broken(judged(tmp_path, history)) == expected
