"""Runs several plans in order, prints each verdict, and derives one exit status."""

from __future__ import annotations

import asyncio
import math
import shlex
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

import msgspec
from rich.console import Console
from rich.table import Table

from chaos.checker.gates import DEPOSED, GATES, RECOVERIES, STRANDED, Gate, measure
from chaos.checker.inference.resolve import resolve
from chaos.checker.judge import Judgement
from chaos.checker.race_counts import CANCEL_RACES
from chaos.checker.situations import PAIRS, reached_pairs
from chaos.checker.verdict import HARNESS_FAILED
from chaos.clusters import ClusterError
from chaos.faults import KINDS, FaultRow
from chaos.history.application import read_events
from chaos.history.reader import BadHistoryError
from chaos.history.run_folder import Run
from chaos.plan.generator import playable
from chaos.plan.plan import RunPlan
from chaos.plan.preflight import LEFT_OUT, left_out, tested_by
from chaos.plan.scenarios.catalogue import STORM
from chaos.report.cause import first_clues
from chaos.report.failure import first_anomaly
from chaos.report.labels import describe_gate
from chaos.report.rounds import round_lines
from chaos.report.terminal import COLOURS, show
from chaos.runner.errors import leaves
from chaos.runner.folders import RUNS, new_folder
from chaos.runner.nemesis import scenario_experiment
from chaos.runner.run import conclude, perform
from ddq.errors import DdqError

WHOLE_GATES = {
    "operations": 20_000.0,
    "failovers": 4.0,
    "operations during faults": 500.0,
    "cancels that beat the promotion": 20.0,
    "cancels that the promotion beat": 20.0,
    "reschedules that beat the promotion": 20.0,
    "reschedules that the promotion beat": 20.0,
    "tasks expired": 50.0,
    "tasks cancelled by key": 200.0,
    "tasks running at a cancel by key": 1.0,
    "cancels by key of several steps": 1.0,
    "cancels by key retried": 1.0,
    "dead tasks deleted in bulk": 10.0,
    "stale tokens refused": 1.0,
    "deposed batches refused": 1.0,
    "unknowns later proved applied": 1.0,
    "unknowns later proved absent": 1.0,
}
"""The minimum count of each event, summed over all runs of `make chaos-full`."""


class RunOutcome(msgspec.Struct):
    """How one run ended.

    Attributes:
        verdict: VALID, UNKNOWN, INVALID, or FAILED if the harness could not carry out the run.
        broken: the ids of the broken promises.
        measured: the measured value of every gate, even of gates that this run did not require.
        rows: the classes of faults (``FaultRow``) in which at least one fault took effect.
        excused_share: the fraction of the run during which an outage suspended the limit on
            lateness (G6), for the shard where that fraction is largest.
        recovery_ms: the longest time from the store becoming usable to the next confirmed write.
        pairs: which application features met which rare situations, such as a snooze whose reply
            was lost; see chaos/checker/situations.py.
        harm: which promises were only late, and which lost something or gave a wrong result.
        left_out: the faults that the run did not inject, each with the reason in parentheses.
        tested: the faults that took effect, by each name that ``left_out`` may have for them.
    """

    name: str
    verdict: str
    folder: str = ""
    broken: list[str] = []
    operations: int = 0
    failovers: int = 0
    seconds: float = 0.0
    problem: str = ""
    measured: dict[str, float] = {}
    rows: list[str] = []
    excused_share: float = 0.0
    recovery_ms: int = 0
    pairs: list[str] = []
    harm: str = ""
    left_out: list[str] = []
    tested: list[str] = []

    @property
    def exit_code(self) -> int:
        """Return the verdict's exit status, as defined in chaos/checker/verdict.py."""
        return {"VALID": 0, "UNKNOWN": 2, "INVALID": 1}.get(self.verdict, HARNESS_FAILED)


class RunInterrupted(KeyboardInterrupt):
    """Ctrl-C has stopped a run, whose partial history has this outcome."""

    def __init__(self, outcome: RunOutcome) -> None:
        super().__init__()
        self.outcome = outcome


def run_one(
    plan: RunPlan, console: Console, runs: Path = RUNS, *, verbose: bool = False, label: str = ""
) -> RunOutcome:
    """Run a plan and print a one-line result, followed by the cause if the run is not VALID.

    Ctrl-C stops the run, and the history recorded so far is judged.

    Args:
        label: printed in front of the line.
    """
    plan = playable(plan)
    folder, began_s = new_folder(plan, runs), time.monotonic()
    interrupted = False
    rounds: list[str] = []
    try:
        problems = _perform(plan, folder, console, verbose=verbose)
    except KeyboardInterrupt:
        interrupted = True
        problems = ["it was interrupted"]
    try:
        judgement = conclude(plan, folder, problems)
    except BadHistoryError as error:
        # If the run never started, report the cause rather than the missing history.
        started = Run(folder).history.exists()
        lines = [*problems, str(error)] if started or not problems else problems
        outcome = RunOutcome(plan.name, "FAILED", str(folder), problem="; ".join(lines))
    else:
        outcome, lines = _outcome(plan, folder, judgement), _explain(folder, judgement)
        if verbose:
            show(judgement.results, console)
        else:
            rounds = round_lines(judgement.results)
    outcome.seconds = round(time.monotonic() - began_s, 1)
    variant = f" ({', '.join(plan.variant)})" if plan.variant else ""
    console.print(label + _line(outcome) + variant, soft_wrap=True, highlight=False)
    # A storm has printed these lines before it began.
    omitted = [LEFT_OUT + each for each in left_out(plan) if plan.scenario != STORM.name]
    for line in [*omitted, *(lines if verbose or outcome.exit_code else ()), *rounds]:
        console.print(f"    {line}", soft_wrap=True, highlight=False, markup=False, emoji=False)
    if interrupted:
        raise RunInterrupted(outcome)
    return outcome


