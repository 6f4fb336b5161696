"""No process of a command outlives an attempt that failed or was cut short."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import signal

import pytest

from ddq.cli.work import exec_handler
from ddq.worker import Job, Retry
from tests.cli.test_live import alive
from tests.client.queue import lease


@pytest.mark.parametrize("end", ["fails", "is cancelled", "is cancelled twice"])
async def test_a_child_that_ignores_sigterm_is_killed(tmp_path, monkeypatch, end):
    monkeypatch.setattr(exec_handler, "STOP_TIMEOUT_S", 600 if end.endswith("twice") else 0.1)
    monkeypatch.setattr(exec_handler, "LINGER_S", 0)
    fifo, termed = tmp_path / "pid", tmp_path / "termed"
    os.mkfifo(fifo)
    child = f"trap 'touch {termed}' TERM; echo $$ > {fifo}; while :; do sleep 0.05; done"
    last = "exit 1" if end == "fails" else "wait"
    script = f'sh -c "$0" & until [ -e {tmp_path}/go ]; do sleep 0.02; done; {last}'
    job = Job(lease("a"), math.inf, asyncio.get_running_loop())
    running = asyncio.create_task(
        exec_handler.run_command(["sh", "-c", script, child], job, stdout=None)
    )
    pid = int(await asyncio.to_thread(fifo.read_text))
    try:
        (tmp_path / "go").touch()
        if end != "fails":
            running.cancel()
        if end.endswith("twice"):
            await until(termed.exists)
            running.cancel()
        with pytest.raises(Retry if end == "fails" else asyncio.CancelledError):
            await running
        await until(lambda: not alive(pid))
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


async def until(condition):
    async with asyncio.timeout(20):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def test_a_cancel_while_the_command_starts_stops_its_group(tmp_path, monkeypatch):
    spawn, may_return, fifo = asyncio.create_subprocess_exec, asyncio.Event(), tmp_path / "pid"

    async def slow_spawn(*words, **options):
        process = await spawn(*words, **options)
        await may_return.wait()
        return process

    monkeypatch.setattr(asyncio, "create_subprocess_exec", slow_spawn)
    os.mkfifo(fifo)
    job = Job(lease("a"), math.inf, asyncio.get_running_loop())
    words = ["sh", "-c", f"sleep 60 & echo $! > {fifo}; wait"]
    running = asyncio.create_task(exec_handler.run_command(words, job, stdout=None))
    pid = int(await asyncio.to_thread(fifo.read_text))
    running.cancel()
    may_return.set()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert not alive(pid)
