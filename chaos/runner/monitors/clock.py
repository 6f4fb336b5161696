"""Notes each step of this machine's wall clock in the history; see chaos/checker/clock_step.py."""

from __future__ import annotations

import asyncio
import time

from chaos.checker.clock_step import CLOCK_STEP, STEP_MIN_MS
from chaos.history.notes import MetricNote
from chaos.history.writer import HistoryWriter

PERIOD_S = 0.25
_READING_MAX_NS = 10_000_000


async def watch_clock(writer: HistoryWriter) -> None:
    """Compare the wall clock with the history's clock until cancelled."""
    before_ms = _offset_ms(writer)
    while True:
        await asyncio.sleep(PERIOD_S)
        offset_ms = _offset_ms(writer)
        if abs(offset_ms - before_ms) > STEP_MIN_MS:
            writer.note("harness", "metric", MetricNote(CLOCK_STEP, offset_ms - before_ms))
        before_ms = offset_ms


def _offset_ms(writer: HistoryWriter) -> int:
    # Read again if this process lost its CPU between the two clocks, which would look like a step.
    while True:
        begin_ns, wall_ns, end_ns = writer.now_ns(), time.time_ns(), writer.now_ns()
        if end_ns - begin_ns < _READING_MAX_NS:
            return (wall_ns - begin_ns) // 1_000_000
