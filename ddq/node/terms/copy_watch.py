"""Tells from a replica's INFO whether its copies keep failing. Uses no I/O and no clock.

INFO counts no failed copies, and many can fail between two samples. Each leaves a trace, though:
bytes that the node has received, and that do not belong to the transfer in flight.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

FAILURES_MIN_COUNT = 2
"""A single copy also fails when its master does."""
# More than the header and the keep-alive lines before a transfer, and less than any snapshot.
_OVERHEAD_BYTES = 100


@dataclass(slots=True)
class CopyWatch:
    """Counts the copies that a node has begun and lost.

    Attributes:
        is_failing: stays true until the node is in sync or a master.
    """

    is_failing: bool = False
    _source: tuple[str, ...] = ()
    _failures_count: int = 0
    _lost_bytes: int | None = None
    _load: str | None = None
    _was_up: bool = False

    def sample(self, info: Mapping[str, str], user: str) -> None:
        """Update ``is_failing`` from INFO, and from the user as which the node replicates."""
        was_up, self._was_up = self._was_up, info.get("master_link_status") == "up"
        # A link that the master closed during the load is up for a moment after the load.
        if info["role"] == "master" or (was_up and self._was_up):
            self.is_failing, self._source = False, ()
        elif not self._was_up:
            source = (info["master_host"], info["master_port"], user)
            if source != self._source:
                # A failover or a new term ends a healthy node's copy too.
                self._source, self._failures_count = source, 0
                self._lost_bytes = self._load = None
            self._failures_count += self._has_lost_copy(info)
            self.is_failing |= self._failures_count >= FAILURES_MIN_COUNT

    def _has_lost_copy(self, info: Mapping[str, str]) -> bool:
        load, self._load = self._load, info.get("loading_start_time")
        if self._load is not None:
            # A load straight from the socket does not show how many bytes belong to it.
            return load not in {None, self._load}
        before_bytes, in_flight_bytes = self._lost_bytes, int(info.get("master_sync_read_bytes", 0))
        self._lost_bytes = int(info.get("total_net_repl_input_bytes", 0)) - in_flight_bytes
        has_grown = before_bytes is not None and self._lost_bytes > before_bytes + _OVERHEAD_BYTES
        return has_grown or load is not None
