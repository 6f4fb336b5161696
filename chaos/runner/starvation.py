"""Finds out during a storm whether the checker will set a round aside for lack of CPU."""

from __future__ import annotations

import time
from pathlib import Path

from chaos.checker.excuses.rounds import STARVED_SHARE
from chaos.checker.excuses.waits import ProcessorWaits
from chaos.checker.facts.timeline import MS
from chaos.history.waits import read_recent_waits

_MARGIN = 0.05
"""Only the checker knows which processes a delivery needed, so its share can differ slightly."""


def was_starved(waits: Path, length_ns: int) -> bool:
    """Return whether the servers or the store have mostly waited for a CPU in the last time."""
    since_ms = (time.time_ns() - length_ns) // MS
    recent = ProcessorWaits(read_recent_waits(waits, since_ms), since_ms)
    return recent.delivery_ms(0, length_ns) * MS > (STARVED_SHARE - _MARGIN) * length_ns
