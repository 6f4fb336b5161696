"""Decides how long a barrier waits for the replicas. Uses no I/O and no clock.

A repeated barrier can wait for newer writes than the last one: for its own tick, and before Redis
7.2 for the writes of other connections. With a fixed timeout, a replica that stays further behind
would confirm nothing. So the timeout grows while the replicas advance. It does not grow for a
silent replica, because requests queue behind a barrier, and their callers should learn the cause.
"""

from __future__ import annotations

from ddq.store.connection import Reply
from ddq.store.pipeline.replica_count import shared_offset

USUAL_WAIT_S = 1.5
"""With `appendfsync everysec` each node syncs once a second, at its own time."""
LONGEST_WAIT_S = 24.0
TIMEOUT_SHARE = 0.5
"""The fraction of a send's timeout that its barrier usually may wait.

A barrier that gets too few confirmations must return before the connection times out.
"""


class BarrierWait:
    """The timeouts of one connection's next barrier.

    Args:
        timeout_s: the usual timeout of a send.

    Attributes:
        wait_s: the total timeout of WAIT and WAITAOF.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self.wait_s = self._usual_s = min(USUAL_WAIT_S, TIMEOUT_SHARE * timeout_s)
        self._offset = 0

    def timeout_s(self, wait_s: float) -> float:
        """Return the timeout of a send whose barrier waits this long."""
        return self._timeout_s + max(0.0, wait_s - self._usual_s)

    def note_confirmed(self, took_s: float) -> None:
        """Shorten the wait after a quick barrier."""
        self.wait_s = max(self._usual_s, min(self.wait_s, 2 * took_s))
        self._offset = 0

    def note_too_few(self, role: Reply, needed_count: int) -> None:
        """Lengthen the wait if the needed replicas have advanced since the last such barrier."""
        offset = shared_offset(role, needed_count)
        if 0 < self._offset < offset:
            self.wait_s = min(2 * self.wait_s, LONGEST_WAIT_S)
        self._offset = offset
