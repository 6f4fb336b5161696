"""Timeouts for clients that are slow to send a request or to read a reply.

A client that neither sends nor reads would otherwise keep its place and its memory for ever: a call
whose request does not arrive in time is ended, and a connection that does not take a reply in time
is closed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, cast

from ddq.config import MS_PER_SECOND, Settings
from ddq.server.throttled_log import ThrottledLog
from ddq.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

STALL_CHECK_S = 1.0


@dataclass(eq=False, slots=True)
class _Transfer:
    """A request or reply in transit.

    Attributes:
        since_s: when it began, in the event loop's time.
        peer: who is to take a reply; None for a request.
        size_bytes: of a reply.
        ended: whether it was ended, and its call does not know that yet.
    """

    since_s: float
    peer: str | None = None
    size_bytes: int = 0
    ended: bool = False


class Transfers:
    """Tracks the request or reply in transit of each call.

    Args:
        close_connections: of clients by their ends, such as ``ipv4:127.0.0.1:40000``.

    Attributes:
        size_bytes: of all replies that clients have not taken yet.
    """

    def __init__(
        self, settings: Settings, metrics: Metrics, close_connections: Callable[[set[str]], None]
    ) -> None:
        self._metrics = metrics
        self._log = ThrottledLog(log)
        self._close_connections = close_connections
        self._timeout_s = settings.transfer_timeout_ms / MS_PER_SECOND
        # In the order of the times at which they began.
        self._transfers: dict[asyncio.Task[Any], _Transfer] = {}
        self._stalled: set[asyncio.Task[Any]] = set()
        self._loop = asyncio.get_running_loop()
        self.size_bytes = 0

    def begin(self, task: asyncio.Task[Any]) -> None:
        """Start the timeout for a call's request."""
        self._transfers[task] = _Transfer(self._loop.time())

    def received(self) -> None:
        """Stop the timeout for the current task's request."""
        self._transfers.pop(this_task(), None)

    def sending(self, peer: str, size_bytes: int = 0) -> None:
        """Start the timeout of the current task's reply, and count its bytes until ``end``."""
        task = this_task()
        before = self._transfers.pop(task, None)
        self.size_bytes += size_bytes - (before.size_bytes if before else 0)
        self._transfers[task] = _Transfer(self._loop.time(), peer, size_bytes)

    def end(self, task: asyncio.Task[Any]) -> None:
        """Forget the transfer of a task."""
        self._stalled.discard(task)
        transfer = self._transfers.pop(task, None)
        if transfer is not None:
            self.size_bytes -= transfer.size_bytes

    def is_stalled(self) -> bool:
        """Return whether the current task was cancelled because its request has not arrived."""
        task = this_task()
        if task not in self._stalled:
            return False
        self._stalled.remove(task)
        task.uncancel()
        return True

    async def end_stalled(self) -> None:
        """End calls whose request or reply takes too long, until it is cancelled."""
        while True:
            await asyncio.sleep(min(STALL_CHECK_S, self._timeout_s / 2))
            latest_s = self._loop.time() - self._timeout_s
            peers: set[str] = set()
            for task, transfer in [*self._transfers.items()]:
                if transfer.since_s > latest_s:
                    break
                if transfer.ended:
                    continue
                transfer.ended = True
                self._metrics.calls_stalled.inc()
                self._log.warning(
                    "stalled",
                    "aborted a call because the client did not send its request or read the "
                    "response within %(timeout_s)g s",
                    {"timeout_s": self._timeout_s},
                )
                if transfer.peer is None:
                    self._stalled.add(task)
                    task.cancel()
                else:
                    peers.add(transfer.peer)
            if peers:
                self._close_connections(peers)


this_task = cast("Callable[[], asyncio.Task[Any]]", asyncio.current_task)
"""Return the task that handles the current call."""
