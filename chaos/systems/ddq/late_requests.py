"""Makes the requests that delayed packets bring to a server: expired ones, and duplicates.

An expired request is modelled on a real one, and the server gets both at once, so it may run them
in one script. A duplicate follows its original after a while, when another task may have the id.
No client recorded these requests. If one takes effect, the checker therefore finds a task that
nobody enqueued, or a change that nobody requested.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from copy import deepcopy
from typing import Any

from ddq.errors import DdqError

EXPIRED_RPCS = frozenset({"Enqueue", "Cancel", "Reschedule"})
"""The RPCs that get an expired copy."""
DUPLICATED_RPCS = frozenset({"Cancel", "BatchCancel", "Reschedule"})
"""A duplicate Enqueue is left out, because it may rightly recreate a deleted topic."""
DUPLICATE_AFTER_S = 0.3
LONG_AGO_MS = 1_000
"""A time in 1970, which has passed even if a fault has set the store's clock back."""


class LateRequests:
    """Derives late requests from the requests that one server gets."""

    def __init__(self) -> None:
        self._latest_ids: dict[str, str] = {}
        self._duplicates: set[asyncio.Task[None]] = set()

    def observe(self, name: str, request: Any) -> None:
        """Remember each topic's latest task, which a late Cancel or Reschedule will name."""
        if name == "Enqueue" and request.task.id:
            self._latest_ids[request.topic] = request.task.id

    def expired_copy(self, name: str, request: Any) -> Any:
        """Return an expired copy of a request of one of ``EXPIRED_RPCS``, for another task."""
        late = deepcopy(request)
        late.not_after.FromMilliseconds(LONG_AGO_MS)
        if name == "Enqueue":
            late.task.id = f"late-{request.task.id}"
        else:
            late.id = self._latest_ids.get(request.topic, request.id)
        return late

    def duplicate(self, serve: Callable[[], Awaitable[Any]]) -> None:
        """Serve a request that has succeeded once more, in the background."""

        async def later() -> None:
            await asyncio.sleep(DUPLICATE_AFTER_S)
            with contextlib.suppress(DdqError):
                await serve()

        task = asyncio.create_task(later(), name="chaos duplicate request")
        self._duplicates.add(task)
        task.add_done_callback(self._duplicates.discard)
