"""Run ddq's own clients, or your driver, through the situations that a client must handle.

docs/reference/drivers.md describes drivers. The exit status is 1 if a client fails, and 2 if a
driver cannot be built or found.
"""

from __future__ import annotations

import argparse
import asyncio
import enum
import itertools
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from chaos.clusters import ClusterError
from tests.conformance import mutants
from tests.conformance.drivers import CLIENTS, Driver, build
from tests.conformance.server import NEVER_OVERLOADED, Server
from tests.conformance.situations import HEAVY, PREFETCHING, SITUATIONS
from tests.conformance.trial import NonconformingError, Trial, UnplayableError

TRIALS_MAX_COUNT = 16
"""With more at once, a busy machine with two cores lets leases expire."""


@dataclass(frozen=True)
class Case:
    """One situation for one client. A mutant must fail, with ``failure`` in the message."""

    driver: Driver
    situation: str
    failure: str = ""
    prefetch: bool = False


class Verdict(enum.Enum):
    PASSED = "PASS"
    FAILED = "FAIL"
    NOT_PLAYED = "NOT PLAYED"


def prepare(
    clients: Sequence[str], situations: Sequence[str], folder: Path, *, prefetch: bool
) -> list[Case]:
    cases = []
    for client in clients:
        print(f"preparing {client}", flush=True)
        driver = build(client)
        general = [name for name in situations if name not in PREFETCHING]
        if client == "ddq-python":  # It prefetches on a stream, and sends no extra_tasks.
            cases += [Case(driver, name) for name in general]
            continue
        cases += [Case(driver, name) for name in situations]
        if prefetch:  # The heavy situations have no worker.
            cases += [Case(driver, name, prefetch=True) for name in general if name not in HEAVY]
        for mutant in mutants.MUTANTS if client == "ddq-go" else ():
            if mutant.situation in situations:
                broken = Driver(mutant.name, mutant.build(Path(driver.command[0]), folder))
                cases.append(Case(broken, mutant.situation, mutant.failure))
    return sorted(cases, key=lambda case: [*SITUATIONS].index(case.situation))


async def play(case: Case, server: Server, folder: Path, starts: asyncio.Semaphore) -> Verdict:
    situation, began_s, problem = SITUATIONS[case.situation], time.monotonic(), ""
    title = f"{case.driver.name} {case.situation}{' with prefetch' if case.prefetch else ''}"
    async with Trial(case.driver, server, folder, starts) as trial:
        if case.failure:
            trial.recovery_limit_s = mutants.RECOVERY_LIMIT_S
        try:
            if case.prefetch:
                trial.use_prefetch()
            await situation(trial)
        except NonconformingError as error:
            problem = str(error)
        except UnplayableError as error:
            problem = str(error)
            # ddq's own drivers must play every situation.
            if case.driver.name not in CLIENTS:
                print(f"{Verdict.NOT_PLAYED.value} {title}: {error}", flush=True)
                return Verdict.NOT_PLAYED
    passed = case.failure in problem if case.failure else not problem
    verdict = Verdict.PASSED if passed else Verdict.FAILED
    lines = [f"{verdict.value} {title} ({time.monotonic() - began_s:.0f} s)"]
    if case.failure:
        lines.append(f"broken on purpose, and {'rejected: ' + problem if problem else 'accepted'}")
    elif problem:
        lines += [f"rule: {situation.__doc__}", f"seen: {problem}", f"logs: {folder}"]
    print(*lines, sep="\n     ", flush=True)
    return verdict


async def run(cases: Sequence[Case], folder: Path) -> list[Verdict]:
    """Run the cases that mostly wait side by side, and then the heavy ones in turn."""
    starts = asyncio.Semaphore(os.cpu_count() or 1)
    numbers, places = itertools.count(), asyncio.Semaphore(TRIALS_MAX_COUNT)
    async with Server(folder / "server", NEVER_OVERLOADED).running() as server:
        for driver in dict.fromkeys(case.driver for case in cases):
            await driver.ask_for_features(server, folder)

        async def played(case: Case) -> Verdict:
            async with places:
                return await play(
                    case, server, folder / f"{next(numbers)}-{case.situation}", starts
                )

        async with asyncio.TaskGroup() as group:
            light = [group.create_task(played(c)) for c in cases if c.situation not in HEAVY]
        verdicts = [task.result() for task in light]
        return verdicts + [await played(case) for case in cases if case.situation in HEAVY]


def main() -> int:
    parser = argparse.ArgumentParser(prog="make conformance", description=__doc__)
    parser.add_argument(
        "--client",
        action="append",
        help=f"{', '.join(CLIENTS)}, or your driver's command. Repeatable.",
    )
    parser.add_argument("--situation", action="append", choices=SITUATIONS, help="Repeatable.")
    parser.add_argument(
        "--prefetch", action="store_true", help="Repeat the general situations with prefetch on."
    )
    given = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="ddq-conformance-")).resolve()
    try:
        situations = given.situation or [*SITUATIONS]
        cases = prepare(given.client or CLIENTS, situations, folder, prefetch=given.prefetch)
    except ClusterError as error:
        print(f"conformance: {error}", file=sys.stderr)
        shutil.rmtree(folder)
        return 2
    verdicts = asyncio.run(run(cases, folder))
    failures = verdicts.count(Verdict.FAILED)
    summary = f"{verdicts.count(Verdict.PASSED)} passed, {failures} failed"
    if unplayed := verdicts.count(Verdict.NOT_PLAYED):
        summary += f", {unplayed} not played; docs/reference/drivers.md describes the features"
    print(summary)
    if not failures:
        shutil.rmtree(folder)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