def _perform(plan: RunPlan, folder: Path, console: Console, *, verbose: bool) -> list[str]:
    problems: list[str] = []
    try:
        with _client_mutation(plan):
            experiment = scenario_experiment(plan)
            problems = asyncio.run(perform(experiment, plan, folder, console, verbose=verbose))
    except* (ClusterError, DdqError, OSError) as errors:
        problems = [f"the run failed: {error}" for error in leaves(errors)]
    return problems


def _client_mutation(plan: RunPlan) -> AbstractContextManager[object]:
    """Apply the plan's mutation if it is in the client library. Servers apply their own."""
    if not plan.mutation:
        return nullcontext()
    # Imported here, so that a run without a mutation does not load ddq's server code.
    from chaos.mutants.registry import find_mutation  # noqa: PLC0415

    mutation = find_mutation(plan.mutation)
    return mutation.apply() if mutation.in_client else nullcontext()


def replay_command(folder: Path) -> str:
    """Return the command that plays a saved run again."""
    return f"make chaos-replay RUN={shlex.quote(str(folder))}"


def _line(one: RunOutcome) -> str:
    return (
        f"[bold {COLOURS.get(one.verdict, 'red')}]{one.verdict:7}[/] {one.name:38} "
        f"{one.seconds:3.0f} s {one.operations:7,} operations, "
        f"{one.failovers} failover{'' if one.failovers == 1 else 's'}, "
        f"lateness excused {one.excused_share:.0%} of the time"
        + (f", recovery {one.recovery_ms / 1_000:.1f} s" if one.recovery_ms else "")
        + (f"; {one.harm or ' '.join(['broke', *one.broken])}" if one.broken else "")
    )


def _explain(folder: Path, judgement: Judgement) -> list[str]:
    results = judgement.results
    doubts = [
        *(describe_gate(gate) for gate in results.gates if not gate.met),
        *(f"{one.id} UNKNOWN: {one.unknown[0]}" for one in results.promises if one.unknown),
    ]
    return [
        *(first_anomaly(judgement) or ([] if results.problems else doubts)),
        *first_clues(judgement),
        *(f"problem: {problem}" for problem in results.problems),
        f"report: {Run(folder).report}",
        f"replay: {replay_command(folder)}",
    ]


def _outcome(plan: RunPlan, folder: Path, judgement: Judgement) -> RunOutcome:
    results, view = judgement.results, judgement.view
    faults = {(window.kind, window.target) for window in view.timeline.windows if window.verified}
    kinds = {kind for kind, _ in faults}
    gates = measure(view, resolve(view), dict.fromkeys(GATES, 0.0))
    log = Run(folder).application
    return RunOutcome(
        plan.name,
        results.verdict,
        str(folder),
        [promise.id for promise in results.promises if promise.verdict == "INVALID"],
        sum(results.operations.values()),
        results.failovers,
        problem="; ".join(results.problems),
        harm=results.harm,
        left_out=results.left_out,
        tested=tested_by(plan, faults),
        excused_share=results.excused_share,
        recovery_ms=results.recovery_ms,
        measured={gate.name: gate.measured for gate in gates},
        rows=sorted({each.row.value for each in KINDS if each.name in kinds}),
        pairs=reached_pairs(view, read_events(log)) if log.exists() else [],
    )


