"""SIGHUP stops a command only when its terminal was closed."""

import asyncio
import os
import signal

from ddq.cli.common.signals import on_hangup
from ddq.client import SyncClient
from tests.cli.conftest import TIMEOUT_S, serving, spawn


def test_server_and_worker_keep_running(tmp_path):
    with serving(tmp_path) as (address, server), SyncClient(address) as client:
        client.enqueue("t", b"before")
        with spawn("work", "t", "--print", "-a", address) as worker:
            try:
                assert b"before" in worker.stdout.readline()
                server.send_signal(signal.SIGHUP)
                worker.send_signal(signal.SIGHUP)
                client.enqueue("t", b"after")
                assert b"after" in worker.stdout.readline()
            finally:
                worker.terminate()
            assert worker.wait(TIMEOUT_S) == 0
    assert server.returncode == 0


async def test_a_closed_terminal_stops_the_command():
    events = asyncio.Queue()
    window, terminal = os.openpty()
    stdin = os.dup(0)
    os.dup2(terminal, 0)
    try:
        with on_hangup(lambda: events.put_nowait("stop"), lambda: events.put_nowait("reload")):
            signal.raise_signal(signal.SIGHUP)
            assert await events.get() == "reload"
            os.close(window)
            signal.raise_signal(signal.SIGHUP)
            assert await events.get() == "stop"
    finally:
        os.dup2(stdin, 0)
        os.close(stdin)
        os.close(terminal)
