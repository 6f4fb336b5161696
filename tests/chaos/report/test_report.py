"""The report of a run agrees with its history, and with the terminal."""

import json
import re

import pytest

from chaos.checker.gates import GATES
from chaos.checker.judge import judge
from chaos.cli.app import main
from chaos.history.notes import FaultNote, LeaderNote, LeftOutNote, RoleNote
from chaos.history.run_folder import Run
from chaos.history.synthetic import SyntheticHistory, write_run
from chaos.report.junit import write_junit
from chaos.report.labels import GATE_LABELS
from tests.chaos.checker.test_hard_cases import lost_replies, lost_requests
from tests.chaos.checker.test_operators import OperatedHistory
from tests.chaos.runner.test_campaign import promoted_early
from tests.chaos.runner.test_processor_waits import late_by, write_waits


def page(folder, history):
    run = write_run(folder, history)
    main(["check", str(folder)])
    return json.loads(re.search(r'id="data">(.*?)</script>', run.report.read_text(), re.DOTALL)[1])


def test_a_count_of_shards_replaces_the_scheduler_s_last_one(tmp_path):
    history = SyntheticHistory()
    for process, count in [("s1", 5), ("s1", 1), ("s2", 4), ("s1", 0), ("s1", 5), ("s2", 0)]:
        history.note(process, "leader", LeaderNote(f"{count} shards", leads=bool(count)))
        history.wait(1)
    history.enqueue("a")
    bars = page(tmp_path, history)["leaders"]
    assert [(b["process"], b["state"], round(b["begin"]), round(b["end"])) for b in bars] == [
        ("s1", "5 shards", 0, 1), ("s1", "1 shard", 1, 3), ("s2", "4 shards", 2, 5),
        ("s1", "5 shards", 4, 6),
    ]  # fmt: skip


def test_the_page_begins_with_the_anomaly_that_the_terminal_names_first(tmp_path, capsys):
    data = page(tmp_path, promoted_early())
    assert data["results"]["promises"][0]["anomalies"], "G1 comes first by number, not by time"
    first = data["anomalies"][0]["summary"]
    assert first.startswith("G5")
    assert data["first"][0].endswith(first)
    assert "\n".join(data["first"]) in capsys.readouterr().out


def test_the_page_and_the_terminal_name_the_faults_that_were_left_out(tmp_path, capsys):
    history = SyntheticHistory()
    history.note("harness", "left_out", LeftOutNote("cable faults (why)"))
    history.enqueue("a")
    assert page(tmp_path, history)["results"]["left_out"] == ["cable faults (why)"]
    assert "left out: cable faults (why)" in capsys.readouterr().out


def test_a_task_with_several_reports_is_one_broken_task(tmp_path, capsys):
    history = SyntheticHistory()
    for name in "ab":
        history.enqueue(name)
        history.promote()
        for _ in range(2):
            history.release(history.lease())
        history.ack(history.lease())
    for event in history.events:
        for lease in (event.get("reply") or {}).get("leases", ()):
            lease["payload"] = "another"
    phantom = page(tmp_path, history)["results"]["promises"][0]
    assert (phantom["anomaly_count"], phantom["broken_count"]) == (6, 2)
    out = capsys.readouterr().out
    assert re.search(r"G1 +no phantom +INVALID +\d+ +2 ", out)
    assert "G1: broken for 2 tasks;" in out


def test_the_excused_time_on_the_page_is_the_share_of_the_verdict(tmp_path):
    history = SyntheticHistory()
    history.enqueue("a", delay_ms=60_000)
    history.wait(5)
    history.fault("kill", "scheduler-leader", "inject")
    history.wait(1)
    history.fault("kill", "scheduler-leader", "heal")
    history.wait(54)
    history.promote()
    history.ack(history.lease())
    data = page(tmp_path, history)
    ((begin, end),) = data["excused"]["work:0"]
    assert (round(begin), round(end)) == (5, 6 + data["results"]["bounds"]["takeover_ms"] / 1_000)
    assert data["results"]["excused_share"] == round((end - begin) / data["duration"], 3)


def reasons(data):
    return [task["reason"] for task in data["late"]]


def test_a_pause_is_shown_apart_from_outages(tmp_path):
    history = OperatedHistory()
    history.pause()
    history.enqueue("a", delay_ms=500)
    history.wait(2)
    history.resume()
    history.promote()
    history.ack(history.lease())
    data = page(tmp_path, history)
    assert data["excused"] == {"work:0": []}
    assert [(round(begin), round(end)) for begin, end in data["paused"]["work:0"]] == [(0, 2)]
    assert reasons(data) == ["pause"]


