"""Makes requests that reach a server after their ``not_after``, as delayed packets do.

Each late request is modelled on a real one, and the server gets both at once, so it may run them in
one script. No client recorded the late request. If it takes effect, the checker therefore finds a
task that nobody enqueued, or a change that nobody requested.
"""

from __future__ import annotations

from copy import deepcopy
from typing import Any

RPCS = frozenset({"Enqueue", "Cancel", "Reschedule"})
LONG_AGO_MS = 1_000
"""A time in 1970, which has passed even if a fault has set the store's clock back."""


class LateRequests:
    """Derives late requests from the requests that one server gets."""

    def __init__(self) -> None:
        self._latest_ids: dict[str, str] = {}

    def observe(self, name: str, request: Any) -> None:
        """Remember each topic's latest task, which a late Cancel or Reschedule will name."""
        if name == "Enqueue" and request.task.id:
            self._latest_ids[request.topic] = request.task.id

    def beside(self, name: str, request: Any) -> Any:
        """Return an expired copy of a request of one of ``RPCS``, for another task."""
        late = deepcopy(request)
        late.not_after.FromMilliseconds(LONG_AGO_MS)
        if name == "Enqueue":
            late.task.id = f"late-{request.task.id}"
        else:
            late.id = self._latest_ids.get(request.topic, request.id)
        return late
