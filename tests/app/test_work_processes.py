"""The parent of ddq work, and its child processes."""

import asyncio
import contextlib
import json
import os
import re
import signal
import urllib.error
import urllib.request
from pathlib import Path
from types import SimpleNamespace

import pytest

from ddq.cli import main
from ddq.client import TaskState
from ddq.processes.supervisor import Exit
from ddq.processes.work.child import Assignment, dump_signal
from ddq.processes.work.parent import WorkerPolicy
from tests.app.work_command import command, is_running, until

__all__ = ["command"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("mail --print --processes 2", "need MODULE:APP or a command"),
        ("tasks:app --processes 0", "--processes"),
        ("mail --print --health-listen 127.0.0.1:0", "need MODULE:APP or a command"),
        ("tasks:app --health-listen 8080", "give HOST:PORT"),
        ("tasks:app --processes 1 --max-memory-per-process 200000", "such as 500MB"),
        ("tasks:app --processes 1 --max-memory-per-process much", "such as 500MB"),
    ],
)
def test_bad_flags_say_what_to_do(arguments, message, capfd):
    assert main(["work", *arguments.split()]) == 2
    assert message in capfd.readouterr().err


@pytest.mark.parametrize(
    ("was_ready", "status", "report", "kind", "final_status"),
    [
        pytest.param(True, 0, {"status": 0}, Exit.FINISHED, 0, id="idle"),
        pytest.param(True, 0, {"status": 0, "retired": True}, Exit.RETIRED, 0, id="recycled"),
        pytest.param(True, 8, {}, Exit.CRASHED, 0, id="a task exits"),
        pytest.param(True, 8, {"status": 8}, Exit.FATAL, 8, id="token revoked"),
        pytest.param(True, 141, {"status": 141}, Exit.FATAL, 141, id="pipe closed"),
        pytest.param(False, 5, {"status": 5}, Exit.CRASHED, 0, id="server down"),
        pytest.param(False, 1, {"status": 1}, Exit.CRASHED, 0, id="start hook fails"),
        pytest.param(False, 141, {"status": 141}, Exit.CRASHED, 0, id="pipe of a start hook"),
        pytest.param(False, 0, {"loaded": False}, Exit.FATAL, 1, id="import exits"),
        pytest.param(False, -9, {"loaded": False}, Exit.CRASHED, 0, id="killed in import"),
    ],
)
def test_only_a_lasting_error_ends_the_command(was_ready, status, report, kind, final_status):
    policy = WorkerPolicy(Assignment([], 0), 2, None)
    report = {"loaded": True, "retired": False, "drained": True} | report
    child = SimpleNamespace(number=1, status=status, info={} if was_ready else None, report=report)
    assert (policy.exited(child), policy.status) == (kind, final_status)
    waits_out_a_404 = json.loads(policy.options(1, b""))["has_predecessor"]
    assert waits_out_a_404 == (was_ready and kind is not Exit.FATAL)


@pytest.mark.slow
def test_count_holds_across_processes_and_replacements(command):
    command.enqueue(*["plain"] * 8)
    command.start("tasks:app --processes 2 -c 4 --max-tasks-per-process 2 --count 5 --json")
    assert command.status() == 0
    pids = command.pids("plain")
    assert sorted(map(pids.count, set(pids))) == [1, 2, 2]
    assert [len(command.pids(each)) for each in ("start1", "start2", "stop")] == [2, 1, 3]
    (summary,) = (json.loads(line) for line in command.lines if "summary" in line)
    assert (summary["delivered"], summary["acked"]) == (5, 5)
    assert command.errors.count("working on") == 1


@pytest.mark.slow
def test_a_leak_lets_running_tasks_finish_and_starts_no_other_task(command):
    command.enqueue("wait", "leak")
    # A last attempt would not be prefetched.
    command.enqueue("plain", attempts=2)
    flags = "-c 2 --prefetch 2 --grace 0s --until-idle 200ms"
    command.start(f"tasks:app --processes 1 --max-memory-per-process 200MiB {flags}")
    until(lambda: "will be replaced when" in command.errors)
    (command.folder / "go").touch()
    assert command.status() == 0
    assert command.pids("wait") == command.pids("leak") != command.pids("plain")
    assert "3 acked" in command.errors


