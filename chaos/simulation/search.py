"""Plays seeds until one breaks a rule, and shrinks that simulation to the faults that matter."""

from __future__ import annotations

import itertools
import shutil
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from chaos.checker.verdict import Verdict
from chaos.simulation.outcome import NOT_JUDGED, Outcome
from chaos.simulation.plan import Plan
from chaos.simulation.request import Request
from chaos.simulation.run import play
from chaos.simulation.stalls import stalled
from chaos.simulation.store.engine import Engine

TIMELINE_MAX_COUNT = 40
FINDINGS_MAX_COUNT = 3


def shrink(plan: Plan, outcome: Outcome, replay: Callable[[Plan], Outcome]) -> tuple[Plan, Outcome]:
    """Return a plan from which no single fault can be left out, and which breaks the same rule."""
    rule = outcome.findings[0].rule

    def keep(numbers: list[int]) -> bool:
        nonlocal plan, outcome
        if numbers == plan.numbers:
            return False
        smaller = plan.only(numbers)
        result = replay(smaller)
        is_same = bool(result.findings) and result.findings[0].rule == rule
        if is_same:
            plan, outcome = smaller, result
        return is_same

    # The cause is usually in the round of the finding, or in the round before.
    begun = [each for each in plan.rounds if each.faults[0].number in outcome.begun_numbers]
    for count in (1, 2, len(begun)):
        if keep([fault.number for each in begun[-count:] for fault in each.faults]):
            break
    size = len(plan.numbers) // 2
    while size:
        numbers = plan.numbers
        chunks = [numbers[first : first + size] for first in range(0, len(numbers), size)]
        results = [keep([n for n in plan.numbers if n not in chunk]) for chunk in chunks[::-1]]
        size = size // 2 or int(any(results))
    return plan, outcome


def search(engine: Engine, request: Request, say: Callable[[str], None]) -> Verdict:
    """Play the requested seeds, report on them, and return the verdict."""

    def replay(plan: Plan) -> Outcome:
        with tempfile.TemporaryDirectory() as folder, stalled(request.stall):
            outcome = play(engine, plan, Path(folder))
            if request.folder:
                shutil.copytree(folder, request.folder, dirs_exist_ok=True)
            return outcome

    began_s, outcomes = time.monotonic(), list[Outcome]()
    for seed in itertools.count(request.seed):
        outcome = replay(plan := request.plan(seed))
        outcomes.append(outcome)
        say(f"seed {seed}: {plan.setup}; {outcome}")
        if request.verbose:
            say("\n".join(map(str, outcome.timeline)))
        failovers_count = sum(each.failovers_count for each in outcomes)
        is_enough = len(outcomes) >= request.seeds_count
        if outcome.findings or (is_enough and failovers_count >= request.failovers_count):
            break
    verdict, virtual_s = outcomes[-1].verdict, sum(each.virtual_s for each in outcomes)
    say(
        f"{verdict.name:7} {'simulation':42} {time.monotonic() - began_s:3.0f} s "
        f"{len(outcomes)} seed(s) from {request.seed}, "
        f"{sum(each.failovers_count for each in outcomes)} failovers in {virtual_s:.0f} virtual s"
    )
    if outcomes[-1].findings:
        _explain(request, request.plan(outcomes[-1].seed), outcomes[-1], replay, say)
    return verdict


def _explain(
    request: Request,
    plan: Plan,
    outcome: Outcome,
    replay: Callable[[Plan], Outcome],
    say: Callable[[str], None],
) -> None:
    if request.shrinks and request.faults is None and outcome.findings[0].rule != NOT_JUDGED:
        say(f"    {outcome.findings[0]}\n    to repeat all of it: {request.replay(plan)}")
        say(f"    shrinking {len(plan.numbers)} faults ...")
        plan, outcome = shrink(plan, outcome, replay)
        if request.folder:
            replay(plan)
    until_s = outcome.findings[0].at_s + 1.0
    lines = [each for each in outcome.timeline if each.at_s <= until_s]
    shown = [
        n for n, line in enumerate(lines) if line.is_fault or n >= len(lines) - TIMELINE_MAX_COUNT
    ]
    for number, line in enumerate([] if request.verbose else lines):
        if number in shown or number - 1 in shown:
            say(str(line) if number in shown else "       ...")
    for finding in outcome.findings[:FINDINGS_MAX_COUNT]:
        say(f"    {finding}")
    say(f"    replay: {request.replay(plan)}  # digest {outcome.digest}")
