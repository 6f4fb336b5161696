"""In a storm, only the deadline of a round excuses lateness."""

import msgspec
import pytest

from chaos.checker.bounds import Bounds
from chaos.checker.excuses.rounds import REPAIRED
from chaos.checker.gates import RECOVERIES, measure
from chaos.checker.inference.resolve import resolve
from chaos.checker.judge import judge
from chaos.history.notes import MetricNote, PhaseNote, RoundNote
from chaos.history.synthetic import WALL_MS, SyntheticHistory, write_run
from chaos.history.waits import WaitSample
from tests.chaos.checker.test_promises import broken, explanation, judged

LIMIT_S = Bounds().recovery_limit_ms // 1_000
FAULTS_S, CALM_S = 4, 3
HOUR_MS = 3_600_000


def write_for(history, seconds, *, stalled="", serving="p0"):
    for _ in range(2 * seconds):
        name = f"t{len(history.events)}"
        if stalled:
            history.enqueue(f"lost-{name}", process=f"{stalled}.{name}", lost=True, arrives=False)
        if serving:
            history.enqueue(name, process=serving, delay_ms=HOUR_MS)
        history.note("harness", "metric", MetricNote("store_healthy", 0.0))
        history.wait(0.5)


def play_round(history, *, stall_s=0, stalled="p0", serving="", postponed_s=0, target="d1"):
    began_ns = history.now_ns
    write_for(history, FAULTS_S, stalled=stalled, serving=serving)
    healed_ns = history.now_ns
    write_for(history, stall_s, stalled=stalled, serving=serving)
    write_for(history, LIMIT_S + postponed_s + CALM_S - stall_s)
    postponed = {"an election": postponed_s * 1_000} if postponed_s else {}
    history.note("harness", "round", RoundNote(began_ns, healed_ns, "gone", [target], postponed))


@pytest.mark.parametrize(
    ("stall_s", "postponed_s", "outcome"),
    [(LIMIT_S - 1, 0, "recovered"), (LIMIT_S + 2, 0, "late"), (LIMIT_S + 2, 3, "recovered")],
)
def test_writes_must_resume_by_the_deadline_whatever_the_stores_health(
    tmp_path, stall_s, postponed_s, outcome
):
    history = SyntheticHistory()
    play_round(history)
    play_round(history, stall_s=stall_s, postponed_s=postponed_s)
    results = judged(tmp_path, history, drained=False)
    assert [row["outcome"] for row in results.rounds] == ["recovered", outcome]
    assert ("in round 2 (gone)" in explanation(results)) == (outcome == "late")
    assert results.rounds[1]["writes_s"] == pytest.approx(stall_s, abs=1)
    assert results.rounds[1]["limit_s"] == LIMIT_S + postponed_s


@pytest.mark.parametrize(
    ("caller", "expected"), [("steady1", set()), ("steady2", {"G6"}), ("p1", {"G6"})]
)
def test_only_a_caller_that_is_tied_to_the_dead_server_may_stall(tmp_path, caller, expected):
    history = SyntheticHistory()
    play_round(history, stall_s=LIMIT_S + CALM_S, stalled=caller, serving="p0", target="api2")
    assert broken(judged(tmp_path, history, drained=False)) == expected


@pytest.mark.parametrize("cpu_waits", [False, True])
@pytest.mark.parametrize(("is_promoted", "promise"), [(False, "G6"), (True, "G14")])
def test_no_excuse_outlasts_its_round(tmp_path, is_promoted, promise, cpu_waits):
    history = SyntheticHistory()
    history.fault("stutter", "master", "inject")
    history.enqueue("overdue")
    if is_promoted:
        history.promote()
    write_for(history, LIMIT_S + 1)
    history.retrieve(max_tasks=0)
    write_for(history, CALM_S)
    history.note("harness", "round", RoundNote(0, 0, "gone"))
    ended_ms = WALL_MS + history.now_ns // 1_000_000
    write_for(history, 30, stalled="p0", serving="")
    history.promote()
    history.ack(history.lease())
    run = write_run(tmp_path, history, drained=False)
    if cpu_waits:
        samples = (WaitSample(ended_ms + n, "scheduler", "1", n) for n in range(0, 25_000, 50))
        run.waits.write_bytes(msgspec.json.Encoder().encode_lines(samples))
    results = judge(run).results
    assert promise in results.late
    assert (results.rounds[0]["outcome"], results.rounds[0]["delivery_s"]) == ("late", None)


@pytest.mark.parametrize(("phase", "expected"), [(REPAIRED, {"G6"}), ("heal", set())])
def test_the_last_repair_has_a_deadline_unless_the_storm_was_interrupted(tmp_path, phase, expected):
    history = SyntheticHistory()
    play_round(history)
    history.note("harness", "phase", PhaseNote(phase))
    history.enqueue("overdue")
    write_for(history, LIMIT_S + 2)
    history.promote()
    assert broken(judged(tmp_path, history, drained=False)) == expected


def test_a_round_counts_only_with_a_lasting_fault_and_calm_seconds(tmp_path):
    history = SyntheticHistory()
    play_round(history)
    for lasting, length_s in ("", LIMIT_S + CALM_S), ("gone", LIMIT_S - 1):
        began_ns = history.now_ns
        write_for(history, length_s)
        history.note("harness", "round", RoundNote(began_ns, began_ns, lasting))
    judgement = judge(write_run(tmp_path, history, drained=False))
    assert judgement.results.rounds[-1]["outcome"] == "not judged"
    assert measure(judgement.view, resolve(judgement.view), {RECOVERIES: 6})[0].measured == 1


