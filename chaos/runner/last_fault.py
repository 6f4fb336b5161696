"""Injects a fault that destroys data.

Such a fault comes last in a run, after the store's journal and final state have been saved, because
the checker needs both to judge the history.
"""

from __future__ import annotations

import msgspec

from chaos.clusters import ClusterError
from chaos.clusters.resp import ReplyError
from chaos.faults import FaultContext, kind
from chaos.faults.nemesis import FaultEvent, FaultPhase, Schedule, play
from chaos.history.run_folder import Loss
from chaos.runner.errors import leaves


def is_last(schedule: Schedule) -> bool:
    """Return whether the schedule destroys data, and must therefore be played last."""
    return any(kind(step.kind).last for step in schedule.steps)


async def play_last(schedule: Schedule, context: FaultContext, problems: list[str]) -> Loss | None:
    """Play the schedule and return the observed loss, or add the failure to ``problems``."""
    events: list[FaultEvent] = []
    try:
        await play(schedule, context, events.append)
    except* (ClusterError, ReplyError, OSError) as errors:
        problems += [f"the last fault ended early: {error}" for error in leaves(errors)]
    for event in events:
        if event.phase is FaultPhase.VERIFIED:
            return msgspec.convert(event.evidence, Loss)
        if event.phase in {FaultPhase.NOT_AVAILABLE, FaultPhase.DID_NOT_HAPPEN}:
            problems.append(f"{event.step.kind} did not happen: {event.evidence['why']}")
    return None