@pytest.mark.parametrize(("waited_ms", "reason"), [(0, "broken"), (100, "broken"), (400, "cpu")])
def test_a_late_task_is_shown_with_the_reason_for_its_verdict(tmp_path, waited_ms, reason):
    write_waits(Run(tmp_path), {"scheduler": waited_ms})
    data = page(tmp_path, late_by(0.6))
    assert reasons(data) == [reason]
    assert len(data["slowed"]["work:0"]) == (reason == "cpu")
    assert data["results"]["verdict"] == ("VALID" if reason == "cpu" else "INVALID")


def with_a_fault_left_in_place():
    """One fault and one failover, a task that is late for it, and two steps of the harness."""
    history = SyntheticHistory()
    history.note("d1", "role", RoleNote("master"))
    history.fault("restart", "Sentinel s1 1", "inject")
    history.fault("restart", "Sentinel s1 1", "heal")
    history.enqueue("a", delay_ms=500)
    history.fault("kill", "master", "inject")
    history.wait(1)
    history.note("d2", "role", RoleNote("master"))
    history.note("nemesis", "fault", FaultNote("kill", "master", "heal", stays=True))
    history.promote()
    history.ack(history.lease())
    history.wait(4)
    history.fault("repair", "fault left in place 2", "inject")
    history.wait(1)
    history.fault("repair", "fault left in place 2", "heal")
    return history


def test_a_fault_stays_until_the_harness_repairs_it(tmp_path):
    data = page(tmp_path, with_a_fault_left_in_place())
    assert [(w["kind"], w["by_harness"], round(w["until"])) for w in data["windows"]] == [
        ("restart", True, 0), ("kill", False, 5), ("repair", True, 6),
    ]  # fmt: skip
    assert reasons(data) == ["outage"]


def test_the_terminal_counts_one_failover_and_names_what_was_not_judged(tmp_path, capsys):
    page(tmp_path, with_a_fault_left_in_place())
    out = capsys.readouterr().out
    assert " 1 failover, " in out
    assert re.search(r"nothing was judged for .*G4\b", out)


@pytest.mark.parametrize(
    ("history", "parts"), [(lost_replies, [5, 0, 1]), (lost_requests, [0, 4, 1])]
)
def test_the_unknown_outcomes_add_up(tmp_path, capsys, history, parts):
    unknowns = page(tmp_path, history())["results"]["unknowns"]
    line = re.search(r"(\d+) unknown outcomes \((.*?)\)", capsys.readouterr().out)
    assert [int(count) for count in re.findall(r"\d+", line[2])] == parts
    assert int(line[1]) == unknowns["all"] == sum(parts)
    tile = re.search(r"`unknown outcomes: .*`", Run(tmp_path).report.read_text())[0]
    assert [unknowns[name] for name in re.findall(r"unknowns\.(\w+)", tile)] == parts


@pytest.mark.parametrize("command", ["run", "check", "nightly"])
def test_help_names_the_values_of_options(command, capsys):
    assert main([command, "--help"]) == 0
    options = capsys.readouterr().out.partition("─ Options")[2]
    assert re.search(r" (N|MS) ", options)
    assert not re.search(r"<(int|bool|str|float|path)", options)


@pytest.mark.parametrize("command", ["run", "check", "mutations", "replay"])
def test_help_shows_no_python_types_for_arguments(command, capsys):
    assert main([command, "--help"]) == 0
    out = capsys.readouterr().out
    assert "─ Arguments" in out
    assert not re.search(r"<(list|path)", out)


def test_every_gate_label_belongs_to_a_gate():
    assert set(GATE_LABELS) <= set(GATES)


def test_a_gate_is_shown_by_its_label_and_saved_by_its_name(tmp_path, capsys):
    name = "deposed batches refused"
    run = write_run(tmp_path, with_a_fault_left_in_place())
    run.schedule.write_text(json.dumps({"gates": {name: 1}}))
    assert main(["check", str(tmp_path)]) == 2
    assert f"not met: {GATE_LABELS[name]}: 0 (needs at least 1)" in capsys.readouterr().out
    assert [gate["name"] for gate in json.loads(run.results.read_text())["gates"]] == [name]
    write_junit(tmp_path / "junit.xml", "run", judge(run).results)
    assert f'name="gate {name}"' in (tmp_path / "junit.xml").read_text()


@pytest.mark.parametrize(
    ("late_s", "wrong", "harm"),
    [(0, False, ""), (1, False, "only late: G6"), (1, True, "lost or wrong: G1; late: G6")],
)
def test_the_summary_tells_late_from_lost_or_wrong(tmp_path, capsys, late_s, wrong, harm):
    history = late_by(late_s)
    for event in history.events if wrong else ():
        for lease in (event.get("reply") or {}).get("leases", ()):
            lease["payload"] = "another"
    assert page(tmp_path, history)["harm"] == harm
    assert f"{harm}\nverdict: " in capsys.readouterr().out
