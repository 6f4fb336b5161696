"""Runs the drills of chaos/drills in a process of their own, and prints their verdict.

Drills run ddq's server code, which the harness's own process must not load.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Sequence

import msgspec
from rich.console import Console

from chaos import drills
from chaos.drills.catalogue import DRILL_PAIRS, Result
from chaos.mutants import LAUNCH_MODULE
from chaos.report.terminal import COLOURS
from chaos.runner.campaign import RunOutcome

TIMEOUT_S = 600.0
_SHOWN_MAX_COUNT = 5


def run_drills(console: Console, mutation: str = "", *, verbose: bool = False) -> RunOutcome:
    """Play every drill and print a one-line result, followed by the cause if it is not VALID."""
    began_s = time.monotonic()
    results, failure = _play(mutation)
    verdict, lines = judge_drills(results, failure)
    reached = [result.pair for result in results if result.is_reached]
    seconds = round(time.monotonic() - began_s, 1)
    console.print(
        f"[bold {COLOURS.get(verdict, 'red')}]{verdict:7}[/] {'drills':42} {seconds:3.0f} s "
        f"{len(reached)} of {len(DRILL_PAIRS)} pairs, such as a loop and a store error",
        soft_wrap=True,
        highlight=False,
    )
    if verbose:
        lines = [*(f"reached: {pair}" for pair in reached), *lines]
    elif len(lines) > _SHOWN_MAX_COUNT:
        more = f"and {len(lines) - _SHOWN_MAX_COUNT} more; `make chaos-drills ARGS=-v` shows all"
        lines = [*lines[:_SHOWN_MAX_COUNT], more]
    for line in lines:
        console.print(f"    {line}", soft_wrap=True, highlight=False, markup=False, emoji=False)
    return RunOutcome("drills", verdict, seconds=seconds, problem=failure, pairs=reached)


def judge_drills(results: Sequence[Result], failure: str) -> tuple[str, list[str]]:
    """Return the verdict, and the lines that explain it.

    Args:
        failure: why the drills' process did not finish; empty if it did.
    """
    broken = [f"{result.pair}: {result.problem}" for result in results if result.problem]
    reached = {result.pair for result in results if result.is_reached}
    unreached = [pair for pair in DRILL_PAIRS if pair not in reached]
    if failure:
        played = {result.pair for result in results}
        at = next((f" at {pair}" for pair in DRILL_PAIRS if pair not in played), "")
        return "INVALID" if broken else "FAILED", [f"the drills ended{at}: {failure}", *broken]
    if broken:
        return "INVALID", broken
    return "UNKNOWN" if unreached else "VALID", [f"not reached: {pair}" for pair in unreached]


def _play(mutation: str) -> tuple[list[Result], str]:
    launcher = ["-m", LAUNCH_MODULE, mutation] if mutation else []
    command = [sys.executable, *launcher, "-m", drills.__name__]
    try:
        ended = subprocess.run(command, capture_output=True, timeout=TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired as error:
        output, failure = error.stdout or b"", f"they did not finish within {TIMEOUT_S:g} s"
    else:
        said = ended.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        output = ended.stdout
        failure = f"exit status {ended.returncode}: {said}" if ended.returncode else ""
    return msgspec.json.Decoder(Result).decode_lines(output), failure
