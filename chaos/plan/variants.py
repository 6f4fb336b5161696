"""Varies the configuration of ddq by seed. A variant is a run's set of optional features."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path

from chaos.clusters import Ability, NotAvailableError
from chaos.faults import kind
from chaos.faults.model import PROCESS_TARGETS
from chaos.mutants import WITHOUT_TERMS
from chaos.plan.features import FEATURES, ONE_SCHEDULER, REQUEST_AGE_MS, SLOW_COPIES, server_mode
from chaos.plan.plan import NO_TERMS, RunPlan
from chaos.plan.scenarios.catalogue import scenario
from chaos.systems.ddq.options import SystemOptions
from chaos.workloads import LONG_TIMEOUTS

PLAIN = "plain"
FEATURE_SHARE = 1 / 3
SLOW_COPIES_SHARE = 1 / 4


def with_variant(plan: RunPlan, asked: str | None = None) -> RunPlan:
    """Return the plan with the features asked for, or else with those that its seed draws.

    Args:
        asked: names separated by commas, or ``plain``.

    Raises:
        NotAvailableError: a feature does not exist, or cannot be used in this run.
    """
    conflicts = _conflicts(plan)
    if asked is None:
        rng = random.Random(f"variant/{plan.scenario}/{plan.seed}")
        drawn = [name for name in FEATURES if rng.random() < FEATURE_SHARE and not plan.setup]
        if rng.random() < SLOW_COPIES_SHARE and _suits_slow_copies(plan):
            drawn.append(SLOW_COPIES)
        return with_possible_terms(
            replace(plan, variant=tuple(n for n in drawn if n not in conflicts))
        )
    names = () if asked == PLAIN else tuple(asked.split(","))
    known = (*scenario(plan.scenario).features, NO_TERMS)
    for name in names:
        if name not in known:
            choices = ", ".join(known)
            raise NotAvailableError(f"--variant has no {name!r}; give {PLAIN} or some of {choices}")
        if name in conflicts:
            raise NotAvailableError(f"{plan.scenario} cannot run with {name}: {conflicts[name]}")
    return with_possible_terms(replace(plan, variant=names))


def with_possible_terms(plan: RunPlan) -> RunPlan:
    """Add ``no-terms`` if the plan's topology or mutation rules out ``ddq node``."""
    needs = scenario(plan.scenario).needs(plan)
    is_bare = needs.sharded or needs.endpoint or plan.mutation in WITHOUT_TERMS
    return plan.with_terms(False) if is_bare else plan


def _suits_slow_copies(plan: RunPlan) -> bool:
    return SLOW_COPIES in scenario(plan.scenario).features and not (plan.setup or plan.mutation)


def _conflicts(plan: RunPlan) -> dict[str, str]:
    chosen, found = scenario(plan.scenario), {}
    schedules = plan.schedules or [
        chosen.schedule(plan.seed, plan.down_after_ms, plan.mode, lambda *_: True)
    ]
    steps = [step for schedule in schedules for step in schedule.steps]
    kinds = {step.kind for step in steps if step.target in PROCESS_TARGETS}
    if plan.mutation or not chosen.allows_child_processes or kinds - {"kill"}:
        found["processes"] = "its faults or its mutation would reach the parent process only"
    if Ability.GUARD in chosen.abilities:
        found[NO_TERMS] = "its faults need ddq node"
    has_small_disks = any(Ability.FULL_DISK in kind(step.kind).needs for step in steps)
    if has_small_disks and not chosen.ends_by_counts:
        found["large-payloads"] = "they would fill its small disks"
    if (plan.workload or chosen.workload) == LONG_TIMEOUTS.name:
        found["short-retention"] = "its requests wait for longer than the retention"
    return found


def varied(options: SystemOptions, plan: RunPlan, folder: Path) -> SystemOptions:
    """Apply the features that concern servers; chaos/runner/application.py applies the others."""
    short = {"max_request_age_ms": str(REQUEST_AGE_MS)} if "short-retention" in plan.variant else {}
    return replace(
        options,
        durability=server_mode(plan),
        schedulers=1 if ONE_SCHEDULER in plan.variant else options.schedulers,
        settings={**options.settings, **short},
        credentials=folder.absolute() if "tls" in plan.variant else None,
        processes=2 if "processes" in plan.variant else 1,
    )
