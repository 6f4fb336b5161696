"""Runs a search of chaos/simulation in a process of its own, and prints what that process says.

The simulation runs ddq's server code, which the harness's own process must not load.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial

import msgspec
from rich.console import Console

from chaos import simulation
from chaos.checker.verdict import Verdict
from chaos.mutants import LAUNCH_MODULE
from chaos.report.terminal import COLOURS
from chaos.runner.campaign import RunOutcome
from chaos.simulation.request import Request


def run_simulation(console: Console, request: Request) -> RunOutcome:
    """Play the seeds of a request, and return the verdict."""
    with started_simulation(request) as finish:
        return finish(console)


@contextlib.contextmanager
def started_simulation(request: Request) -> Iterator[Callable[[Console], RunOutcome]]:
    """Start the search, and yield a function that prints its output and returns its verdict."""
    launcher = ["-m", LAUNCH_MODULE, request.mutation] if request.mutation else []
    program = ["-m", simulation.__name__, msgspec.json.encode(request).decode()]
    with tempfile.TemporaryDirectory(prefix="ddq-sim-", ignore_cleanup_errors=True) as folder:
        # With a fixed hash seed, even code that depends on the order of a set replays.
        env = {"PYTHONHASHSEED": "0", **os.environ, "TMPDIR": folder}
        with subprocess.Popen(
            [sys.executable, *launcher, *program],
            env=env,
            stdout=subprocess.PIPE,
            text=True,
        ) as child:
            try:
                yield partial(_finish, child, time.monotonic())
            finally:
                child.kill()


def _finish(child: subprocess.Popen[str], began_s: float, console: Console) -> RunOutcome:
    verdict = "FAILED"
    for line in child.stdout or ():
        word = line.partition(" ")[0]
        verdict = word if word in Verdict.__members__ else verdict
        style = f"bold {COLOURS[word]}" if word == verdict else None
        console.out(line.rstrip(), style=style, highlight=False)
    if child.wait():
        console.out(f"FAILED  the simulation exited with status {child.returncode}", style="red")
        verdict = verdict if verdict == "INVALID" else "FAILED"
    return RunOutcome("simulation", verdict, seconds=round(time.monotonic() - began_s, 1))
