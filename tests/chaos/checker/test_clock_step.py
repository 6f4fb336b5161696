"""A jump of the machine's clock makes a run UNKNOWN, and hides no earlier finding or lost write."""

import asyncio
import time

import pytest

from chaos.checker.clock_step import CLOCK_STEP, ClockStep
from chaos.checker.judge import judge
from chaos.checker.verdict import Anomaly, Found
from chaos.history.notes import MetricNote
from chaos.history.reader import read_history
from chaos.history.synthetic import SyntheticHistory, write_run
from chaos.history.writer import HistoryWriter
from chaos.runner.monitors import clock
from tests.chaos.checker.test_promises import judged


def jump(history):
    history.note("harness", "metric", MetricNote(CLOCK_STEP, 13_000))


def late_task(history):
    history.enqueue("a")
    history.wait(2.0)
    history.promote()
    history.ack(history.lease())


def test_a_finding_after_the_jump_is_shown_but_gives_unknown(tmp_path):
    history = SyntheticHistory()
    jump(history)
    late_task(history)
    results = judged(tmp_path, history)
    assert results.verdict == "UNKNOWN"
    assert "clock jumped by +13.0 s" in results.problems[0]
    (g6,) = (each for each in results.promises if each.id == "G6")
    assert "may be due to the clock's jump: task" in g6.unknown[0]


def test_a_finding_long_before_the_jump_stays_invalid(tmp_path):
    history = SyntheticHistory()
    late_task(history)
    history.wait(20.0)
    jump(history)
    assert judged(tmp_path, history).verdict == "INVALID"


def test_a_write_that_a_failover_lost_counts_after_a_jump_too(tmp_path):
    history = SyntheticHistory()
    jump(history)
    late_task(history)
    lost, other = Anomaly("G2", "lost", lost_lineage=True), Anomaly("G2", "impossible")
    ClockStep(judge(write_run(tmp_path, history)).view).set_aside(found := Found([lost, other]))
    assert found.anomalies == [lost]


@pytest.mark.parametrize(("step_s", "noted_s"), [(13, [13]), (-2, [-2]), (0, [])])
async def test_the_harness_notes_a_step_once(step_s, noted_s, tmp_path, monkeypatch):
    wall_ns = time.time_ns
    monkeypatch.setattr(clock, "PERIOD_S", 0)
    with HistoryWriter(tmp_path / "history") as writer:
        watching = asyncio.create_task(clock.watch_clock(writer))
        await asyncio.sleep(0)
        monkeypatch.setattr(time, "time_ns", lambda: wall_ns() + step_s * 10**9)
        for _ in range(5):
            await asyncio.sleep(0)
        watching.cancel()
    notes = read_history(tmp_path / "history").notes
    assert [round(note.value.value / 1_000) for note in notes] == noted_s
