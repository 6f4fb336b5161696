"""Measures the backlog: calls that have arrived and wait inside gRPC for a handler.

gRPC hands over one call in each turn of the event loop, so a server that lacks CPU time never
has many calls in flight: the other calls wait inside gRPC, whose statistics (channelz) count them.
"""

from __future__ import annotations

import contextlib
import time
from collections import deque
from collections.abc import Callable
from typing import Any

from grpc_channelz.v1 import channelz, channelz_pb2

SAMPLE_S = 0.1
"""The statistics of the server are read at most so often."""
RECOUNT_SHARE = 0.02
"""The share of CPU time for counting the calls of each connection."""
RECOUNT_PAUSE_MAX_S = 10.0
"""Limits how long calls that have expired can cause rejections, however costly a recount is."""


class Channelz:
    """Reads gRPC's statistics of the newest server of this process, so create it right after."""

    def __init__(self) -> None:
        self._id = 0
        while servers := _query("GetServers", start_server_id=self._id + 1).server:
            self._id = max(server.ref.server_id for server in servers)
        if not self._id:
            raise ValueError(
                "cannot count queued calls: gRPC's statistics service (channelz) lists no server"
            )

    def started_count(self) -> int:
        """Return the number of calls that have ever arrived."""
        return int(_query("GetServers", start_server_id=self._id).server[0].data.calls_started)

    def open_count(self) -> int:
        """Return the number of calls that have arrived and not finished."""
        count = start = 0
        while True:
            page = _query("GetServerSockets", server_id=self._id, start_socket_id=start)
            for ref in page.socket_ref:
                # The connection may have closed meanwhile.
                with contextlib.suppress(ValueError):
                    data = _query("GetSocket", socket_id=ref.socket_id).socket.data
                    count += data.streams_started - data.streams_succeeded - data.streams_failed
                start = ref.socket_id + 1
            if page.end or not page.socket_ref:
                return count


class _RaisingContext:
    def set_code(self, code: object) -> None:
        raise ValueError(
            f"cannot count queued calls: gRPC's statistics service (channelz) failed with {code}"
        )


def _query(method: str, **fields: int) -> Any:
    """Call the channelz service within this process; raise ValueError if it fails."""
    request = getattr(channelz_pb2, f"{method}Request")(**fields)
    service = channelz.ChannelzServicer
    return getattr(service, method)(request, _RaisingContext())


class Backlog:
    """Estimates the length of the backlog and the age of its oldest call.

    Calls that end while they wait are never handed over, and gRPC does not count them apart. So
    the difference between the calls that arrived and those that were handed over grows with each of
    them, until ``recount`` compares it with the calls that are open.

    Args:
        counts: gRPC's statistics.
        now_s: a monotonic clock.

    Attributes:
        count: the calls that waited at the last sample, less those that were handed over since.
    """

    def __init__(self, counts: Channelz, now_s: Callable[[], float] = time.monotonic) -> None:
        self._counts = counts
        self._now_s = now_s
        self.count = self._handed_over = 0
        self._seen = 0
        """The calls that were handed over, or are known to have ended while they waited."""
        self._arrivals: deque[tuple[float, int]] = deque()
        self._next_sample_s = 0.0
        self._next_recount_s = 0.0

    def hand_over(self, *, alone: bool = False) -> None:
        """Count a call that left the backlog. One that came ``alone`` does not pay for a sample."""
        self._handed_over += 1
        self._seen += 1
        self.count = max(0, self.count - 1)
        if (not alone or self.count) and self._now_s() >= self._next_sample_s:
            self._sample()

    def look(self) -> int:
        """Take a sample and return the length of the backlog."""
        self._sample()
        return self.count

    @property
    def age_s(self) -> float:
        """Return a lower limit of the oldest call's age, or 0 if none waits."""
        while self._arrivals and self._arrivals[0][1] <= self._seen:
            self._arrivals.popleft()
        return self._now_s() - self._arrivals[0][0] if self._arrivals else 0.0

    def _sample(self) -> None:
        now_s = self._now_s()
        self._next_sample_s = now_s + SAMPLE_S
        arrived = self._counts.started_count()
        self._seen = min(self._seen, arrived)
        self.count = arrived - self._seen
        while self._arrivals and self._arrivals[0][1] <= self._seen:
            self._arrivals.popleft()
        self._arrivals.append((now_s, arrived))

    def recount(self, under_way: int) -> None:
        """Discount calls that expired in the backlog. This is rate-limited.

        Args:
            under_way: the calls that were handed over and have not ended.
        """
        if self._now_s() < self._next_recount_s:
            return
        began_s, began_cpu_s = self._now_s(), time.thread_time()
        waiting = max(0, self._counts.open_count() - under_way)
        arrived = self._counts.started_count()
        # Among the open ones are rejected calls that gRPC is still answering: they do not wait.
        self._seen = max(self._handed_over, arrived - waiting)
        self.count = max(0, arrived - self._seen)
        ended_s = self._now_s()
        self._arrivals.append((ended_s, arrived))
        cost_s = min(time.thread_time() - began_cpu_s, ended_s - began_s)
        self._next_recount_s = ended_s + min(cost_s / RECOUNT_SHARE, RECOUNT_PAUSE_MAX_S)
