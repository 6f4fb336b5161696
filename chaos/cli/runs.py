"""The commands that run something: run, smoke, drills, full, nightly, replay."""

from __future__ import annotations

import math
import os
import random
from dataclasses import replace
from itertools import chain, filterfalse, zip_longest
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from chaos.checker.verdict import Verdict
from chaos.cli.options import (
    ClusterKind,
    DdqConfig,
    DownAfter,
    Duration,
    Minutes,
    MutationName,
    Rate,
    SavedCluster,
    Seed,
    SentinelConfig,
    StoreConfig,
    Verbose,
    WorkloadName,
)
from chaos.clusters import SIMULATE
from chaos.drills.catalogue import DRILL_PAIRS
from chaos.faults import Mode
from chaos.history.run_folder import Run
from chaos.plan.features import FEATURES, GENERATED_FEATURES, STORM_FEATURES
from chaos.plan.generator import ROUND, complete, generate, round_seeds, with_quick_cluster
from chaos.plan.plan import NO_TERMS, RunPlan, read_plan
from chaos.plan.preflight import LEFT_OUT, left_out, untestable
from chaos.plan.scenarios.catalogue import (
    CORE,
    EXPLORATORY,
    ON_PLAIN_SENTINEL,
    REGRESSION,
    SMOKE,
    STORM,
    scenario,
)
from chaos.plan.scenarios.scenario import DEFAULT_MODE
from chaos.plan.user_config import Setup, read_setup
from chaos.plan.variants import with_possible_terms, with_variant
from chaos.runner.campaign import exit_code, run_all, show_counts, show_unreached, show_whole
from chaos.runner.deployment import choose_backend
from chaos.runner.drills import run_drills
from chaos.runner.folders import RUNS

Durability = Annotated[
    Mode | None,
    typer.Option(help="Durability of the topics. Default: quorum."),
]
Fsync = Annotated[bool, typer.Option("--fsync", help="Give the topics the option fsync.")]
FailFast = Annotated[bool, typer.Option("--fail-fast", help="Stop after the first INVALID run.")]
Variant = Annotated[
    str | None,
    typer.Option(
        help=f"Features to enable: plain for none, or some of {', '.join(FEATURES)}. Default: "
        f"chosen by the seed. {NO_TERMS} runs bare servers with Sentinels, without ddq node. "
        "The scenario exploratory also accepts "
        f"{', '.join(GENERATED_FEATURES)}, and storm {', '.join(STORM_FEATURES)}."
    ),
]

DEFAULTS = RunPlan("", 0, DEFAULT_MODE)
NIGHTLY_ROUNDS = 10
ROUNDS_FOR_ALL_PAIRS = 2
"""After this many rounds, a pair of feature and situation that no run reached is a failure."""
LEGEND = """\
Each run injects faults under traffic, then checks the recorded history against ddq's promises.
  verdict   valid: every promise held; invalid: one was broken; unknown: too little evidence
  excused   share of the run in which faults suspended the limit on lateness
  recovery  longest wait for a confirmed write after a round's faults, or with a usable master
"""


def _plans(
    names: tuple[str, ...] | list[str], durability: Mode | None, template: RunPlan, out: Console
) -> list[RunPlan]:
    """One for each scenario, in its mode; says which have none."""
    plans = []
    if durability is None and template.mode is not DEFAULT_MODE:
        durability = template.mode
    for name in names:
        mode = scenario(name).mode(durability)
        if mode is None:
            out.print(
                f"{name}: skipped, because no durability level promises to survive its faults; "
                "`make durability-matrix` measures them"
            )
            continue
        plans.append(replace(template, scenario=name, mode=mode))
    _warn_untestable(plans, "cannot be VALID", out)
    for storm in (plan for plan in plans if plan.scenario == STORM.name):
        for what in left_out(storm):
            out.print(LEFT_OUT + what, highlight=False, soft_wrap=True, markup=False)
    return plans


def _round(template: RunPlan, number: int, durability: Mode | None) -> list[RunPlan]:
    """Return the generated runs of one round."""
    return [
        generate(replace(template, scenario=EXPLORATORY.name, seed=seed), durability)
        for seed in round_seeds(number)
    ]