def run_all(
    plans: Iterable[RunPlan],
    console: Console,
    *,
    runs: Path = RUNS,
    resume: Path | None = None,
    verbose: bool = False,
    budget_s: float = math.inf,
    fail_fast: bool = False,
    required_count: int = 1,
) -> list[RunOutcome]:
    """Run the plans in order, and print a summary.

    Args:
        resume: a file that records outcomes. Plans that are already in it are skipped.
        budget_s: no further run starts once this time has passed.
        required_count: this many plans run even if ``budget_s`` has passed.
        fail_fast: no further run starts after an INVALID one.
    """
    outcomes: list[RunOutcome] = []
    unfinished: list[RunOutcome] = []
    known = {outcome.name: outcome for outcome in _kept(resume)} if resume else {}
    plans, deadline_s = list(plans), time.monotonic() + budget_s
    try:
        for number, plan in enumerate(plans, 1):
            if len(outcomes) >= required_count and time.monotonic() >= deadline_s:
                break
            if fail_fast and outcomes and outcomes[-1].verdict == "INVALID":
                break
            label = f"{number:{len(str(len(plans)))}}/{len(plans)} "
            if outcome := known.get(plan.name):
                console.print(f"{label}{_line(outcome)} (resumed)", soft_wrap=True, highlight=False)
            else:
                outcome = run_one(plan, console, runs, verbose=verbose, label=label)
            outcomes.append(outcome)
            if resume is not None and plan.name not in known:
                resume.parent.mkdir(parents=True, exist_ok=True)
                with resume.open("ab") as file:
                    file.write(msgspec.json.encode(outcome) + b"\n")
    except RunInterrupted as interrupted:
        unfinished = [interrupted.outcome]
        raise
    finally:
        if verbose:
            show_outcomes(outcomes, console)
        counts = Counter(outcome.verdict for outcome in outcomes)
        counts["not finished"] = len(plans) - len(outcomes)
        summary = ", ".join(f"{count} {verdict}" for verdict, count in counts.items() if count)
        line = f"{summary or 'no runs'}; reports are in {runs}{omissions(outcomes + unfinished)}"
        console.print(line, highlight=False, soft_wrap=True, markup=False)
    return outcomes


def omissions(outcomes: Iterable[RunOutcome]) -> str:
    """Return the end of a last line, which names the left-out faults that no run has tested."""
    left, tested = dict[str, None](), set[str]()
    for one in outcomes:
        left |= dict.fromkeys(each.partition(" (")[0] for each in one.left_out)
        tested.update(one.tested)
    names = [name for name in left if name not in tested]
    return f"; not tested: {', '.join(names)}" if names else ""


def _kept(path: Path) -> Iterator[RunOutcome]:
    if path.exists():
        for line in path.read_bytes().splitlines():
            yield msgspec.json.decode(line, type=RunOutcome)


def show_outcomes(outcomes: Sequence[RunOutcome], console: Console) -> None:
    """Print a table with one row per run."""
    table = Table("run", "verdict", "broken", "operations", "failovers", "seconds", box=None)
    for one in outcomes:
        colour = COLOURS.get(one.verdict, "red")
        table.add_row(
            one.name,
            f"[bold {colour}]{one.verdict}[/]",
            " ".join(one.broken),
            f"{one.operations:,}",
            str(one.failovers),
            f"{one.seconds:.0f}",
        )
    console.print(table)


def whole_gates(outcomes: Sequence[RunOutcome]) -> list[Gate]:
    """Sum each event's count over the runs, and pair it with its minimum in ``WHOLE_GATES``."""
    rows = {row for outcome in outcomes for row in outcome.rows}
    sums = {
        name: sum(outcome.measured.get(name, 0.0) for outcome in outcomes) for name in WHOLE_GATES
    }
    gates = [Gate(name, sums[name], required) for name, required in WHOLE_GATES.items()]
    return [*gates, Gate("kinds of faults", len(rows), len(FaultRow))]


def show_whole(outcomes: Sequence[RunOutcome], console: Console, *, verbose: bool = False) -> bool:
    """Print each total over all runs that is below its minimum, or every total if verbose.

    Return whether every total reached its minimum.
    """
    gates = whole_gates(outcomes)
    for gate in gates:
        if verbose or not gate.met:
            console.print(f"all runs: {describe_gate(gate)}", highlight=False, soft_wrap=True)
    return all(gate.met for gate in gates)


def show_counts(outcomes: Sequence[RunOutcome], console: Console) -> None:
    """Print how hard the runs hit ddq, as totals of their most important events."""
    totals: Counter[str] = Counter()
    for outcome in outcomes:
        totals.update(outcome.measured)
    names = ("faults verified", "failovers", STRANDED, RECOVERIES, DEPOSED, CANCEL_RACES)
    counts = [f"{totals[name]:,.0f} {name}" for name in names if name in totals]
    if stopped_count := totals["handlers stopped"]:
        counts.append(f"{stopped_count:,.0f} handlers stopped")
    line = f"counted: {', '.join(counts) or 'nothing'}{omissions(outcomes)}"
    console.print(line, highlight=False, soft_wrap=True, markup=False)


def show_unreached(outcomes: Sequence[RunOutcome], console: Console) -> bool:
    """Print the pairs of application feature and rare situation that occurred in no run.

    An example is a snooze whose reply was lost. Return whether any pair is missing.
    """
    reached = {pair for outcome in outcomes for pair in outcome.pairs}
    unreached = [pair for pair in PAIRS if pair not in reached]
    count = f"{len(PAIRS) - len(unreached)} of {len(PAIRS)}"
    console.print(f"all runs: {count} pairs of feature and situation were reached", highlight=False)
    for pair in unreached:
        console.print(f"    not reached: {pair}", highlight=False, soft_wrap=True)
    return bool(unreached)


def exit_code(outcomes: Sequence[RunOutcome]) -> int:
    """Return the exit status of the worst verdict: INVALID, then FAILED, UNKNOWN and VALID."""
    codes = {outcome.exit_code for outcome in outcomes}
    return next((code for code in (1, HARNESS_FAILED, 2) if code in codes), 0)
