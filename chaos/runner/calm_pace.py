"""Chooses how much the traffic of the calm phase is thinned out.

A calm phase that is half spent waiting for a CPU makes the run UNKNOWN. If a deployment nearly
saturates its machine, the calm phase therefore spreads the same traffic over a longer time.
"""

from __future__ import annotations

from pathlib import Path

from chaos.checker.excuses.waits import ProcessorWaits
from chaos.checker.facts.timeline import MS
from chaos.history.waits import read_waits

WORKLOAD_SLOWDOWN, APPLICATION_SLOWDOWN = 5.0, 2.0
"""The usual traffic is always this much slower in the calm phase."""
CLUSTER_STRETCH = 2.0
"""The least stretch of a Cluster, which has three times the data nodes."""
_STRETCHES = ((0.7, 1.0), (0.35, 2.0), (0.0, 3.0))
"""The least share of the time without CPU waits, and the stretch that it gets."""
_MEASURED_MS = 4_000
_SAMPLES_LAG_MS = 500


def needed_stretch(waits: Path, now_ms: int) -> float:
    """Return how many times longer and slower the calm phase must be, by the recent CPU waits.

    Args:
        waits: the run's file of samples, which is still being written.
        now_ms: the wall clock.
    """
    recent = ProcessorWaits(read_waits(waits), now_ms - _SAMPLES_LAG_MS - _MEASURED_MS)
    free_share = recent.free_share(0, _MEASURED_MS * MS)
    return next(stretch for least, stretch in _STRETCHES if free_share >= least)
