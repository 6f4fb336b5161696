"""Finds the calm phase of a run: the time after recovery in which no fault excuses anything."""

from __future__ import annotations

from itertools import pairwise

from chaos.checker.facts.spans import Interval
from chaos.checker.facts.timeline import Timeline
from chaos.history.reader import History

CALM = "calm"
"""The name of the phase in the history."""
CALM_S = 10.0
FREE_SHARE = "share of the calm without CPU waits"
"""CPU waits are subtracted from lateness, so a machine with too many of them proves nothing."""
GATES = {"seconds of calm": CALM_S, "waits judged in the calm": 50.0, FREE_SHARE: 0.5}


def calm_span(history: History, timeline: Timeline) -> Interval:
    """Return the run's fault-free calm phase, or an empty interval if it had none.

    The phase does not count if it contains a failover that the harness did not cause, as on an
    overloaded machine. The run then lacks the required CALM_S, and its verdict is UNKNOWN.
    """
    phases = [note for note in history.notes if note.op == "phase"]
    for note, following in pairwise(phases):
        span = note.time_ns, following.time_ns
        if note.value.phase == CALM and not any(
            span[0] <= at_ns <= span[1] for at_ns in timeline.failovers_ns
        ):
            return span
    return 0, 0