@pytest.mark.parametrize(("waited_share", "outcome"), [(0.3, "late"), (0.9, "not judged")])
def test_a_stall_on_a_starved_machine_is_not_blamed_on_ddq(tmp_path, waited_share, outcome):
    history = SyntheticHistory()
    play_round(history, stall_s=LIMIT_S + CALM_S)
    run = write_run(tmp_path, history, drained=False)
    samples = (
        WaitSample(WALL_MS + n, "server", "1", int(n * waited_share)) for n in range(0, 30_000, 50)
    )
    run.waits.write_bytes(msgspec.json.Encoder().encode_lines(samples))
    results = judge(run).results
    assert (results.rounds[0]["outcome"], bool(results.late)) == (outcome, outcome == "late")


@pytest.mark.parametrize(("failing_s", "is_late"), [(LIMIT_S - 1, False), (LIMIT_S + CALM_S, True)])
def test_a_server_that_fails_every_write_quickly_has_not_recovered(tmp_path, failing_s, is_late):
    history = SyntheticHistory()
    history.enqueue("taken", delay_ms=HOUR_MS)
    for second in range(LIMIT_S + CALM_S):
        name = "taken" if second < failing_s else f"new{second}"
        history.enqueue(name, f"of {second}", process=f"steady{3 * second}", delay_ms=HOUR_MS)
        write_for(history, 1)
    history.note("harness", "round", RoundNote(0, 0, "gone"))
    results = judged(tmp_path, history, drained=False)
    assert ("the server api1 confirmed no write" in explanation(results)) == is_late


@pytest.mark.parametrize(
    ("lost_count", "gets_leases", "expected"),
    [(2, True, ""), (2, False, "the server of w confirmed no write"), (4, True, "calls of ack")],
)
def test_a_lease_ends_a_workers_stall_but_hides_no_failing_acks(
    tmp_path, lost_count, gets_leases, expected
):
    history = SyntheticHistory()
    for n in range(2 * lost_count):
        history.enqueue(f"due{n}")
    history.promote()
    held = history.retrieve(max_tasks=lost_count, lease_ms=HOUR_MS)
    if not gets_leases:
        history.retrieve(max_tasks=lost_count, lease_ms=HOUR_MS)
    healed_ns = history.now_ns - LIMIT_S * 10**9
    for n, lease in enumerate(held):
        history.ack(lease, process=f"w.{n}", lost=True, arrives=False)
        # The ack times out 0.7 s later.
        history.wait(0.7)
        history.events[-1]["time_ns"] = history.now_ns
        history.enqueue(f"other{n}", process="p0", delay_ms=HOUR_MS)
        history.wait(0.1)
        assert bool(history.retrieve(process=f"w.{n + 1}", lease_ms=HOUR_MS)) == gets_leases
    write_for(history, 1)
    history.note("harness", "round", RoundNote(healed_ns, healed_ns, "gone"))
    results = judged(tmp_path, history, drained=False)
    assert broken(results) == ({"G6"} if expected else set())
    assert expected in explanation(results)


def with_waits(run, since_s, until_s, share):
    samples = (
        WaitSample(
            WALL_MS + n, "server", "1", int(share * (min(max(n / 1e3, since_s), until_s) * 1e3))
        )
        for n in range(0, 80_000, 50)
    )
    run.waits.write_bytes(msgspec.json.Encoder().encode_lines(samples))
    return run


@pytest.mark.parametrize("starved", [0, 1])
def test_a_starved_fault_needs_a_later_round_that_is_judged(tmp_path, starved):
    history, round_s = SyntheticHistory(), FAULTS_S + LIMIT_S + CALM_S
    for _ in range(2):
        play_round(history)
    run = write_run(tmp_path, history, drained=False)
    results = judge(with_waits(run, starved * round_s, (starved + 1) * round_s, 0.9)).results
    assert results.rounds[starved]["outcome"] == "not judged"
    assert any("in round 2 (gone), and no later" in each for each in results.problems) == starved
    assert len(results.problems) == starved


@pytest.mark.parametrize("begin_s", [LIMIT_S - 1, LIMIT_S + 1])
def test_a_recovered_round_shows_no_time_beyond_its_limit(tmp_path, begin_s):
    history = SyntheticHistory()
    write_for(history, begin_s)
    history.enqueue("slow", process="p0", delay_ms=HOUR_MS)
    history.wait(1.5)
    history.events[-1]["time_ns"] = history.now_ns
    write_for(history, 5)
    history.note("harness", "round", RoundNote(0, 0, "gone"))
    run = with_waits(write_run(tmp_path, history, drained=False), begin_s, begin_s + 1.6, 1.0)
    (row,) = judge(run).results.rounds
    assert row["outcome"] == "recovered"
    assert row["writes_s"] <= row["limit_s"]
    added_s = sum(each["seconds"] for each in row["postponed"])
    assert row["limit_s"] == pytest.approx(LIMIT_S + added_s)
    assert bool(added_s) == (begin_s < LIMIT_S)


@pytest.mark.parametrize(("share", "outcome"), [(0.7, "late"), (0.9, "not judged")])
def test_a_stall_is_not_blamed_on_ddq_if_only_the_calm_seconds_are_starved(
    tmp_path, share, outcome
):
    """The servers are idle during an election, which lowers the share of the whole recovery."""
    history = SyntheticHistory()
    play_round(history, stall_s=LIMIT_S + CALM_S)
    run, deadline_s = write_run(tmp_path, history, drained=False), FAULTS_S + LIMIT_S
    results = judge(with_waits(run, deadline_s - 1, deadline_s + CALM_S + 1, share)).results
    assert (results.rounds[0]["outcome"], bool(results.late)) == (outcome, outcome == "late")
    assert results.verdict != "VALID"
