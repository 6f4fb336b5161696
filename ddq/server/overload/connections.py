"""Counts a server's connections, reports their limit, and keeps optional calls from using them up.

gRPC closes connections beyond the limit without telling the server, so the server counts its own
sockets. A proxy such as nginx opens a connection for each call in flight. There, a call that is
held only to save time would take a connection that a producer needs.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ddq.config import Settings
from ddq.server.throttled_log import ThrottledLog
from ddq.telemetry.metrics import Metrics, null_metrics

log = logging.getLogger(__name__)

SAMPLE_S = 0.2
"""The shortest pause between two counts."""
SAMPLE_SHARE = 0.01
"""The largest share of CPU time for counting."""
HOLD_SHARE = 0.5
"""The share of the connections not otherwise in use that optional calls may hold."""
RECALL_SHARE = 0.75
"""Above this share, optional streams are asked to close."""


class Connections:
    """The client connections of one server process.

    Attributes:
        calls_count: returns the calls in flight on a connection, given the client's end of it.
        is_short: other connections have left the held calls well above their share.
    """

    def __init__(self, settings: Settings, metrics: Metrics | None = None) -> None:
        self._max_count = settings.connections_max_count
        self._metrics = metrics or null_metrics()
        self._log = ThrottledLog(log)
        self._held_count = 0
        self._other_count = 0
        self.is_short = False
        self.calls_count: Callable[[str], int] = lambda _: 0

    def is_shared(self, peer: str) -> bool:
        """Return whether the current call's connection carries another call too."""
        return self.calls_count(peer) > 1

    @contextmanager
    def holding(self, peer: str) -> Iterator[bool]:
        """Yield whether the server may hold an optional call until the block ends.

        A call that shares its connection takes none, so it may always be held.
        """
        is_shared = self.is_shared(peer)
        allowed_count = int(HOLD_SHARE * (self._max_count - self._other_count))
        takes_one = not is_shared and self._held_count < allowed_count
        self._held_count += takes_one
        try:
            yield is_shared or takes_one
        finally:
            self._held_count -= takes_one
            self._note_shortage()

    async def watch(self, open_count: Callable[[], int]) -> None:
        """Count the connections with ``open_count``, until cancelled."""
        pause_s = SAMPLE_S
        while True:
            began_s = time.thread_time()
            self.record(open_count(), pause_s)
            pause_s = max(SAMPLE_S, (time.thread_time() - began_s) / SAMPLE_SHARE)
            await asyncio.sleep(pause_s)

    def record(self, count: int, span_s: float) -> None:
        """Note the number of open connections, which stands for the last ``span_s`` seconds."""
        self._other_count = max(0, count - self._held_count)
        self._note_shortage()
        self._metrics.connections.set(count)
        if count >= self._max_count:
            self._metrics.connections_full.inc(span_s)
            self._log.warning(
                "full",
                "this server process is at its limit of %(connections_max_count)d connections, and "
                "closes new ones at once; raise --connections-max-count, add server processes, or "
                "share one client in each program. Behind nginx, each call in flight takes a "
                "connection",
                {"connections_max_count": self._max_count},
            )

    def _note_shortage(self) -> None:
        self.is_short = self._held_count > RECALL_SHARE * (self._max_count - self._other_count)
