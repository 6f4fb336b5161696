"""The short set: the simulation, the drills, one storm and a brief outbox run."""

from __future__ import annotations

import typer
from rich.console import Console

from chaos.cli.options import (
    ClusterKind,
    DdqConfig,
    DownAfter,
    MutationName,
    Rate,
    Seed,
    SentinelConfig,
    StoreConfig,
    Verbose,
)
from chaos.cli.outbox import play_outbox_run
from chaos.cli.runs import DEFAULTS, LEGEND, Durability, FailFast, Fsync, named_plans, new_template
from chaos.cli.simulate import SEEDS_COUNT
from chaos.clusters import ClusterError
from chaos.plan.scenarios.catalogue import STORM
from chaos.plan.user_config import read_setup
from chaos.runner.campaign import RunOutcome, exit_code, run_one, show_counts
from chaos.runner.drills import run_drills
from chaos.runner.errors import leaves
from chaos.runner.folders import RUNS
from chaos.runner.simulation import started_simulation
from chaos.simulation.request import Request
from ddq.errors import DdqError


def short(
    *,
    seed: Seed = None,
    rate: Rate = DEFAULTS.rate,
    durability: Durability = None,
    fsync: Fsync = False,
    cluster: ClusterKind = None,
    down_after_ms: DownAfter = DEFAULTS.down_after_ms,
    config: DdqConfig = None,
    store_config: StoreConfig = None,
    sentinel_config: SentinelConfig = None,
    verbose: Verbose = False,
    mutation: MutationName = "",
    fail_fast: FailFast = False,
) -> None:
    """Run the simulation, the drills, a storm and a brief outbox run.

    The simulation takes only the seed and the mutation, and the outbox run only the seed.
    """
    out = Console(highlight=False, soft_wrap=True)
    template = new_template(
        out,
        seed=seed,
        cluster=cluster,
        rate=rate,
        down_after_ms=down_after_ms,
        fsync=fsync,
        mutation=mutation,
        setup=read_setup(config, store_config, sentinel_config),
    )
    (storm,) = named_plans([STORM.name], template, out, durability)
    out.print(LEGEND)
    # The simulation takes one core. Only the storm judges real times, so it runs alone.
    first_seed = SEEDS_COUNT * template.seed  # Consecutive runs share no simulation.
    request = Request(first_seed, SEEDS_COUNT, mutation=mutation, processes_count=1)
    with started_simulation(request) as finish:
        outcomes = [run_drills(out, mutation)]
        if not (fail_fast and _has_invalid(outcomes)):
            outcomes.append(_outbox_outcome(template.seed, out))
        outcomes.insert(0, finish(out))
    if not (fail_fast and _has_invalid(outcomes)):
        outcomes.insert(2, run_one(storm, out, verbose=verbose))
    verdicts = (
        f"{each.name} {each.verdict}{f' ({each.harm})' if each.harm else ''}" for each in outcomes
    )
    out.print(f"\n{', '.join(verdicts)}; reports are in {RUNS}")
    show_counts(outcomes, out)
    raise typer.Exit(exit_code(outcomes))


def _has_invalid(outcomes: list[RunOutcome]) -> bool:
    return any(each.verdict == "INVALID" for each in outcomes)


def _outbox_outcome(seed: int, out: Console) -> RunOutcome:
    """Play the outbox run. If it cannot be carried out, the other verdicts must still count."""
    verdict = "FAILED"
    try:
        verdict = play_outbox_run(seed, brief=True).name
    except* (ClusterError, DdqError, OSError) as errors:
        for error in leaves(errors):
            out.print(f"the outbox run failed: {error}", markup=False)
    return RunOutcome("outbox", verdict)
