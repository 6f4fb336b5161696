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
"""The name of a gate. CPU waits are subtracted from lateness, so a run that mostly waited for a CPU
would pass however late its tasks were."""
GATES = {"seconds of calm": CALM_S, "waits judged in the calm": 50.0, FREE_SHARE: 0.5}


def calm_span(history: History, timeline: Timeline) -> Interval:
    """Return the run's fault-free calm phase, or an empty interval if it had none.

    The harness causes no failover in this phase, but an overloaded machine can. A phase with a
    failover does not count, so the run misses the gate "seconds of calm" and is UNKNOWN.
    """
    phases = [note for note in history.notes if note.op == "phase"]
    for note, following in pairwise(phases):
        span = note.time_ns, following.time_ns
        if note.value.phase == CALM and not any(
            span[0] <= at_ns <= span[1] for at_ns in timeline.failovers_ns
        ):
            return span
    return 0, 0
