"""The end-to-end checker on small logs, and the application on drivers that misbehave."""

import asyncio
import sys
import time

import msgspec
import pytest

from chaos.application.driver_process import DriverCommand
from chaos.application.run import Application
from chaos.application.traffic import PlannedTask
from chaos.checker.end_to_end import Kind, check
from chaos.clusters import ClusterError
from chaos.eventually import eventually
from chaos.history.application import (
    Acked,
    Cancel,
    End,
    Enqueue,
    Inventory,
    Result,
    Start,
    read_events,
)
from chaos.history.reader import BadHistoryError

EMPTY = Inventory(at_ms=9_000)


def enqueue(outcome="ok"):
    return [Enqueue("a", 1_000, crc=7, at_ms=100), Result("enqueue", "a", outcome, at_ms=110)]


def cancel(outcome="ok", at_ms=500):
    return [Cancel("a", at_ms=400), Result("cancel", "a", outcome, at_ms=at_ms)]


def run(outcome="ok", at_ms=1_100, crc=7):
    return [Start("a", crc, at_ms=at_ms), End("a", outcome, at_ms=at_ms + 1)]


@pytest.mark.parametrize(
    ("events", "kind"),
    [
        ([*enqueue(), *run(), EMPTY], None),
        ([*enqueue(), EMPTY], Kind.LOST),
        ([*enqueue(), *cancel("failed"), EMPTY], Kind.LOST),
        ([*enqueue(), *cancel("unknown"), EMPTY], None),
        ([*enqueue(), Cancel("a"), EMPTY], None),
        ([*enqueue("unknown"), EMPTY], None),
        ([*enqueue("unknown"), *run(), EMPTY], None),
        ([*run(), EMPTY], Kind.NEVER_ENQUEUED),
        ([*enqueue("failed"), *run(), EMPTY], Kind.NEVER_ENQUEUED),
        ([*enqueue(), *run(crc=8), EMPTY], Kind.NEVER_ENQUEUED),
        ([*enqueue(), *run(at_ms=1_090), EMPTY], Kind.EARLY),
        ([*enqueue(), *cancel(), *run(), EMPTY], Kind.AFTER_CANCEL),
        ([*enqueue(), *cancel("unknown"), *run(), EMPTY], None),
        ([*enqueue(), *cancel(at_ms=1_200), *run("failed"), EMPTY], None),
        ([*enqueue(), *run(), Acked("a", at_ms=1_200), *run(at_ms=1_300), EMPTY], Kind.AFTER_ACK),
        ([*enqueue(), *run("failed"), EMPTY], Kind.DROPPED),
        ([*enqueue("unknown"), Start("a", 7, at_ms=1_100), EMPTY], Kind.DROPPED),
        ([*enqueue(), *run("failed"), *run(at_ms=2_000), EMPTY], None),
        ([*enqueue(), *run("failed"), Inventory(exhausted=["a"])], None),
        ([*enqueue(), Inventory(pending=["a"])], Kind.STUCK),
        ([*enqueue(), *run(), Inventory(pending=["a"])], Kind.STUCK),
    ],
)
def test_each_violation_is_named_and_allowed_outcomes_are_not(events, kind):
    assert [each.kind for each in check(events).violations] == ([kind] if kind else [])


def test_duplicate_runs_are_counted_and_allowed():
    found = check([*enqueue(), *run("failed"), *run(at_ms=2_000), *run(at_ms=3_000), EMPTY])
    assert (found.violations, found.counts["duplicate runs"]) == ([], 1)


@pytest.mark.parametrize("end", [[], [Inventory(error="unreachable")]])
def test_no_task_is_called_lost_without_an_inventory(end):
    found = check([*enqueue(), *end])
    assert (found.violations, found.complete) == ([], False)


def test_only_the_last_line_of_a_log_may_be_incomplete(tmp_path):
    log, text = tmp_path / "log", msgspec.json.encode(EMPTY) + b'\n{"type'
    log.write_bytes(text)
    assert read_events(log) == [EMPTY]
    log.write_bytes(text + b"\n")
    with pytest.raises(BadHistoryError, match="line 2"):
        read_events(log)


PRODUCER = """
import json, sys
print('{"type": "ready"}')
for request in map(json.loads, sys.stdin):
    if request["type"] == "inspect":
        print('{"type": "inventory"}')
    else:
        print('{"type": "result", "op": "enqueue", "id": "a", "outcome": "ok"}')
        exec(sys.argv[1])
"""


async def drained(log, *argv):
    producer = DriverCommand("producer", [sys.executable, "-u", "-c", *argv])
    application = Application(log, producer, [], [[PlannedTask(Enqueue("a", 0, 7), None)]], 100)
    async with application.running():
        await eventually(lambda: b"result" in log.read_bytes(), 60)
        await application.drain(60)
    return application.problems, check(read_events(log))


async def test_a_driver_that_forgets_its_tasks_is_caught(tmp_path):
    problems, found = await drained(tmp_path / "log", PRODUCER, "pass")
    assert (problems, [each.kind for each in found.violations]) == ([], [Kind.LOST])


async def test_a_drain_does_not_wait_for_ever_for_a_request(tmp_path, monkeypatch):
    monkeypatch.setattr("chaos.application.run.REQUESTS_END_TIMEOUT_S", 0.01)
    producer = DriverCommand("producer", [sys.executable, "-u", "-c", PRODUCER, "pass"])
    cancelled_late = PlannedTask(Enqueue("a", 0, 7), 3_600.0)
    application = Application(log := tmp_path / "log", producer, [], [[cancelled_late]], 100)
    async with application.running():
        await eventually(lambda: b"result" in log.read_bytes(), 60)
        with pytest.raises(ClusterError, match="the application's requests did not end within"):
            await asyncio.wait_for(application.drain(60), 10)


@pytest.mark.parametrize(
    ("mistake", "message"),
    [("print('hello')", "malformed line b'hello"), ("sys.exit('broken')", "status 1: broken")],
)
async def test_a_failing_driver_is_no_verdict_on_the_queue(tmp_path, mistake, message):
    (problem,), found = await drained(tmp_path / "log", PRODUCER, mistake)
    assert message in problem
    assert (found.violations, found.complete) == ([], False)


async def test_a_driver_that_cannot_start_fails_the_run(tmp_path):
    with pytest.raises(ClusterError, match="No module named 'missing'"):
        await drained(tmp_path / "log", "import missing")


@pytest.mark.parametrize("busy", [0, 1])
async def test_the_worker_to_kill_is_the_one_with_a_slow_handler(tmp_path, busy):
    commands = [DriverCommand(name, ["true"]) for name in ("producer", "first", "second")]
    application = Application(tmp_path / "log", commands[0], commands[1:], [], 1)
    application.workers[busy].running["slow"] = time.time() * 1_000 - 3_000
    application.workers[1 - busy].running["just started"] = time.time() * 1_000 + 3_000
    assert await application.busiest_worker(0.1) is application.workers[busy]
