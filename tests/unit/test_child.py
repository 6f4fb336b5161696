"""Child processes: signals to them, and their end with the parent, with or without prctl."""

import asyncio
import os
import select
import signal
import subprocess
import sys

import pytest

from chaos.clusters.process.launch import process_state
from chaos.eventually import eventually
from ddq.base.child import launched
from ddq.processes.child_handle import Child
from tests.support.pidfd import pidfd_open

TIMEOUT_S = 30
PLATFORMS = sorted({sys.platform, "darwin"})
PARENT = """
import os, subprocess, sys
sys.argv[6] = str(os.getpid())
subprocess.Popen(sys.argv[1:], stdin=0).wait()
"""


async def test_signals_to_an_exiting_process_do_not_take_its_exit_status():
    for _ in range(30):
        child = await Child.start(["/bin/sh", "-c", "exit 7"], 1, b"")
        while process_state(child.pid) not in {None, "Z"}:
            for _ in range(100):
                child.signal(signal.SIGCONT)
        assert await child.ended() == 7


@pytest.mark.parametrize("is_asked_first", [False, True])
async def test_a_scrape_beside_an_exit_keeps_the_last_lines_of_the_process(is_asked_first):
    script = """kill -STOP $$; echo '{"report": {"calls": 7}}' >&$1"""
    child = await Child.start(["/bin/bash", "-c", script], 1, b"")
    await eventually(lambda: process_state(child.pid) == "T", TIMEOUT_S)
    scrapes = [asyncio.create_task(child.show())] if is_asked_first else []
    await asyncio.sleep(0)
    child.signal(signal.SIGCONT)
    # The parent reads nothing meanwhile, as on a busy machine.
    while process_state(child.pid) not in {None, "Z"}:
        pass
    await child.show()
    await asyncio.gather(*scrapes, child.ended())
    assert child.report == {"calls": 7}
    await asyncio.wait_for(child.show(), TIMEOUT_S)


async def test_outside_linux_a_worker_process_is_left_to_stop_within_its_grace(monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr("ddq.processes.child_handle.launched", lambda _: pytest.fail("killed"))
    child = await Child.start(["/bin/sh", "-c", "exit 7"], 1, b"", dies_with_parent=True)
    assert await child.ended() == 7


def launched_on(platform, script):
    words = launched(["/bin/sh", "-c", script])
    words[4] = f"import sys; sys.platform = {platform!r}\n{words[4]}"
    return words


@pytest.mark.parametrize("platform", PLATFORMS)
def test_it_ends_with_a_parent_that_is_killed(platform):
    # A signal to the whole group, as from a service manager, must not end the watching.
    child = launched_on(platform, "trap '' TERM; kill -TERM 0; echo $$; read line")
    command = [sys.executable, "-S", "-c", PARENT, *child]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        ended = pidfd_open(int(parent.stdout.readline()))
        try:
            assert not select.select([ended], [], [], 0)[0]
            parent.kill()
            parent.wait()
            assert select.select([ended], [], [], TIMEOUT_S)[0]
        finally:
            os.close(ended)


@pytest.mark.parametrize("platform", PLATFORMS)
def test_it_has_the_pid_the_status_and_the_pipes_to_itself(platform):
    command = launched_on(platform, "echo $$; exec >&-; read line; exit 7")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert int(child.stdout.read()) == child.pid
    assert child.returncode == 7


@pytest.mark.skipif(sys.platform != "linux", reason="finds the watcher in /proc")
def test_the_watcher_ends_with_the_program():
    command = launched_on("darwin", "read pids </proc/$$/task/$$/children; echo $pids; read line")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        ended = pidfd_open(int(child.stdout.readline()))
        try:
            child.send_signal(signal.SIGKILL)
            assert select.select([ended], [], [], TIMEOUT_S)[0]
        finally:
            os.close(ended)
