"""Spaces out the rounds of a busy loop, so that a steady flow of tasks forms batches.

A round, such as a request or a script, costs as much as about ten more tasks in it. A loop that
starts each round at once therefore uses all the CPU that it can get, even for a moderate flow.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

BUSY_PER_S = 200.0
"""A slower flow never waits: an interval would collect too few tasks."""
MEMORY_S = 0.1
"""The time constant of the moving average of the flow."""
COUNTED_MAX_COUNT = 8
"""A round adds at most this many tasks to the average, so that one burst is not a flow."""
REST_MAX_S = 5.0
"""The longest time without waits after a series of useless waits."""


@dataclass(slots=True)
class Pace:
    """Decides when a loop may start its next round. A full batch need not ask.

    Attributes:
        interval_s: the longest wait from the start of a round to the start of the next round.
        rounds_count: the interval lasts at most this many rounds, so a fast machine waits less.
        round_s: the duration of the last round, for a loop that measures it.
        is_busy: whether the last round was part of a steady flow.
    """

    interval_s: float
    rounds_count: int = 4
    round_s: float = math.inf
    is_busy: bool = False
    _began_s: float = -math.inf
    _shared_s: float = -math.inf
    _per_s: float = 0.0
    _rest_s: float = 0.0
    _rest_until_s: float = -math.inf

    @property
    def next_s(self) -> float:
        """The earliest start of the next round, in the event loop's time."""
        if not self.is_busy:
            return -math.inf
        return self._began_s + min(self.interval_s, self.rounds_count * self.round_s)

    def must_wait(self, now_s: float) -> bool:
        """Return whether a round is too early; never if a test has frozen or rewound the clock."""
        return self._began_s < now_s < self.next_s

    def note(self, count: int, began_s: float) -> None:
        """Record a round with this many tasks."""
        self._per_s *= math.exp(-abs(began_s - self._began_s) / MEMORY_S)
        if count > 1:
            self._shared_s = began_s
        # Rounds of one task may be those of a lone caller, however fast they follow each other.
        may_wait = self._rest_until_s <= began_s < self._shared_s + MEMORY_S
        self.is_busy = may_wait and self._per_s >= BUSY_PER_S
        self._per_s += min(count, COUNTED_MAX_COUNT) / MEMORY_S
        self._began_s = began_s

    def note_wait(self, *, was_useful: bool) -> None:
        """Record whether tasks still arrived in the second half of a wait.

        If none did, the flow may come from a few callers that all wait for this round. Waits would
        only slow them down, so each useless wait suspends the waits for longer.
        """
        if was_useful:
            self._rest_s /= 2
        else:
            self._rest_s = min(4 * self._rest_s + self.interval_s, REST_MAX_S)
            self._rest_until_s = self._began_s + self._rest_s
