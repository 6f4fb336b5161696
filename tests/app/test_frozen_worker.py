"""ddq work exits when a task freezes it, and only then."""

import contextlib
import math
import os
import signal
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ddq.cli.work import freeze_guard, freeze_monitor
from ddq.cli.work.freeze_monitor import BEAT, LIMITS, TICK_S, is_paused
from tests.app.work_command import command

__all__ = ["command"]

AS_PROCESS_1 = ("unshare", "--pid", "--fork", "--mount-proc", "--kill-child")


@pytest.mark.parametrize(
    ("limits", "pause", "killed_s"),
    [
        pytest.param((2, 2, 30), "", 7, id="beyond max_run"),
        pytest.param((100, 100, 30), "", 105, id="max_run longer than the lease"),
        pytest.param((2, 20, 30), "", 25, id="beside a longer max_run"),
        pytest.param((2, math.inf, 30), "", 35, id="beside a task without max_run"),
        pytest.param((math.inf, math.inf, 30), "", None, id="no max_run"),
        pytest.param((2, 2, 30), "worker", None, id="paused worker"),
        pytest.param((2, 2, 30), "machine", 507, id="paused machine"),
    ],
)
def test_when_the_monitor_kills_a_silent_worker(monkeypatch, limits, pause, killed_s):
    now_s = 0.0

    def select(*_):
        nonlocal now_s
        now_s += 500 if pause == "machine" and now_s == 1 else TICK_S
        return [], [], []

    monkeypatch.setattr(freeze_monitor, "select", SimpleNamespace(select=select))
    monkeypatch.setattr(freeze_monitor, "time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr(freeze_monitor, "_exists", lambda _: now_s < 1_000)
    monkeypatch.setattr(freeze_monitor, "is_paused", lambda _: pause == "worker")
    reason = freeze_monitor._wait_for_freeze(7, BEAT.pack(0) + LIMITS.pack(*limits), -1, -1, 5)
    assert (reason and int(now_s)) == killed_s


async def test_an_abandoned_handler_sets_no_limit_for_a_later_task(monkeypatch):
    monkeypatch.setattr(freeze_guard, "_start_monitor", Mock())
    hung, later = (Mock(lease_s=30, job=Mock(max_run=each)) for each in (timedelta(1), None))
    with contextlib.ExitStack() as stack:
        guard = freeze_guard.FreezeReporter(stack, detaches=False)

        def is_limited():
            return LIMITS.unpack_from(guard._shared, BEAT.size)[0] < math.inf

        guard.starting([hung])
        guard.hung(hung)
        assert is_limited()
        guard.starting([later])
        assert not is_limited()
        guard.ended([(later, None)])
        assert is_limited()
        guard.ended([(hung, None)])
        assert not is_limited()


def test_a_stopped_process_counts_as_paused():
    with subprocess.Popen(["/bin/sleep", "600"]) as process:
        try:
            assert not is_paused(process.pid)
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            assert is_paused(process.pid)
        finally:
            process.kill()


@pytest.mark.slow
def test_a_task_that_holds_the_gil_beyond_max_run_ends_the_worker(command):
    command.enqueue("backtrack")
    command.start("tasks:app --max-run 500ms", FROZEN_S="1")
    assert command.status() == -signal.SIGKILL
    assert "beyond its max_run" in command.errors
    assert " in backtrack\n" in command.errors


@pytest.mark.slow
def test_two_signals_end_a_frozen_worker_without_max_run(command):
    command.enqueue("backtrack")
    command.start("tasks:app", FROZEN_S="0.5")
    command.pid("backtrack")
    command.process.send_signal(signal.SIGINT)
    command.process.terminate()
    assert command.status() == -signal.SIGKILL
    assert "second signal" in command.errors


@pytest.mark.slow
def test_a_task_that_blocks_the_loop_beyond_max_run_ends_the_worker(command):
    command.enqueue("block_the_loop")
    command.start("tasks:app")
    assert command.status() == 1
    assert " in block_the_loop\n" in command.errors


@pytest.mark.slow
def test_a_task_that_waits_for_all_children_does_not_wait_for_the_monitor(command):
    command.enqueue("look_for_children")
    command.start("tasks:app --count 1")
    assert command.status() == 0
    assert command.pids("childless")
    assert "monitor" not in command.errors


def child_of(pid):
    for status in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError):
            if f"\nPPid:\t{pid}\n" in status.read_text():
                return int(status.parent.name)
    raise AssertionError(f"{pid} has no child")


@pytest.mark.slow
@pytest.mark.root
def test_process_1_hides_the_monitor_from_tasks_and_passes_on_signals(command):
    command.enqueue("look_for_children")
    program = Path(sys.executable).with_name("ddq")
    with (
        (command.folder / "out").open("w") as out,
        subprocess.Popen(
            [*AS_PROCESS_1, program, "work", "tasks:app"],
            cwd=command.folder,
            env=os.environ | {"FROZEN_S": "0.5"},
            stdout=out,
        ) as container,
    ):
        try:
            command.pid("childless")
            command.enqueue("backtrack")
            command.pid("backtrack")
            first = child_of(container.pid)
            os.kill(first, signal.SIGINT)
            os.kill(first, signal.SIGTERM)
            assert container.wait(100) == 128 + signal.SIGKILL
        finally:
            container.kill()
