"""An exit or a traceback that no fault explains makes a run INVALID."""

import json
import traceback
from unittest import mock

import pytest

from chaos.checker.judge import judge
from chaos.clusters.process import SentinelCluster
from chaos.faults.catalogue import KINDS
from chaos.faults.guards import note_missing_guards
from chaos.history.notes import FaultNote
from chaos.history.run_folder import Run
from chaos.history.synthetic import WALL_MS, SyntheticHistory, write_run
from chaos.log_notes import NO_GUARD, note_exit
from chaos.sentinel_crash import TAKES_A_NODE_AWAY
from ddq.telemetry.logs import within_one_event

GAVE_UP = "ddq: the store at sentinel://s1/mymaster cannot be used, after 60 s: no leader\n"
REFUSED = "ddq: the store at sentinel://s1/mymaster could lose confirmed writes, which ...\n"
GUARD = "ERROR keeper: the guard of this data node exited with status {}, and is restarted\n"
CHILD = "ERROR ddq.processes: process 1 {}; starting a replacement in 0.1 s\n"


def crashes(folder, file, text, *, status=None, fault=None, at_s=1, of=("some", "master")):
    history = SyntheticHistory()
    history.enqueue("a", delay_ms=3_600_000)
    if fault:
        history.note("nemesis", "fault", FaultNote(*of, "inject"))
        history.note("nemesis", "fault", FaultNote(*of, "heal", detail=fault))
    history.wait(100)
    history.get("a")
    run = write_run(folder, history, drained=False)
    (log := folder / file).parent.mkdir(exist_ok=True)
    log.write_text(text)
    if status is not None:
        note_exit(log, status)
    at_ms = WALL_MS + 1_000 * at_s
    growth = {"since_ms": at_ms, "until_ms": at_ms + 100, "sizes": {file: log.stat().st_size}}
    run.log_times.write_text(json.dumps(growth) + "\n")
    results = judge(run).results
    found = [each["summary"] for promise in results.promises for each in promise.anomalies]
    assert (results.verdict == "INVALID") == (results.harm == "crashed: CRASH") == bool(found)
    return found


def formatted(error):
    try:
        raise error
    except BaseException:  # noqa: BLE001
        return traceback.format_exc()


