"""ddq work replaces a process that a task has frozen, and only then."""

import contextlib
import math
import os
import signal
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from ddq.processes.work import freezes
from ddq.processes.work.task_board import Row
from tests.app.work_command import command, is_running, until

__all__ = ["command"]

AS_PROCESS_1 = ("unshare", "--pid", "--fork", "--mount-proc", "--kill-child")


@pytest.mark.parametrize(
    ("ends_s", "stop_by_s", "state", "killed_s"),
    [
        pytest.param([2], math.inf, "frozen", 7, id="beyond max_run"),
        pytest.param([100], math.inf, "frozen", 105, id="max_run longer than the lease"),
        pytest.param([2, 6], math.inf, "frozen", 11, id="beside a longer max_run"),
        pytest.param([2, math.inf], math.inf, "frozen", 15, id="before the lease expires"),
        pytest.param([math.inf], math.inf, "frozen", None, id="no max_run"),
        pytest.param([math.inf], 30, "frozen", 30, id="after the grace period"),
        pytest.param([2], 0, "reporting", None, id="not frozen"),
        pytest.param([2], 0, "drained", None, id="in its stop hooks"),
    ],
)
async def test_when_the_parent_kills_a_child(monkeypatch, ends_s, stop_by_s, state, killed_s):
    child = Mock(number=1, pid=7, report={"drained": True} if state == "drained" else {})
    monkeypatch.setattr(freezes, "read_board", lambda *_: [Row("", each, 30) for each in ends_s])
    monkeypatch.setattr(freezes, "time", clock := Mock())
    watch = freezes.FreezeWatch(child, -1)
    watch.stop_by_s = stop_by_s

    def is_killed_at(now_s):
        clock.monotonic.return_value = now_s
        child.report["beats"] = now_s if state == "reporting" else 0
        watch.check()
        return child.signal.called

    assert next(filter(is_killed_at, range(200)), None) == killed_s


@pytest.mark.slow
def test_a_task_that_holds_the_gil_beyond_max_run_gets_its_process_replaced(command):
    command.enqueue("backtrack", "plain")
    command.start("tasks:app --max-run 500ms --count 2")
    assert command.status() == 0
    assert command.pid("plain") != command.pid("backtrack")
    assert "beyond its max_run" in command.errors
    assert " in backtrack\n" in command.errors


@pytest.mark.long
def test_a_task_that_ignores_its_cancellation_does_not_delay_the_replacement(command):
    command.enqueue("ignore_the_cancellation")
    command.start("tasks:app --count 1 --grace 1h")
    assert command.status() == 0
    assert "max_run" in next(iter(command.client.list_dead("unruly"))).last_error


@pytest.mark.slow
def test_one_signal_ends_a_frozen_worker_after_the_grace_period(command):
    command.enqueue("backtrack")
    command.start("tasks:app --grace 0s")
    command.pid("backtrack")
    command.process.terminate()
    assert command.status() == 128 + signal.SIGKILL
    assert "the grace period is over" in command.errors


@pytest.mark.slow
def test_a_task_that_blocks_the_loop_beyond_max_run_gets_its_process_replaced(command):
    command.enqueue("block_the_loop", "plain")
    command.start("tasks:app --count 2")
    assert command.status() == 0
    assert command.pids("plain")
    assert " in block_the_loop\n" in command.errors
    (dead,) = command.client.list_dead("unruly")
    assert "max_run" in dead.last_error


@pytest.mark.slow
def test_a_task_finds_no_child_process_of_ddq(command):
    command.enqueue("look_for_children")
    command.start("tasks:app --count 1")
    assert command.status() == 0
    assert command.pids("childless")


def children_of(pid):
    found = []
    for status in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError):
            if f"\nPPid:\t{pid}\n" in status.read_text():
                found.append(int(status.parent.name))
    return found


@pytest.mark.slow
@pytest.mark.root
def test_process_1_reaps_orphans_and_obeys_sigterm(command):
    command.enqueue("leave_an_orphan")
    program = Path(sys.executable).with_name("ddq")
    with (
        (command.folder / "out").open("w") as out,
        subprocess.Popen(
            [*AS_PROCESS_1, program, "work", "tasks:app"], cwd=command.folder, stdout=out
        ) as container,
    ):
        try:
            command.pid("orphan")
            (first,) = children_of(container.pid)
            until(lambda: [*map(is_running, children_of(first))] == [True])
            os.kill(first, signal.SIGTERM)
            assert container.wait(100) == 0
        finally:
            container.kill()