def default_plans(
    template: RunPlan, durability: Mode | None, out: Console, *, quick_cluster: bool = True
) -> list[RunPlan]:
    """Return the runs of `make chaos-full`: one generated round, and the default scenarios."""
    named = [with_variant(plan) for plan in _plans(CORE, durability, template, out)]
    generated = _round(template, template.seed, durability)
    return [*(map(with_quick_cluster, generated) if quick_cluster else generated), *named]


def named_plans(
    names: list[str], template: RunPlan, out: Console, durability: Mode | None = None
) -> list[RunPlan]:
    """Return one run of each of these scenarios."""
    return [complete(plan, durability) for plan in _plans(names, durability, template, out)]


def _warn_untestable(plans: list[RunPlan], consequence: str, out: Console) -> None:
    affected: dict[str, set[str]] = {}
    for plan in plans:
        for what in untestable(plan):
            affected.setdefault(what, set()).add(plan.scenario)
    for what, names in affected.items():
        line = f"cannot test {what}, so these {consequence}: {', '.join(sorted(names))}"
        out.print(line, style="yellow", highlight=False, soft_wrap=True)
    if affected:
        out.print(SIMULATE, highlight=False, soft_wrap=True)


def _with_setup(plan: RunPlan, setup: Setup, out: Console) -> RunPlan:
    """Return the plan with the durability and the timeouts of an operator's files."""
    unused = f"; not used: {', '.join(setup.dropped)}" if setup.dropped else ""
    line = f"testing your settings, on 3 data nodes and 3 Sentinels{unused}"
    out.print(line, highlight=False, soft_wrap=True, markup=False)
    if setup.sentinel:
        plan = replace(plan, down_after_ms=setup.sentinel["down-after-milliseconds"])
    if setup.ddq:
        plan = replace(
            plan,
            mode=Mode(setup.ddq["durability"]),
            fsync=plan.fsync or setup.ddq["fsync"],
            leader_lease_ms=setup.ddq["leader_lease_ms"],
        )
    return replace(plan, setup=setup)


def new_template(
    out: Console,
    *,
    seed: int | None,
    cluster: str | None,
    rate: float,
    down_after_ms: int,
    duration: float = 0.0,
    fsync: bool = False,
    workload: str = "",
    mutation: str = "",
    setup: Setup | None = None,
) -> RunPlan:
    """What all runs of a command have in common; prints the backend and the seed."""
    kind, why = choose_backend(cluster)
    number = random.SystemRandom().randrange(1_000_000) if seed is None else seed
    out.print(f"{why}; seed {number}", highlight=False, soft_wrap=True)
    plan = replace(
        DEFAULTS,
        seed=number,
        duration_s=duration,
        rate=rate,
        fsync=fsync,
        cluster=kind,
        down_after_ms=down_after_ms,
        workload=workload,
        mutation=mutation,
    )
    return _with_setup(plan, setup, out) if setup else plan


def run(  # noqa: PLR0917 - typer calls it by name
    scenarios: Annotated[
        list[str], typer.Argument(help="Scenario names; see chaos/plan/scenarios/catalogue.py.")
    ],
    seed: Seed = None,
    duration: Duration = 0.0,
    rate: Rate = DEFAULTS.rate,
    durability: Durability = None,
    fsync: Fsync = False,
    cluster: ClusterKind = None,
    down_after_ms: DownAfter = DEFAULTS.down_after_ms,
    workload: WorkloadName = "",
    mutation: MutationName = "",
    seeds: Annotated[
        int, typer.Option(min=1, help="Number of consecutive seeds to run each scenario with.")
    ] = 1,
    config: DdqConfig = None,
    store_config: StoreConfig = None,
    sentinel_config: SentinelConfig = None,
    verbose: Verbose = False,
    variant: Variant = None,
) -> None:
    """Run the named fault scenarios, and check the history of each."""
    out = Console()
    template = new_template(
        out,
        seed=seed,
        cluster=cluster,
        rate=rate,
        down_after_ms=down_after_ms,
        duration=duration,
        fsync=fsync,
        workload=workload,
        mutation=mutation,
        setup=read_setup(config, store_config, sentinel_config),
    )
    plans = _plans(scenarios, durability, template, out)
    every = [
        complete(replace(plan, seed=plan.seed + n), durability, variant)
        for n in range(seeds)
        for plan in plans
    ]
    outcomes = run_all(every, out, verbose=verbose)
    if STORM.name in scenarios:
        show_counts(outcomes, out)
    raise typer.Exit(exit_code(outcomes))


