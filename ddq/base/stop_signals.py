"""Counts the signals that ask a process to stop."""

from __future__ import annotations

import time

ECHO_S = 0.5
"""A launcher forwards a signal within this time, also on a busy machine."""


class StopSignals:
    """Counts a signal once, even if a launcher such as npm or uv forwards it.

    Ctrl-C and systemd signal the launcher and its child, so the child gets the signal twice.
    """

    def __init__(self, echo_s: float = ECHO_S) -> None:
        self._echo_s = echo_s
        self.count = 0
        self._first: tuple[int, float] | None = None

    def add(self, number: int) -> bool:
        """Count a signal and return True, unless it is an echo of the first."""
        now_s = time.monotonic()
        if self._first is None:
            self._first = number, now_s
        elif number == self._first[0] and now_s - self._first[1] < self._echo_s:
            return False
        self.count += 1
        return True