FORMS = {
    "plain": str,
    "ddq's console": lambda text: within_one_event(f"2027-01-01T00:00:00Z ERROR ddq: bad\n{text}"),
    "JSON": lambda text: json.dumps({"exception": text.rstrip(), "level": "error"}),
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("file", ["ddq/api1.log", "store/d1.log", "sync-worker.log", "clients.log"])
def test_a_traceback_is_a_crash_even_during_a_fault(tmp_path, file, form):
    text = FORMS[form](formatted(KeyError("k"))) + "\n"
    (summary,) = crashes(tmp_path, file, 2 * text, fault="any")
    assert f"logged a traceback: KeyError: 'k' ({file}, line " in summary
    assert summary.endswith("2 times")


@pytest.mark.parametrize("form", FORMS)
def test_a_handler_may_fail_on_purpose(tmp_path, form):
    text = FORMS[form](formatted(RuntimeError("this attempt fails on purpose")))
    assert crashes(tmp_path, "sync-worker.log", text) == []


@pytest.mark.parametrize(
    ("callback", "error", "is_crash"),
    [
        ("PollerCompletionQueue._handle_events(", "Event loop is closed", False),
        ("PollerCompletionQueue._handle_events(", "something else", True),
        ("Mailbox._take(", "Event loop is closed", True),
    ],
)
def test_only_grpc_may_report_to_a_closed_loop(tmp_path, callback, error, is_crash):
    text = f"handle: <Handle {callback})>\n{formatted(RuntimeError(error))}"
    assert bool(crashes(tmp_path, "sync-worker.log", text)) == is_crash


@pytest.mark.parametrize("form", FORMS)
def test_a_deliberate_error_does_not_hide_its_cause(tmp_path, form):
    (error := RuntimeError("asked to stop")).__cause__ = KeyError("k")
    formatted(error.__cause__)
    assert "KeyError" in crashes(tmp_path, "clients.log", FORMS[form](formatted(error)))[0]


def test_a_summary_is_short_and_plain(tmp_path):
    (summary,) = crashes(tmp_path, "clients.log", formatted(ValueError("\x1b[2J" + "x" * 3_000)))
    assert summary.isprintable()
    assert len(summary) < 400


def test_a_missing_log_rules_out_valid(tmp_path):
    assert crashes(tmp_path, "ddq/api1.log", "ready\n") == []
    assert judge(Run(tmp_path)).results.problems == []
    (tmp_path / "ddq/api1.log").unlink()
    assert "ddq/api1.log is missing" in judge(Run(tmp_path)).results.problems[0]


async def test_a_running_node_without_a_guard_is_noted(tmp_path, monkeypatch):
    monkeypatch.setattr("chaos.faults.guards._RESTART_TIMEOUT_S", 0.1)
    cluster = SentinelCluster(folder=tmp_path, as_shipped=True, terms=True)
    cluster.net.release()
    cluster.guarded, cluster.alive = set(cluster.data), lambda node: node.name != "d3"
    cluster.child = lambda node: mock.Mock(
        signal_grandchildren=mock.AsyncMock(return_value=node.name == "d1")
    )
    await note_missing_guards(cluster)
    assert {log.name: log.read_text().strip() for log in tmp_path.iterdir()} == {"d2.log": NO_GUARD}


def test_an_error_beside_a_deliberate_one_is_a_crash(tmp_path):
    error = ExceptionGroup("two", [RuntimeError("this attempt fails on purpose"), KeyError("k")])
    assert "ExceptionGroup: two" in crashes(tmp_path, "sync-worker.log", formatted(error))[0]
    (chained := KeyError("k")).__context__ = RuntimeError("asked to stop")
    assert "KeyError" in crashes(tmp_path, "sync-worker.log", formatted(chained))[0]


@pytest.mark.parametrize(
    ("text", "options", "is_crash"),
    [
        ("ready\n", {"status": 0}, True),
        ("ready\n", {"status": -11, "fault": "any"}, True),
        ("FAILPOINT after-send\n", {"status": -9}, False),
        ("FAILPOINT after-send\nready\n", {"status": -9}, True),
        (GAVE_UP, {"status": 5, "fault": "any"}, False),
        (GAVE_UP, {"status": -11, "fault": "any"}, True),
        (GAVE_UP, {"status": 5}, True),
        (REFUSED, {"status": 5, "fault": "any"}, False),
        (REFUSED, {"status": 5}, True),
        (
            "7:M 04 Jan 2027 01:00:00.000 # valkey 9.1.2 crashed by signal: 11\n",
            {"fault": "a"},
            True,
        ),
        ("ERROR ddq.processes: process 1 (pid 5) was killed by SIGSEGV\n", {}, True),
        (f"{NO_GUARD}\n", {}, True),
        (GAVE_UP, {"status": 5, "fault": "any", "at_s": 60}, True),
        (CHILD.format("was killed by SIGSEGV"), {"fault": "any"}, True),
        (CHILD.format("ended with exit status 1"), {"fault": "any"}, True),
        (CHILD.format("ended with exit status 5"), {"fault": "any"}, False),
    ],
)
def test_only_a_failpoint_or_a_missing_store_explains_an_exit(tmp_path, text, options, is_crash):
    assert bool(crashes(tmp_path, "ddq/api1.log", text, **options)) == is_crash


@pytest.mark.parametrize(
    ("text", "fault", "is_crash"),
    [
        (GUARD.format(-9), "node d1, signal SIGKILL", False),
        (2 * GUARD.format(-9), "node d1, signal SIGKILL", True),
        (GUARD.format(1), "node d1, signal SIGKILL", True),
        (GUARD.format(-9), "node d2, signal SIGKILL", True),
        (GUARD.format(-9), "node d1, signal SIGSTOP", True),
    ],
)
def test_each_kill_of_a_guard_explains_one_exit(tmp_path, text, fault, is_crash):
    assert bool(crashes(tmp_path, "store/d1.log", text, fault=fault)) == is_crash


def crash_report(function):
    return (
        "=== VALKEY BUG REPORT START: Cut & paste starting from here ===\n"
        "# valkey 9.0.3 crashed by signal: 11, si_code: 1\n"
        f"valkey-sentinel 127.0.0.1:26379 [sentinel]({function}+0x4b) [0x56213665a24b]\n"
        "------ STACK TRACE DONE ------\n"
    )


KNOWN, OTHER = crash_report("sentinelKillClients"), crash_report("sentinelTimer")


@pytest.mark.parametrize(
    ("text", "options", "is_crash"),
    [
        (KNOWN, {"of": ("kill", "master-host")}, False),
        (2 * KNOWN, {"of": ("partition-any", "all-hosts")}, False),
        (KNOWN, {"fault": None}, True),
        (KNOWN, {"at_s": 60}, True),
        (KNOWN, {"of": ("failover", "master")}, True),
        (KNOWN, {"of": ("kill", "api")}, True),
        (KNOWN, {"of": ("client-kill", "master")}, False),
        (KNOWN, {"of": ("rolling-restart", "all-hosts")}, True),
        (KNOWN, {"of": ("script-flush", "master")}, True),
        (KNOWN, {"of": ("partition-clients", "master")}, True),
        (KNOWN, {"of": ("priorities", "replica")}, True),
        (KNOWN, {"of": ("slow-disk", "replica")}, True),
        (OTHER, {}, True),
        (OTHER + KNOWN, {}, True),
        (KNOWN + OTHER, {}, True),
        (OTHER.partition("------")[0] + KNOWN, {}, True),
    ],
)
def test_only_a_lost_data_node_explains_the_known_crash(tmp_path, text, options, is_crash):
    loss = {"fault": "any", "of": ("kill", "master")}
    found = crashes(tmp_path, "store/s1.log", text, **loss | options)
    assert bool(found) == is_crash


def test_each_fault_that_explains_the_known_crash_exists():
    assert TAKES_A_NODE_AWAY.issubset(kind.name for kind in KINDS)
