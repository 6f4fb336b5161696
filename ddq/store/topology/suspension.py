"""Measures suspensions of this machine, which the event loop's clock does not show."""

from __future__ import annotations

import time

SUSPENSION_MIN_S = 0.05
"""Less is the time between the reading of two clocks."""


def suspended_s() -> float:
    """Return the total time this machine has been suspended, or 0 if unknown."""
    if not hasattr(time, "CLOCK_BOOTTIME"):
        return 0.0
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)
