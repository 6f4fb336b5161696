"""Turns a scenario into an ``Experiment``: a workload, gates and a function that injects faults.

As in Jepsen, that function is called the *nemesis*. It plays *schedules*, timed lists of faults.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Iterable

from chaos.checker.excuses import calm
from chaos.clusters import ClusterError
from chaos.clusters.process import SentinelCluster
from chaos.clusters.resp import ReplyError
from chaos.faults import kind
from chaos.faults.nemesis import Schedule, play
from chaos.plan.features import FIVE_HOSTS
from chaos.plan.plan import RunPlan
from chaos.plan.preflight import left_out
from chaos.plan.scenarios.catalogue import scenario
from chaos.plan.scenarios.scenario import SCHEDULES_FOR_FAILOVERS_MAX_COUNT, Scenario
from chaos.runner.application import application_gates
from chaos.runner.errors import leaves
from chaos.runner.lifecycle import Driver, Timing
from chaos.runner.sentinel_rest import rest_sentinels
from chaos.runner.session import Experiment, RecordedSession
from chaos.runner.storm import play_storm
from chaos.workloads import WORKLOADS

TIMING = Timing(before_s=1.0, after_s=1.0)
SERVED_SHARE = 0.95
OPERATIONS_SHARE = 0.3
"""The fraction of the planned operations (rate times duration) that a run must complete. It is
low because faults and a slow machine reduce the rate."""
FIVE_HOSTS_RATE_SHARE = 0.5
"""Five hosts leave two cores little time for traffic, and a round without CPU is not judged."""
_FAILOVER_SEEN_S = 5.0


def scenario_experiment(plan: RunPlan) -> Experiment:
    """Return the workload, gates and fault-injecting function for the plan's scenario.

    Raises:
        NotAvailableError: there is no such scenario.
    """
    chosen = scenario(plan.scenario)
    return Experiment(
        title=f"{plan.name}: {chosen.guards}",
        driver=nemesis(plan, chosen),
        workload=WORKLOADS[plan.workload or chosen.workload],
        gates=required_gates(plan, chosen),
        timing=TIMING,
        needs=chosen.needs(plan),
        end_to_end=True,
        calm=True,
        all_retry=chosen.application(plan) is None,
        rate_share=chosen.rate_share * (FIVE_HOSTS_RATE_SHARE if FIVE_HOSTS in plan.variant else 1),
        left_out=left_out(plan),
    )


def required_gates(plan: RunPlan, chosen: Scenario) -> dict[str, float]:
    """Return the minimum counts below which the run proves too little to be VALID."""
    length_s = max(plan.duration_s, chosen.duration_s)
    return {
        "operations": round(plan.rate * chosen.rate_share * length_s * OPERATIONS_SHARE),
        "faults verified": 1,
        "operations during faults": 10,
        "served share when healthy": SERVED_SHARE,
        **({"failovers": chosen.failovers} if chosen.failovers else {}),
        **calm.GATES,
        **application_gates(plan),
        **chosen.gates,
    }


def nemesis(plan: RunPlan, chosen: Scenario) -> Driver[RecordedSession]:
    """Return the function that injects the scenario's faults, one schedule after another.

    It plays at least one schedule, and continues until the plan's duration has passed and the
    required failovers have happened. If the plan has its own schedules, as in a replay or a
    generated run, it plays all of them instead.
    """

    async def drive(session: RecordedSession) -> None:
        began_s = time.monotonic()
        for schedule in await _schedules(plan, chosen, session):
            session.begin_schedule(schedule)
            if any(kind(step.kind).last for step in schedule.steps):
                continue
            early: list[str] = []
            try:
                if chosen.rests_sentinels and session.played[1:]:
                    await rest_sentinels(session)
                context = session.deployment.context
                if chosen.ends_by_counts:
                    await play_storm(session, schedule)
                else:
                    await play(schedule, context, session.faults.record, session.staying)
            except* (ClusterError, ReplyError, OSError) as errors:
                early = [f"the faults ended early: {error}" for error in leaves(errors)]
            session.problems += early
            if early or session.has_lost_writes:
                break
            if plan.schedules:
                continue
            if session.faults.staying:
                break
            if time.monotonic() - began_s < plan.duration_s:
                continue
            is_last = len(session.played) >= SCHEDULES_FOR_FAILOVERS_MAX_COUNT
            if is_last or await session.sees_failovers(chosen.failovers, _FAILOVER_SEEN_S):
                break

    return drive


async def _schedules(
    plan: RunPlan, chosen: Scenario, session: RecordedSession
) -> Iterable[Schedule]:
    """Return the schedules to play, without unavailable faults if the scenario skips those."""
    if not (plan.schedules and chosen.skips_unavailable_faults):
        return chosen.schedules(plan)
    deployment = session.deployment
    cluster = deployment.cluster
    coordinates = not isinstance(cluster, SentinelCluster) or await cluster.can_coordinate()

    @functools.cache
    def possible(name: str, target: str) -> bool:
        why = kind(name).unavailable(deployment.context, target)
        if name == "failover" and not coordinates:
            why = "a coordinated failover needs Valkey 9"
        if why is not None:
            session.leave_out(f"{name} {target}", why)
        return why is None

    kept = (each.only(lambda step: possible(step.kind, step.target)) for each in plan.schedules)
    return [each for each in kept if each.steps]


__all__ = ["nemesis", "required_gates", "scenario_experiment"]