@pytest.mark.slow
def test_a_hung_handler_gets_its_process_replaced_and_other_tasks_are_released(command):
    command.enqueue("wait", attempts=2)
    command.enqueue("hang")
    command.start("tasks:app -c 2 --grace 0s")
    until(lambda: len(command.pids("wait")) == 2)
    assert not is_running(command.pid("hang"))
    assert command.pids("stop") == command.pids("hang")
    assert " in hang\n" in command.errors
    until(lambda: not is_running(command.pid("program")))


@pytest.mark.slow
def test_a_crash_is_replaced_until_the_application_cannot_be_imported(command):
    command.enqueue("crash", "plain")
    command.start("tasks:app --processes 1")
    assert command.pid("plain") != command.pid("crash")
    until(lambda: not is_running(command.pid("program")))
    (command.folder / "tasks.py").write_text("import absent")
    os.kill(command.pid("plain"), signal.SIGTERM)
    assert command.status() == 2
    assert command.errors.count("cannot import tasks") == 1


@pytest.mark.slow
def test_an_import_error_at_the_start_is_reported_once(command):
    command.start("absent:app --processes 3")
    assert command.status() == 2
    assert command.errors.count("cannot import absent") == 1


@pytest.mark.slow
def test_sigterm_to_all_processes_counts_as_one_signal(command):
    command.enqueue("wait")
    command.start("tasks:app --processes 2 --grace 5m")
    busy = command.pid("wait")
    command.pid("start2")
    os.kill(busy, signal.SIGTERM)
    command.process.terminate()
    command.pid("stop")
    (command.folder / "go").touch()
    assert command.status() == 0
    assert "delivered 1: 1 acked" in command.errors


@pytest.mark.slow
def test_the_second_signal_releases_running_tasks(command):
    command.enqueue("wait", attempts=2)
    command.start("tasks:app --processes 1 --grace 5m --name mail")
    command.pid("wait")
    until(lambda: "name='mail/1'" in repr(command.client.list_workers("unruly")))
    command.process.send_signal(signal.SIGINT)
    command.process.terminate()
    assert command.status() == 130
    assert "delivered 1: 1 released" in command.errors


@pytest.mark.slow
def test_a_frozen_child_does_not_outlive_its_parent(command):
    command.enqueue("backtrack")
    command.start("tasks:app --processes 1")
    child = command.pid("backtrack")
    assert is_running(child)
    command.process.kill()
    until(lambda: not is_running(child))


@pytest.mark.slow
def test_a_planned_replacement_spares_the_programs_of_finished_tasks(command):
    command.enqueue("start_program", "plain")
    command.start("tasks:app --processes 1 --max-tasks-per-process 1 --count 2")
    assert command.status() == 0
    assert is_running(command.pid("program"))
    os.kill(command.pid("program"), signal.SIGKILL)


@pytest.mark.slow
def test_a_hook_that_exits_is_an_ordinary_failure(command):
    with (command.folder / "tasks.py").open("a") as file:
        file.write('app.on_start(lambda: sys.exit("no database"))')
    command.start("tasks:app")
    assert command.status() == 1
    assert "sys.exit('no database')" in command.errors


@pytest.mark.slow
def test_a_removed_working_folder_is_named_as_the_cause(tmp_path, capfd):
    (folder := tmp_path / "release").mkdir()
    with contextlib.chdir(folder):
        folder.rmdir()
        assert main(["work", "tasks:app"]) == 2
    assert "the working folder was removed" in capfd.readouterr().err


@pytest.mark.slow
def test_a_timed_out_attempt_keeps_its_lease_until_its_processes_have_ended(command):
    command.enqueue("wait")
    command.client.enqueue("unruly", b'{"function":"hang_with_thread","arguments":{}}', task_id="a")
    command.start("tasks:app --processes 1 -c 2 --count 2 --grace 5m")
    until(lambda: "ignores max_run" in command.errors)
    assert command.client.get_task("unruly", "a").state is TaskState.LEASED
    (command.folder / "go").touch()
    assert "max_run" in until(lambda: command.client.get_task("unruly", "a").last_error)
    assert not is_running(command.pid("hang"))
    assert command.status() == 0
    assert not is_running(command.pid("program"))


