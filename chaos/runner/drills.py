"""Runs the drills of chaos/drills in processes of their own, and prints their verdict.

Drills run ddq's server code, which the harness's own process must not load.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec
from rich.console import Console

from chaos import drills
from chaos.clusters.process.launch import launch
from chaos.drills.catalogue import DRILL_PAIRS, Result
from chaos.eventually import within
from chaos.mutants import LAUNCH_MODULE
from chaos.report.terminal import COLOURS
from chaos.runner.campaign import RunOutcome

TIMEOUT_S = 600.0
PROCESSES_COUNT = 2
_SHOWN_MAX_COUNT = 5


def run_drills(
    console: Console,
    mutation: str = "",
    *,
    pairs: Sequence[str] = DRILL_PAIRS,
    verbose: bool = False,
) -> RunOutcome:
    """Play the drills and print a one-line result, followed by the cause if it is not VALID."""
    began_s = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="ddq-drills-", ignore_cleanup_errors=True) as folder:
        results, failure = asyncio.run(_play(pairs, mutation, Path(folder)))
    verdict, lines = judge_drills(pairs, results, failure)
    reached = [result.pair for result in results if result.is_reached]
    seconds = round(time.monotonic() - began_s, 1)
    if verbose:
        for pair in reached:
            console.print(f"reached: {pair}", soft_wrap=True, highlight=False)
    elif len(lines) > _SHOWN_MAX_COUNT:
        more = f"and {len(lines) - _SHOWN_MAX_COUNT} more; `make chaos-drills ARGS=-v` shows all"
        lines = [*lines[:_SHOWN_MAX_COUNT], more]
    console.print(
        f"[bold {COLOURS.get(verdict, 'red')}]{verdict:7}[/] {'drills':42} {seconds:3.0f} s "
        f"{len(reached)} of {len(pairs)} pairs, such as a loop and a store error",
        soft_wrap=True,
        highlight=False,
    )
    for line in lines:
        console.print(f"    {line}", soft_wrap=True, highlight=False, markup=False, emoji=False)
    return RunOutcome("drills", verdict, seconds=seconds, problem=failure, pairs=reached)


def judge_drills(
    pairs: Sequence[str], results: Sequence[Result], failure: str
) -> tuple[str, list[str]]:
    """Return the verdict, and the lines that explain it.

    Args:
        failure: why a process did not play all its pairs; empty if every process did.
    """
    by_pair = {result.pair: result for result in results}
    played = [by_pair[pair] for pair in pairs if pair in by_pair]
    broken = [f"{each.pair}: {each.problem}" for each in played if each.is_reached and each.problem]
    unreached = [
        ": ".join(filter(None, ("not reached", each.pair, each.problem)))
        for each in played
        if not each.is_reached
    ]
    lines = [*broken, *unreached]
    if missing := [pair for pair in pairs if pair not in by_pair]:
        lines.insert(0, f"the drills ended at {missing[0]}: {failure}")
    verdict = "INVALID" if broken else "FAILED" if missing else "UNKNOWN" if unreached else "VALID"
    return verdict, lines


async def _play(pairs: Sequence[str], mutation: str, folder: Path) -> tuple[list[Result], str]:
    """Share the pairs among the processes, which keep all their files in ``folder``."""
    launcher = ["-m", LAUNCH_MODULE, mutation] if mutation else []
    outputs = [folder / f"{number}.jsonl" for number in range(PROCESSES_COUNT)]
    failure = ""
    async with AsyncExitStack() as stack:
        children = []
        for number, output in enumerate(outputs):
            output.touch()
            own = pairs[number::PROCESSES_COUNT]
            command = [sys.executable, *launcher, "-m", drills.__name__, str(output), *own]
            children.append(await launch(command, log=output.with_suffix(".log"), cwd=Path.cwd()))
            stack.push_async_callback(children[-1].kill)
        try:
            async with within(TIMEOUT_S, "they did not finish"):
                for child in children:
                    if status := await child.wait():
                        said = child.log.read_text(errors="replace").strip().rpartition("\n")[2]
                        failure = failure or f"exit status {status}: {said}"
        except TimeoutError as error:
            failure = str(error)
    lines = b"".join(output.read_bytes() for output in outputs)
    return msgspec.json.Decoder(Result).decode_lines(lines), failure
