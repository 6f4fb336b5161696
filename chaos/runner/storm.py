"""Plays a storm until it has caused enough failovers and deposed enough schedulers."""

from __future__ import annotations

import time

from chaos.checker.gates import DEPOSED
from chaos.faults.nemesis import Schedule, play
from chaos.plan.scenarios.catalogue import STORM
from chaos.runner.sentinel_rest import until_elections_end
from chaos.runner.session import RecordedSession

LONGEST = 240
"""The time after which a storm ends even without its counts, in multiples of down-after."""


async def play_storm(session: RecordedSession, schedule: Schedule) -> None:
    """Play as much of the schedule as the run needs, and save that part for a replay.

    Raises:
        ClusterError: a node did not rejoin the store, or an election did not end.
    """
    plan, began_s = session.plan, time.monotonic()
    # Without Toxiproxy, more time would not depose a scheduler.
    deposed_count = STORM.gates[DEPOSED] if session.deployment.context.links else 0

    def is_over() -> bool:
        if session.has_lost_writes:
            return True
        took_s = time.monotonic() - began_s
        if schedule.seed is None or took_s < max(plan.duration_s, STORM.duration_s):
            return False
        # The last failover may not have a confirmed write after it yet, so one more is needed.
        return took_s > LONGEST * plan.down_after_ms / 1_000 or (
            session.failovers_count > STORM.failovers
            and session.faults.verified["depose"] >= deposed_count
        )

    context = session.deployment.context
    played = await play(schedule, context, session.faults.record, is_over=is_over)
    session.played.pop()
    # A schedule without a seed is played to its end.
    session.begin_schedule(Schedule(played.tracks, played.down_after_ms))
    # A Sentinel in TILT resumes its election up to 30 s later, which would disturb the calm phase.
    await until_elections_end(session.sentinel)
