"""Notices that ddq rejects requests because its store has lost confirmed writes."""

from __future__ import annotations

import asyncio

from chaos.systems.protocol import System

PERIOD_S = 2.0
LASTING_COUNT = 2
"""The count of ROLLBACK_DETECTED errors must rise in this many consecutive periods. A deposed
master causes a single such error, whereas a real loss keeps causing new ones."""


async def lasting_rollback(system: System) -> None:
    """Return once the servers have reported ROLLBACK_DETECTED in consecutive periods."""
    before, rising_count = await system.rollback_errors(), 0
    while rising_count < LASTING_COUNT:
        await asyncio.sleep(PERIOD_S)
        now = await system.rollback_errors()
        is_rising = any(count > before.get(name, count) for name, count in now.items())
        before, rising_count = now, rising_count + 1 if is_rising else 0