@pytest.mark.slow
def test_the_application_logs_a_crash_and_a_last_failure(command):
    with (command.folder / "tasks.py").open("a") as file:
        file.write('import logging; logging.basicConfig(filename="log")')
    command.enqueue("plain", "segfault", "fail")
    command.start("tasks:app --processes 1 --count 3")
    assert command.status() == 0
    log = (command.folder / "log").read_text()
    assert "killed by SIGSEGV while it ran unruly/" in log
    assert "(segfault)" in log
    assert "(plain)" not in log
    assert "(fail) is dead" in log
    assert " in segfault\n" in command.errors


async def test_a_child_that_hangs_in_its_import_is_reported(monkeypatch, caplog):
    monkeypatch.setattr("ddq.processes.work.parent.SLOW_START_S", 0)
    sent = []
    child = SimpleNamespace(number=1, pid=7, report={}, settled=asyncio.Event(), signal=sent.append)
    WorkerPolicy(Assignment([], 0), 1, None).started(child)
    await asyncio.sleep(0.001)
    assert "process 1 (pid 7) is still importing the application" in caplog.text
    assert sent == [dump_signal()]


@pytest.mark.slow
@pytest.mark.parametrize(("attempts", "state"), [(2, TaskState.READY), (1, TaskState.DEAD)])
def test_a_handler_that_ignores_a_stop_keeps_its_lease_until_its_process_has_ended(
    command, attempts, state
):
    with (command.folder / "tasks.py").open("a") as file:
        file.write("app.on_stop(ignore_the_stop.function)")
    command.enqueue("ignore_the_stop", attempts=attempts)
    command.start("tasks:app --grace 0s")
    command.pid("ignore")
    command.process.terminate()
    until(lambda: len(command.pids("ignore")) == 2)
    assert command.client.stats("unruly").counts.leased == 1
    (command.folder / "go").touch()
    assert command.status() == 0
    assert [task.state for task in command.client.list_tasks("unruly", state=state)] == [state]


@pytest.mark.slow
def test_a_breakpoint_reads_the_terminal(command):
    command.enqueue("debug")
    window, terminal = os.openpty()
    with os.fdopen(window, "wb", buffering=0) as keys, os.fdopen(terminal, "rb") as stdin:
        command.start("tasks:app --count 1", stdin)
        keys.write(b"p secret\ncontinue\n")
        assert command.status() == 0
    assert "(Pdb) 42" in command.lines
    assert "1 acked" in command.errors


@pytest.mark.slow
def test_a_single_child_has_no_number_and_follows_its_parents_signals(command):
    with (command.folder / "tasks.py").open("a") as file:
        file.write("import signal; signal.signal(signal.SIGUSR1, lambda *_: say('usr1'))")
    command.start("tasks:app --name mail")
    child = command.pid("start")
    until(lambda: "name='mail'" in repr(command.client.list_workers("unruly")))
    command.process.send_signal(signal.SIGUSR1)
    assert command.pid("usr1") == child

    def is_stopped(pid):
        return ") T " in Path(f"/proc/{pid}/stat").read_text()

    command.process.send_signal(signal.SIGTSTP)
    until(lambda: is_stopped(child) and is_stopped(command.process.pid))
    command.process.send_signal(signal.SIGCONT)
    until(lambda: not is_stopped(child))


@pytest.mark.slow
def test_the_probes_follow_the_start_and_the_stop(command):
    def status_of(path):
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url + path):
                return 200
        except urllib.error.HTTPError as error:
            with error:
                return error.code

    with (command.folder / "tasks.py").open("a") as file:
        file.write("app.on_start(ignore_the_stop.function)")
    command.start("tasks:app --health-listen 127.0.0.1:0 --grace 5m")
    command.pid("ignore")
    url = re.search(r"http://[\d.:]+", command.errors)[0]
    assert [*map(status_of, ("/livez", "/readyz", "/other"))] == [200, 503, 404]
    (go := command.folder / "go").touch()
    until(lambda: status_of("/readyz") == 200)
    go.unlink()
    command.enqueue("wait")
    command.pid("wait")
    command.process.terminate()
    until(lambda: status_of("/readyz") == 503)
    assert status_of("/livez") == 200
    go.touch()
    assert command.status() == 0
