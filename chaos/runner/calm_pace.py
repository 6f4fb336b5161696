"""Chooses how much the traffic of the calm phase is thinned out.

A calm phase that is half spent waiting for a CPU makes the run UNKNOWN. If the machine has few
cores to spare, or slow cores, the calm phase therefore spreads the same traffic over a longer time.
The run's own CPU use and waits play no part, or a less efficient ddq would get an easier test.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from statistics import fmean

from chaos.history.waits import WaitSample, read_waits

WORKLOAD_SLOWDOWN, APPLICATION_SLOWDOWN = 5.0, 2.0
"""The usual traffic is always this much slower in the calm phase."""
CLUSTER_STRETCH = 2.0
"""The least stretch of a store with more than three data nodes: a Cluster, or five hosts."""
GENERATED_DEMAND = 1.5
"""A generated application has about ten topics, and its calm phase also stops processes."""
_STRETCHES = ((2.25, 1.0), (0.9, 2.0), (0.0, 3.0))
"""The least number of cores that are available to the run, and the stretch that it gets.

The usual calm needs up to 1.5 cores. On a shared host, the same traffic can cost half as much again
while the probe's loop hardly slows down, so two cores are too few for it.
"""
_MEASURED_MS = 4_000
_WHOLE_CORE_STEP_NS = 55
"""A step of the probe's loop on an unshared Xeon core of 2.0 GHz, with Debian's Python 3.11."""


def needed_stretch(waits: Path, now_ms: int, demand: float = 1.0) -> float:
    """Return how many times longer and slower the calm phase must be, by the available cores.

    Args:
        waits: the run's file of samples, which is still being written.
        now_ms: the wall clock.
        demand: how many times more cores the run needs than a run of the simple application.
    """
    samples = read_waits(waits)
    recent = [
        sample.spare_cores
        for sample in samples
        if sample.spare_cores is not None and sample.at_ms >= now_ms - _MEASURED_MS
    ]
    if not recent:
        return 1.0
    cores = fmean(recent) * _core_speed(samples)
    return next(stretch for least, stretch in _STRETCHES if cores >= least * demand)


def _core_speed(samples: Sequence[WaitSample]) -> float:
    """Return the fraction of a whole core that a core of this machine is worth.

    The speed of a shared core changes within seconds, so the result is the speed that the cores
    reached during three quarters of the whole run.
    """
    steps_ns = sorted(sample.loop_step_ns for sample in samples if sample.loop_step_ns)
    if not steps_ns:
        return 1.0
    return min(1.0, _WHOLE_CORE_STEP_NS / steps_ns[len(steps_ns) * 3 // 4])
