"""The limits and tolerances of the checks. They are printed with the results."""

from __future__ import annotations

import msgspec


class Bounds(msgspec.Struct):
    """The limits and tolerances with which a run is judged.

    Attributes:
        clock_error_ms: the largest allowed difference between the store's clock and the
            clock of the controller (the harness's process that records the history). If the run
            shows a smaller error, the checks use that.
        lateness_ms: how late any task may be without an excuse (G6, G14, G15).
        recovery_ms: time to catch up after an outage: leadership timeout + 2 s.
        takeover_ms: time to catch up after a fault of a scheduler: leadership timeout + 1 s.
        search_nodes: how many partial orderings of one task's operations the search for a valid
            order (chaos/checker/search) may try before it gives up.
        store_timeout_ms: how long ddq waits on a connection that a fault left hanging.
    """

    clock_error_ms: int = 1_000
    lateness_ms: int = 250
    recovery_ms: int = 12_000
    takeover_ms: int = 11_000
    search_nodes: int = 50_000
    store_timeout_ms: int = 5_000

    @property
    def recovery_limit_ms(self) -> int:
        """Return how long an outage may still excuse lateness once the store is healthy."""
        return max(self.recovery_ms, self.store_timeout_ms + self.takeover_ms)
