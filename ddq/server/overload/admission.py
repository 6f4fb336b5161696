"""Admission control: rejects calls beyond the server's limits instead of queueing them.

A call is judged when gRPC hands it over, before its request is read, so that a rejection costs a
fraction of a call. What ends or prolongs attempts has half as much room again as new work: an
``Ack`` that is refused costs a second delivery, an ``Enqueue`` that is refused costs nothing. Only
new work is rejected because of the time that calls wait, since that delays all that came before.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import Overloaded
from ddq.server.overload.backlog import Backlog, Channelz
from ddq.server.overload.slow_clients import Transfers, this_task
from ddq.server.throttled_log import ThrottledLog
from ddq.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

FINISHING = frozenset(
    f"{form}{name}"
    for form in ("", "Batch")
    for name in ("Ack", "Nack", "Extend", "Release", "Snooze", "Cancel", "RunAgain")
)
"""RPCs that end or prolong what has been accepted."""
DELIVERING = frozenset({"Retrieve", "StreamRetrieve", "StreamCalls", "ReportWorker"})
"""RPCs that deliver what has been accepted, the stream on which clients finish it, and the report
without which a worker would be listed as gone."""
ALWAYS = frozenset({"Check"})
"""RPCs that no overload refuses: an overloaded server is not one that is down."""
PUBLIC = frozenset({"Check", "List", "Watch"})
"""RPCs of the health, which need no token. They have room of their own: a client without a
token cannot take that of the others."""
FINISHING_FACTOR = 1.5
"""The room of FINISHING, as a multiple of that of the others."""
RELIEF_SHARE = 0.5
"""After the backlog has exceeded its limit, calls are rejected until the backlog has shrunk to this
share of the limit."""
HARD_LIMIT_FACTOR = 2
"""gRPC itself ends calls with CANCELLED while so many times the limit wait."""
QUIET_S = 0.03
"""If no call arrives for so long, none is on its way from clients that wait for their replies."""
PAUSE_MAX_S = 0.25
"""Longest time for which a server that stops waits for such a pause."""
REFUSAL_KEPT_S = 0.1
"""Calls that are refused since others wait get the same error for so long. An error of its own took
a third of the time of each refusal, and a server accepts only what its refusals leave time for."""


class Admission:
    """Counts the calls of one server, and rejects those that are beyond its limits.

    Args:
        waiting: the calls that gRPC has not handed over; None: they are not known.
        transfers: the requests and replies of these calls.

    Attributes:
        transfers: likewise.
        on_too_many_waiting: is given the name of an RPC whose call was rejected because too many
            calls wait.
    """

    def __init__(
        self,
        settings: Settings,
        metrics: Metrics,
        waiting: Backlog | None,
        transfers: Transfers,
    ) -> None:
        self._waiting = waiting
        self._metrics = metrics
        self._log = ThrottledLog(log)
        self._waiting_max_count = settings.calls_waiting_max_count
        self._waiting_max_s = settings.calls_waiting_max_ms / MS_PER_SECOND
        self._running_max_count = settings.calls_running_max_count
        self._running_max_bytes = settings.calls_running_max_bytes
        self._connection_max_count = settings.connection_calls_max_count
        # A client needs one Watch for its connection.
        self._public_max_count = settings.connections_max_count
        self.transfers = transfers
        self.on_too_many_waiting: Callable[[str], None] = lambda _: None
        self._arrived_count = 0
        self._previous: asyncio.Task[Any] | None = None
        self._running_count = 0
        self._public_count = 0
        self._multiplexed_count = 0
        self._running_bytes = 0
        self._too_many_wait = False
        self._kept: Overloaded | None = None
        self._kept_until_s = 0.0
        self._connection_counts: dict[str, int] = {}
        self._loop = asyncio.get_running_loop()

    # When a call is handed over --------------------------------------------------------------

    def admit(self, name: str, *, multiplexed: bool = False) -> Overloaded | None:
        """Count the current task's call, and return an error if it has to be rejected.

        Args:
            name: of the RPC.
            multiplexed: it came on StreamCalls; ``multiplexed_ended`` has to follow.
        """
        task = this_task()
        self.transfers.begin(task)
        if name in PUBLIC:
            self._public_count += 1
            task.add_done_callback(self._public_ended)
        else:
            self._running_count += 1
            if multiplexed:
                self._multiplexed_count += 1
            else:
                task.add_done_callback(self._ended)
        if not multiplexed:
            # With a backlog, gRPC hands over the next call before the previous one has finished.
            self.handed_over(alone=self._previous is not None and self._previous.done())
            self._previous = task
        if name in ALWAYS:
            return None
        factor = FINISHING_FACTOR if name in FINISHING else 1.0
        count, most = self._running_count, self._running_max_count * factor
        if name in PUBLIC:
            count, most = self._public_count, self._public_max_count
        if count > most:
            return self._reject(
                name, "running", f"{count - 1} calls are already in flight; retry later"
            )
        # A multiplexed call has not waited among those that gRPC has yet to hand over.
        if multiplexed or self._waiting is None or not self._should_shed(name, self._waiting):
            return None
        self.on_too_many_waiting(name)
        return self._reject_for_backlog(name, self._waiting)

    def shed(self, name: str) -> Overloaded | None:
        """Return the error for a call that has no handler yet, if too many calls wait.

        A call that is not rejected here is not counted: ``admit`` follows for it.
        """
        if self._waiting is None or not self._should_shed(name, self._waiting):
            return None
        self.handed_over()
        return self._reject_for_backlog(name, self._waiting)

    def handed_over(self, *, alone: bool = False) -> None:
        """Record that a call has left gRPC's backlog."""
        self._arrived_count += 1
        if self._waiting is not None:
            self._waiting.hand_over(alone=alone and not self._too_many_wait)

    async def settle(self, timeout_s: float) -> None:
        """Wait until gRPC's backlog is empty and no call has arrived for QUIET_S.

        If calls keep arriving, an empty backlog is enough after PAUSE_MAX_S. The wait never takes
        longer than ``timeout_s``.
        """
        began_s = self._loop.time()
        while (past_s := self._loop.time() - began_s) < timeout_s:
            before = self._arrived_count
            await asyncio.sleep(min(QUIET_S, timeout_s - past_s))
            if self._waiting is not None and self._waiting.look():
                self._waiting.recount(self._handed_over_count)
            elif self._arrived_count == before or past_s >= PAUSE_MAX_S:
                return

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._running_count -= 1
        self.transfers.end(task)

    def _public_ended(self, task: asyncio.Task[Any]) -> None:
        self._public_count -= 1
        self.transfers.end(task)

    def multiplexed_ended(self) -> None:
        """Release the slot of the current task's multiplexed call."""
        self._multiplexed_count -= 1
        self._ended(this_task())

    def _should_shed(self, name: str, waiting: Backlog) -> bool:
        """Return whether the backlog is too long for a call of this RPC."""
        factor = RELIEF_SHARE if self._too_many_wait else 1.0
        if not (waiting.count and self._exceeds(waiting, factor)):
            self._too_many_wait = False
            return False
        # It costs more than the count, which may be too high.
        waiting.recount(self._handed_over_count)
        self._too_many_wait = self._exceeds(waiting, factor)
        if name in FINISHING or name in DELIVERING:
            return waiting.count > self._waiting_max_count * FINISHING_FACTOR
        return self._too_many_wait

    @property
    def _handed_over_count(self) -> int:
        """Return the calls that gRPC has handed over and that have not ended."""
        return self._running_count - self._multiplexed_count + self._public_count

    def _exceeds(self, waiting: Backlog, factor: float) -> bool:
        return (
            waiting.count > self._waiting_max_count * factor
            or waiting.age_s > self._waiting_max_s * factor
        )

    def _reject(self, name: str, bound: str, why: str) -> Overloaded:
        return self._counted(name, bound, Overloaded(f"the server is overloaded: {why}"))

    def _reject_for_backlog(self, name: str, waiting: Backlog) -> Overloaded:
        now_s = self._loop.time()
        if self._kept is None or now_s >= self._kept_until_s:
            self._kept_until_s = now_s + REFUSAL_KEPT_S
            self._kept = Overloaded(
                f"the server is overloaded: {waiting.count} calls are queued, the oldest for "
                f"{waiting.age_s:.1f} s; retry later"
            )
        return self._counted(name, "waiting", self._kept)

    def _counted(self, name: str, bound: str, error: Overloaded) -> Overloaded:
        self._metrics.calls_refused.labels(bound).inc()
        self._metrics.rpcs.labels(name, error.code.name, error.reason).inc()
        self._log.warning(bound, "rejected a call: %(reason)s", {"reason": error.message})
        return error

    # While it runs ----------------------------------------------------------------------------

    def enter(self, name: str, peer: str) -> Overloaded | None:
        """Count a call for its connection, until ``leave``; an error if that has too many.

        Args:
            name: of the RPC.
            peer: the client's end of its connection.
        """
        count = self._connection_counts.get(peer, 0)
        if count >= self._connection_max_count * (FINISHING_FACTOR if name in FINISHING else 1.0):
            return self._reject(
                name,
                "connection",
                f"{count} calls are already in flight on this connection; retry later",
            )
        self._connection_counts[peer] = count + 1
        return None

    def calls_count(self, peer: str) -> int:
        """Return the number of calls in flight on a connection."""
        return self._connection_counts.get(peer, 0)

    def leave(self, peer: str, size_bytes: int = 0) -> None:
        """Release the slot of a call, and the bytes that were reserved for it."""
        self._running_bytes -= size_bytes
        self._connection_counts[peer] -= 1
        if not self._connection_counts[peer]:
            del self._connection_counts[peer]

    def reserve_bytes(self, name: str, size_bytes: int) -> Overloaded | None:
        """Count the bytes of a request, until ``leave``; an error if there is no room for it.

        Args:
            name: of the RPC.
            size_bytes: of the request. One that is alone is accepted whatever its size.
        """
        held = self._running_bytes + self.transfers.size_bytes
        most = self._running_max_bytes * (FINISHING_FACTOR if name in FINISHING else 1.0)
        if held and held + size_bytes > most and name not in ALWAYS:
            return self._reject(
                name, "bytes", f"{held} bytes of requests are already in flight; retry later"
            )
        self._running_bytes += size_bytes
        return None


def known_waiting_calls() -> Backlog | None:
    """Return the backlog of the newest server, or None if gRPC does not report it."""
    try:
        return Backlog(Channelz())
    except (AttributeError, KeyError, TypeError, ValueError):
        log.warning(
            "this version of grpcio does not report the number of queued calls, so "
            "calls_waiting_max_ms has no effect, and calls beyond calls_waiting_max_count fail "
            "with CANCELLED instead of OVERLOADED"
        )
        return None
