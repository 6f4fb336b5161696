"""The scenario whose deployment, faults and application are all drawn from the seed."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

from chaos.application.generator import Deployed, Design, draw_design
from chaos.application.generator.design import LIMITS
from chaos.faults import KINDS, FaultRow, Mode, kind
from chaos.faults.model import LINK_TARGETS, PROCESS_TARGETS, Topology
from chaos.faults.nemesis import Schedule, Step, draw
from chaos.plan.features import FEATURES, GENERATED_FEATURES, RETENTION_MS, server_mode, topology
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan
from chaos.plan.scenarios.scenario import Possible, Scenario, works_despite
from ddq.client import Durability

_DDQ_TARGETS = PROCESS_TARGETS | LINK_TARGETS
_STORE_KINDS = tuple(
    each
    for each in KINDS
    if not set(each.targets) <= _DDQ_TARGETS and each.row is not FaultRow.OPERATOR
)


@dataclass(frozen=True, slots=True)
class GeneratedScenario(Scenario):
    """A scenario without fixed faults: chaos/plan/generator.py puts the schedules into the plan."""

    features = FEATURES + GENERATED_FEATURES
    # Slow the recorded workload down. A generated run needs more CPU than a scripted one: its
    # application has more topics, and the operator's tasks restart processes.
    rate_share = 0.3
    # If a server had child processes, most faults would reach only the parent.
    allows_child_processes = False
    rests_sentinels = True
    # The plan is generated before the store starts, so it may contain a fault that the store's
    # version does not support, such as a coordinated failover.
    skips_unavailable_faults = True
    plans_ahead = True

    def schedule(self, seed: int, down_after_ms: int, mode: Mode, possible: Possible) -> Schedule:
        """Draw two parallel sequences of faults: in the store, and in ddq and its connections."""
        return draw(
            seed,
            duration_ms=round(self.duration_s * 1_000),
            down_after_ms=down_after_ms,
            mode=mode,
            kinds=_STORE_KINDS,
            possible=possible,
        ).beside(
            draw(
                seed + 1,
                duration_ms=round(self.duration_s * 1_000),
                down_after_ms=down_after_ms,
                mode=mode,
                kinds=KINDS,
                possible=lambda each, target: target in _DDQ_TARGETS and possible(each, target),
            )
        )

    def needs(self, plan: RunPlan) -> Needs:
        """Return the requirements of the plan's faults and topology."""
        steps = [step for schedule in plan.schedules for step in schedule.steps]
        return Needs(
            frozenset(need for step in steps for need in kind(step.kind).needs),
            frozenset(step.target for step in steps) & LINK_TARGETS,
            sharded=topology(plan) is Topology.CLUSTER,
            endpoint=topology(plan) is Topology.ENDPOINT,
        )

    def application(self, plan: RunPlan) -> Design:
        """Draw the application from the plan's seed."""
        steps = (step for schedule in plan.schedules for step in schedule.steps if step.stays)
        # ALL accepts no write while a data node is down, so topics may use ALL only if the fault
        # that is left in place hits no data node.
        serves_all = all(works_despite(Mode.ALL, step.target) for step in steps)
        modes = dict.fromkeys([plan.mode, Mode.ALL] if serves_all else [plan.mode])
        deployed = Deployed(
            [Durability[mode.name] for mode in modes],
            Durability[server_mode(plan).name],
            plan.fsync,
            timedelta(milliseconds=RETENTION_MS) if "short-retention" in plan.variant else None,
        )
        return draw_design(plan.seed, deployed, LIMITS if "limits" in plan.variant else ())

    def required_steps(self) -> list[Step]:
        """Return no steps: the generator draws only faults that the machine and the mode allow."""
        return []
