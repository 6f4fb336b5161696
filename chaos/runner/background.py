"""Runs a long computation without blocking the event loop, whose clients are being timed."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

SWITCH_INTERVAL_S = 0.0002
"""While the thread computes, the event loop waits up to this long for the GIL after each system
call. With Python's default of 5 ms, those waits would add to the measured latencies."""


async def in_background(function: Callable[..., T], *args: object) -> T:
    """Call a function in a thread. Blocking the loop would delay replies and make ddq look late."""
    before_s = sys.getswitchinterval()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    try:
        return await asyncio.to_thread(function, *args)
    finally:
        sys.setswitchinterval(before_s)
