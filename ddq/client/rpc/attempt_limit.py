"""Limits each attempt of a call, so that a hung server cannot use up the whole timeout.

A proxy answers pings itself and may send a health check to another server, so only the missing
response shows that a server hangs. The limit is local: the server still gets the call's timeout,
and an overdue attempt stays open beside its retry (hedge.py).
"""

from __future__ import annotations

import asyncio
import math
from typing import Any

from ddq.client.rpc.retry import Backoff
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2

FIRST_LIMIT_S = 6.0
"""Longer than a server waits for a silent store by default."""
UPLOAD_BYTES_PER_S = 16 * 1_024
"""The limit allows for a link this slow."""
RETRY_MIN_S = 1.0
"""An attempt has a limit only if its retry would get this long after the longest backoff."""

# gRPC does not show that a large response has begun to arrive. A server works on a CancelByKey, as
# on many admin RPCs, for half of the timeout.
_UNLIMITED = frozenset({"RetrieveRequest", "ListTasksRequest", "CancelByKeyRequest"})


class AttemptLimits:
    """Computes the limit of an attempt, which doubles each time that its request exceeds it."""

    def __init__(self, backoff: Backoff | None = None) -> None:
        self._backoff = backoff or Backoff()
        self._exceeded_s: dict[bytes, float] = {}

    def limit_s(self, request: Any, timeout_s: float, in_flight_bytes: int) -> float:
        """Return how long to wait for the response, or infinity to wait for the whole timeout."""
        kind = request.DESCRIPTOR
        has_payload = getattr(request, "view", None) == task_pb2.TASK_VIEW_FULL
        if kind.file.name != pb.DESCRIPTOR.name or kind.name in _UNLIMITED or has_payload:
            return math.inf
        limit_s = max(
            FIRST_LIMIT_S + in_flight_bytes / UPLOAD_BYTES_PER_S,
            2 * self._exceeded_s.get(_key(request), 0.0),
        )
        longest_backoff_s = self._backoff.delay_s(100, None, 1.0)
        return limit_s if limit_s + longest_backoff_s + RETRY_MIN_S <= timeout_s else math.inf

    def has_exceeded(self, request: Any) -> bool:
        """Return whether an earlier attempt of the request got no response."""
        return _key(request) in self._exceeded_s

    def exceeded(self, request: Any, limit_s: float, timeout_s: float) -> None:
        """Record that an attempt got no response within its limit."""
        key = _key(request)
        self._exceeded_s[key] = limit_s
        asyncio.get_running_loop().call_later(timeout_s, self._exceeded_s.pop, key, None)


def _key(request: Any) -> bytes:
    """Identify a request across its attempts. A batch may change, but keeps its not_after."""
    return bytes(getattr(request, "not_after", request).SerializeToString())
