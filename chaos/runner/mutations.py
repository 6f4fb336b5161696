"""``python -m chaos mutations``: seeds each bug, and checks that a run detects it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from rich.console import Console
from rich.table import Table

from chaos.faults import Mode
from chaos.mutants.registry import MUTATIONS, SeededMutation, find_mutation
from chaos.plan.generator import complete, generate, round_seeds
from chaos.plan.plan import RunPlan
from chaos.plan.scenarios.catalogue import EXPLORATORY
from chaos.plan.variants import PLAIN
from chaos.runner.campaign import RunOutcome, run_all, run_one


def found_by(mutation: SeededMutation, outcome: RunOutcome) -> list[str]:
    """Return the promises that the mutation is expected to break and that the run did break.

    A crash, or a different broken promise, does not count as detecting the mutation.
    """
    return sorted(mutation.breaks & set(outcome.broken)) if outcome.verdict == "INVALID" else []


def run_mutations(
    names: Sequence[str], seeds: Iterable[int], cluster: str, out: Console
) -> list[str]:
    """Run each mutation's scenario with each seed, and return the undetected mutations.

    Args:
        names: the mutations to run; all if empty.

    Raises:
        ValueError: there is no such mutation.
    """
    chosen = [find_mutation(name) for name in names] or list(MUTATIONS.values())
    found = [
        (mutation, _search(mutation, seed, cluster, out)) for mutation in chosen for seed in seeds
    ]
    _show(found, out)
    surviving = sorted(
        {mutation.name for mutation, outcome in found if not found_by(mutation, outcome)}
    )
    if surviving:
        out.print(f"[red]surviving mutants[/]: {', '.join(surviving)}")
    return surviving


def _search(mutation: SeededMutation, seed: int, cluster: str, out: Console) -> RunOutcome:
    """Run the mutation's scenario, and return the outcome of the last run.

    If that is the generated scenario, try up to twelve generated runs (two sets of six seeds, each
    covering every topology and class of faults), and stop at the first INVALID one.
    """
    plan = _plan(mutation, seed, cluster)
    if mutation.scenario != EXPLORATORY.name:
        return run_one(complete(plan, variant=",".join(plan.variant) or PLAIN), out)
    seeds = [*round_seeds(seed), *round_seeds(seed + 1)]
    return run_all([generate(replace(plan, seed=each)) for each in seeds], out, fail_fast=True)[-1]


def _plan(mutation: SeededMutation, seed: int, cluster: str) -> RunPlan:
    plan = RunPlan(
        mutation.scenario,
        seed,
        Mode[mutation.mode.name],
        duration_s=mutation.duration_s,
        cluster=cluster,
        workload=mutation.workload,
        mutation=mutation.name,
        variant=mutation.variant,
    )
    return plan if mutation.rate is None else replace(plan, rate=mutation.rate)


def _show(found: Sequence[tuple[SeededMutation, RunOutcome]], out: Console) -> None:
    table = Table("mutation", "scenario", "mode", "found by", "seconds", "run", box=None)
    for mutation, outcome in found:
        by = " ".join(found_by(mutation, outcome)) or f"[red]not found ({outcome.verdict})[/]"
        table.add_row(
            mutation.name,
            mutation.scenario,
            mutation.mode.name.lower(),
            by,
            f"{outcome.seconds:.0f}",
            outcome.folder,
        )
    out.print(table)


__all__ = ["found_by", "run_mutations"]
