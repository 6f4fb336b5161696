"""An event loop that never sleeps: its clock jumps to the next timer."""

from __future__ import annotations

import asyncio
import selectors

_ITERATION_S = 0.000_1
"""Each iteration of the event loop takes this long, so that a busy loop reaches a timeout too."""


class _SkippingSelector(selectors.SelectSelector):
    """Adds each wait to a clock instead of sleeping. No socket ever becomes ready."""

    now_s = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None:
            raise RuntimeError("every task waits, and no timer is set")
        self.now_s += max(timeout, _ITERATION_S)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """Runs code that uses no real sockets and no threads, in virtual time."""

    def __init__(self) -> None:
        self._clock = _SkippingSelector()
        super().__init__(self._clock)

    def time(self) -> float:
        """Return the virtual time in seconds."""
        return self._clock.now_s
