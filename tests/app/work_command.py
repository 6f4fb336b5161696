"""Runs ``ddq work`` on the App of unruly_tasks.py."""

import contextlib
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from ddq.client import RetryPolicy
from tests.cli.conftest import spawn


def until(condition):
    until_s = time.monotonic() + 100
    while not (result := condition()):
        assert time.monotonic() < until_s
        time.sleep(0.02)
    return result


def is_running(pid):
    with contextlib.suppress(ProcessLookupError, FileNotFoundError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    return False


class Command:
    def __init__(self, folder, client, stack):
        self.folder, self.client, self._stack = folder, client, stack
        shutil.copy(Path(__file__).with_name("unruly_tasks.py"), folder / "tasks.py")

    def start(self, arguments, stdin=subprocess.DEVNULL, **variables):
        with (self.folder / "out").open("a") as out, (self.folder / "err").open("a") as err:
            self.process = spawn(
                "work",
                *arguments.split(),
                cwd=self.folder,
                env=os.environ | variables,
                stdin=stdin,
                stdout=out,
                stderr=err,
            )
        self._stack.callback(self.process.wait)
        self._stack.callback(self.process.kill)

    def enqueue(self, *functions, attempts=1):
        """Enqueue calls. By default, a lost attempt leaves a dead task."""
        for function in functions:
            call = b'{"function":"%b","arguments":{}}' % function.encode()
            self.client.enqueue("unruly", call, retry_policy=RetryPolicy(max_attempts=attempts))
            time.sleep(0.002)  # Due times are whole milliseconds, and set the order.

    def pids(self, event):
        return [int(line.split()[1]) for line in self.lines if line.startswith(f"{event} ")]

    def pid(self, event):
        return until(lambda: self.pids(event))[0]

    def status(self):
        return self.process.wait(100)

    @property
    def lines(self):
        return (self.folder / "out").read_text().split("\n")[:-1]

    @property
    def errors(self):
        return (self.folder / "err").read_text()


@pytest.fixture
def command(tmp_path, ddq_queue):
    with contextlib.ExitStack() as stack:
        yield Command(tmp_path, ddq_queue.client, stack)