def smoke(  # noqa: PLR0917 - typer calls it by name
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
) -> None:
    """Run a small set of key scenarios, in about 90 seconds."""
    out = Console()
    template = new_template(
        out,
        seed=seed,
        cluster=cluster,
        rate=rate,
        down_after_ms=down_after_ms,
        fsync=fsync,
        setup=read_setup(config, store_config, sentinel_config),
    )
    plans = [with_variant(plan) for plan in _plans(SMOKE, durability, template, out)]
    raise typer.Exit(exit_code(run_all(plans, out, verbose=verbose)))


def drills(
    words: Annotated[
        list[str] | None, typer.Argument(help="Play only the pairs whose names have these words.")
    ] = None,
    mutation: MutationName = "",
    verbose: Annotated[
        bool, typer.Option("--verbose", "-v", help="Print every pair and every failure.")
    ] = False,
) -> None:
    """Check ddq's recovery from store errors and outages, in virtual time."""
    pairs = [pair for pair in DRILL_PAIRS if all(word in pair for word in words or ())]
    if not pairs:
        raise typer.BadParameter("no pair has all these words; `drills -v` lists the pairs")
    raise typer.Exit(run_drills(Console(), mutation, pairs=pairs, verbose=verbose).exit_code)


def every(  # noqa: PLR0917 - typer calls it by name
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
    """Run the drills, six random fault schedules and the default scenarios, in about 15 minutes."""
    out = Console()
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
    asks_for_containers = cluster == "docker" or bool(os.environ.get("STORE"))
    plans = default_plans(template, durability, out, quick_cluster=not asks_for_containers)
    out.print(LEGEND, highlight=False, soft_wrap=True)
    drilled = run_drills(out, mutation)
    if fail_fast and drilled.verdict == "INVALID":
        raise typer.Exit(drilled.exit_code)
    outcomes = run_all(plans, out, verbose=verbose, fail_fast=fail_fast)
    if len(outcomes) == len(plans):
        show_unreached(outcomes, out)
    met = len(outcomes) < len(plans) or show_whole(outcomes, out, verbose=verbose)
    raise typer.Exit(exit_code([drilled, *outcomes]) or (0 if met else Verdict.UNKNOWN.exit_code))


def nightly(  # noqa: PLR0917 - typer calls it by name
    seed: Seed = None,
    rate: Rate = DEFAULTS.rate,
    cluster: ClusterKind = None,
    down_after_ms: DownAfter = DEFAULTS.down_after_ms,
    resume: Annotated[
        Path,
        typer.Option(
            help="File that records finished runs. With the same file and seed, they are skipped."
        ),
    ] = RUNS / "nightly.jsonl",
    scenario: Annotated[
        str, typer.Option(help="Run only these scenarios, separated by commas.")
    ] = "",
    durability: Durability = None,
    minutes: Minutes = math.inf,
    skip: Annotated[str, typer.Option(help="Scenarios to leave out, separated by commas.")] = "",
    verbose: Verbose = False,
) -> None:
    """Run the default scenarios, then alternate random fault schedules and other scenarios.

    Each scenario runs at every durability level that promises to survive its faults. The seed sets
    the order. After twelve random schedules, every feature must have met every situation.
    """
    out = Console()
    template = new_template(out, seed=seed, cluster=cluster, rate=rate, down_after_ms=down_after_ms)
    plans = [
        replace(template, scenario=each.name, mode=mode, fsync=fsync)
        for each in REGRESSION
        for mode in sorted(each.modes)
        for fsync in ((False, True) if mode is Mode.ALL else (False,))
    ]
    # Another seed gives these runs names of their own.
    without_terms = replace(template, seed=template.seed + 1).with_terms(False)
    plans += [replace(without_terms, scenario=name) for name in ON_PLAIN_SENTINEL]
    for number in range(NIGHTLY_ROUNDS):
        plans += _round(template, template.seed * NIGHTLY_ROUNDS + number, None)
    names = {plan.scenario for plan in plans}
    only, skipped = ({*text.split(",")} - {""} for text in (scenario, skip))
    if unknown := (only | skipped) - names:
        raise typer.BadParameter(f"no scenario is called {min(unknown)!r}")
    wanted = (only or names) - skipped
    plans = [plan for plan in plans if plan.scenario in wanted and durability in {None, plan.mode}]
    _warn_untestable(plans, "are left out", out)
    possible = _nightly_order([plan for plan in plans if not untestable(plan)], template.seed)
    if plans and not possible:
        raise typer.Exit(Verdict.UNKNOWN.exit_code)
    outcomes = run_all(
        possible,
        out,
        resume=resume,
        verbose=verbose,
        budget_s=60 * minutes,
        required_count=sum(map(_is_default, possible)) + 1,
    )
    generated_count = sum(plan.scenario == EXPLORATORY.name for plan in possible[: len(outcomes)])
    has_gaps = bool(generated_count) and show_unreached(outcomes, out)
    is_incomplete = has_gaps and generated_count >= ROUNDS_FOR_ALL_PAIRS * ROUND
    raise typer.Exit(exit_code(outcomes) or (Verdict.UNKNOWN.exit_code if is_incomplete else 0))


def _is_default(plan: RunPlan) -> bool:
    usual = plan.mode is scenario(plan.scenario).mode(None) and not plan.fsync
    return plan.scenario in CORE and usual and plan.has_terms


def _nightly_order(plans: list[RunPlan], seed: int) -> list[RunPlan]:
    generated = [plan for plan in plans if plan.scenario == EXPLORATORY.name]
    named = [
        with_possible_terms(with_variant(plan).with_terms(plan.has_terms))
        for plan in plans
        if plan.scenario != EXPLORATORY.name
    ]
    random.Random(seed).shuffle(named)
    default, others = filter(_is_default, named), filterfalse(_is_default, named)
    return [*default, *filter(None, chain.from_iterable(zip_longest(generated, others)))]


def replay(
    folder: Annotated[Path, typer.Argument(help="Folder of a saved run.")],
    durability: Durability = None,
    verbose: Verbose = False,
    cluster: SavedCluster = None,
    terms: Annotated[
        bool | None,
        typer.Option(help="Whether the store has terms. Default: the same as in the saved run."),
    ] = None,
) -> None:
    """Repeat a saved run with the same faults, seed and settings."""
    plan = read_plan(Run(folder).schedule)
    plan = replace(plan, mode=durability or plan.mode, cluster=cluster or plan.cluster)
    choose_backend(plan.cluster)
    if terms is not None:
        plan = with_possible_terms(plan.with_terms(terms))
    raise typer.Exit(exit_code(run_all([plan], Console(), verbose=verbose)))


def mutations(
    names: Annotated[
        list[str] | None, typer.Argument(help="Names of the mutations. Default: all.")
    ] = None,
    runs: Annotated[
        int, typer.Option(min=1, help="Runs per mutation, with consecutive seeds.")
    ] = 1,
    seed: Annotated[int, typer.Option(help="Seed of the first run.")] = 1,
    cluster: ClusterKind = None,
) -> None:
    """Insert deliberate bugs into ddq, one at a time, and check that a run detects each."""
    # Late: a run of ddq as it is must not load its server.
    from chaos.runner.mutations import run_mutations  # noqa: PLC0415

    out = Console()
    kind, why = choose_backend(cluster)
    out.print(why, highlight=False, soft_wrap=True)
    try:
        surviving = run_mutations(names or [], range(seed, seed + runs), kind, out)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None
    raise typer.Exit(1 if surviving else 0)


def register(app: typer.Typer, epilog: str) -> None:
    """Adds them to the program."""
    app.command(epilog=epilog)(run)
    app.command(epilog=epilog)(smoke)
    app.command(epilog=epilog)(drills)
    app.command(name="full", epilog=epilog)(every)
    app.command(name="all", epilog=epilog, help="The same as `full`.")(every)
    app.command(epilog=epilog)(nightly)
    app.command(epilog=epilog)(replay)
    app.command(epilog="Exit status: 0 every bug was detected, 1 a bug went undetected.")(mutations)
