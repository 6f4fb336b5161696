"""Plays seeds until one breaks a rule, and shrinks that simulation to the faults that matter."""

from __future__ import annotations

import itertools
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from chaos.checker.verdict import Verdict
from chaos.simulation.defences.python import DECIDED
from chaos.simulation.defences.report import counting, report
from chaos.simulation.outcome import NOT_JUDGED, Outcome
from chaos.simulation.plan import Plan
from chaos.simulation.players import outcomes_of
from chaos.simulation.request import Request
from chaos.simulation.run import play
from chaos.simulation.stalls import stalled
from chaos.simulation.store.engine import Engine, started_engine

TIMELINE_MAX_COUNT = 60
FINDINGS_MAX_COUNT = 3
LISTED_MAX_COUNT = 10
"""A search of more seeds prints a line for this many seeds at a time."""
SHRINKING_MAX_S = 60.0


@dataclass(slots=True)
class Totals:
    """The sums over the seeds that were played."""

    seeds_count: int = 0
    failovers_count: int = 0
    virtual_s: float = 0.0
    excused_s: float = 0.0
    decided: set[int] = field(default_factory=set)

    def add(self, outcome: Outcome) -> None:
        """Count a seed."""
        self.seeds_count += 1
        self.decided |= outcome.decided
        self.failovers_count += outcome.failovers_count
        self.virtual_s += outcome.virtual_s
        self.excused_s += outcome.excused_share * outcome.virtual_s

    def __str__(self) -> str:
        return (
            f"{self.failovers_count} failovers in {self.virtual_s:.0f} virtual s, "
            f"{self.excused_s / (self.virtual_s or 1):.0%} of that time excused"
        )


def shrink(plan: Plan, outcome: Outcome, replay: Callable[[Plan], Outcome]) -> tuple[Plan, Outcome]:
    """Leave out faults for as long as the same rule breaks, but for SHRINKING_MAX_S at most."""
    rule, end_s = outcome.findings[0].rule, time.monotonic() + SHRINKING_MAX_S
    untried = plan.numbers
    while untried and time.monotonic() < end_s:
        smaller = plan.only({*plan.numbers} - {untried.pop()})
        result = replay(smaller)
        if result.findings and result.findings[0].rule == rule:
            plan, outcome, untried = smaller, result, smaller.numbers
    return plan, outcome


def search(request: Request, say: Callable[[str], None]) -> Verdict:
    """Play the requested seeds, report on them, and return the verdict."""
    began_s, totals = time.monotonic(), Totals()
    seeds: Iterator[int] = itertools.count(request.seed)
    count = request.processes_count or _cores_count()
    if not request.failovers_count:
        seeds, count = itertools.islice(seeds, request.seeds_count), min(count, request.seeds_count)
    is_listed = request.seeds_count <= LISTED_MAX_COUNT and not request.failovers_count
    has_report = request.requires_defences or not is_listed
    with (
        counting() if has_report else nullcontext(),
        outcomes_of(lambda e, seed: _play(request, e, request.plan(seed)), seeds, count) as played,
    ):
        for outcome in played:
            totals.add(outcome)
            is_enough = totals.seeds_count >= request.seeds_count
            if request.verbose or (is_listed and not outcome.findings):
                say(f"seed {outcome.seed}: {request.plan(outcome.seed).setup}; {outcome}")
            if request.verbose:
                say("\n".join(map(str, outcome.timeline)))
            if outcome.findings or (
                is_enough and totals.failovers_count >= request.failovers_count
            ):
                break
            if not is_listed and totals.seeds_count % LISTED_MAX_COUNT == 0:
                goal = "" if is_enough else f" of {request.seeds_count}"
                say(f"{totals.seeds_count}{goal} seeds from {request.seed}: {totals}")
    harm = f"{outcome.findings[0].harm} in seed {outcome.seed}; " if outcome.findings else ""
    verdict = outcome.verdict
    if has_report and not outcome.findings:
        lines, missed_count = report(totals.decided, lists_all=request.verbose)
        say("\n".join(lines))
        if missed_count and request.requires_defences:
            verdict, harm = Verdict.UNKNOWN, f"{missed_count} defence(s) never decided; "
    say(
        f"{verdict.name:7} {'simulation':42} {time.monotonic() - began_s:3.0f} s {harm}"
        f"{totals.seeds_count} seed(s) from {request.seed}, {totals}"
    )
    if outcome.findings or request.folder:
        with started_engine() as engine:
            plan, replay = request.plan(outcome.seed), partial(_play, request, engine)
            if outcome.findings:
                plan = _explain(request, plan, outcome, replay, say)
            if request.folder:
                replay(plan, request.folder)
    return verdict


def _cores_count() -> int:
    has_affinity = hasattr(os, "sched_getaffinity")
    return len(os.sched_getaffinity(0)) if has_affinity else os.cpu_count() or 1


def _play(request: Request, engine: Engine, plan: Plan, saved_in: str = "") -> Outcome:
    with tempfile.TemporaryDirectory() as folder, stalled(request.stall):
        DECIDED.clear()
        outcome = play(engine, plan, Path(folder))
        for file in Path(folder).iterdir() if saved_in else ():
            shutil.copy(file, saved_in)
        return replace(outcome, decided=frozenset(DECIDED | engine.decided))


def _explain(
    request: Request,
    plan: Plan,
    outcome: Outcome,
    replay: Callable[[Plan], Outcome],
    say: Callable[[str], None],
) -> Plan:
    """Print the timeline and the findings of a failure, and return the plan that they are of."""
    if request.shrinks and request.faults is None and outcome.findings[0].rule != NOT_JUDGED:
        say(f"    {outcome.findings[0]}\n    to repeat all of it: {request.replay(plan)}")
        say(f"    shrinking {len(plan.numbers)} faults ...")
        plan, outcome = shrink(plan, outcome, replay)
    say(f"    {plan.setup}")
    until_s = outcome.findings[0].at_s + 1.0
    lines = [] if request.verbose else [each for each in outcome.timeline if each.at_s <= until_s]
    first = len(lines) - TIMELINE_MAX_COUNT
    shown = {n for n, line in enumerate(lines) if line.is_fault or line.is_request or n >= first}
    for number, line in enumerate(lines):
        if number in shown or number - 1 in shown:
            say(str(line) if number in shown else "       ...")
    for finding in outcome.findings[:FINDINGS_MAX_COUNT]:
        say(f"    {finding}")
    say(f"    replay: {request.replay(plan)}  # digest {outcome.digest}")
    return plan
