"""SIGTERM during the imports of a command that is process 1 of a container."""

import signal
import subprocess
import sys

import pytest

# Imitates the kernel: without a handler, the signal does not reach process 1.
PRELUDE = """
import os, runpy, signal, sys

class Sender:
    def find_spec(self, name, path, target=None):
        if name in {"typer", "grpc", "redis"} and callable(signal.getsignal(signal.SIGTERM)):
            signal.raise_signal(signal.SIGTERM)
        elif name in {"typer", "grpc", "redis"}:
            os._exit(DROPPED)

DROPPED = 99
os.getpid = lambda: 1
sys.meta_path.insert(0, Sender())
"""
DROPPED = 99


def status_of(code):
    return subprocess.run([sys.executable, "-c", PRELUDE + code], check=False).returncode


@pytest.mark.slow
@pytest.mark.parametrize("command", ["serve", "scheduler", "work", "node"])
def test_a_command_exits_at_a_sigterm_during_its_imports(command):
    code = f"sys.argv = ['/usr/local/bin/ddq', {command!r}]; import ddq.cli"
    assert status_of(code) == 128 + signal.SIGTERM


@pytest.mark.slow
def test_the_launcher_of_chaos_runs_does_the_same():
    code = "runpy.run_module('chaos.systems.ddq.replies', run_name='__main__')"
    assert status_of(code) == 128 + signal.SIGTERM


@pytest.mark.slow
def test_an_application_that_imports_the_command_line_keeps_its_signals():
    assert status_of("sys.argv = ['app.py']; import ddq.cli") == DROPPED
