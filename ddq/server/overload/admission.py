"""Admission control: rejects calls beyond the server's limits instead of queueing them.

A call is checked when gRPC hands it over, before its request is read, so a rejection is cheap.
Calls that settle or extend leases have 1.5 times the limits of new work: a rejected Ack costs a
second delivery, and a rejected Enqueue costs nothing. Only new work is rejected because of the
queueing time, since accepting it would delay the work that was accepted before.

A client that neither sends nor reads would keep its slot and its memory forever. So a call whose
request arrives too late is aborted, and a connection that does not read a reply in time is closed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, cast

from ddq.config import MS_PER_SECOND, Settings
from ddq.errors import Overloaded
from ddq.server.overload.backlog import Backlog, Channelz
from ddq.server.throttled_log import ThrottledLog
from ddq.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

FINISHING = frozenset(
    f"{form}{name}"
    for form in ("", "Batch")
    for name in ("Ack", "Nack", "Extend", "Release", "Snooze", "Cancel", "RunAgain")
)
"""RPCs that settle or extend accepted work."""
DELIVERING = frozenset({"Retrieve", "StreamRetrieve", "StreamCalls", "ReportWorker"})
"""RPCs that deliver accepted work, the stream on which clients settle it, and the report without
which a worker would be listed as gone."""
ALWAYS = frozenset({"Check"})
"""RPCs that are never rejected: an overloaded server must not appear to be down."""
PUBLIC = frozenset({"Check", "List", "Watch"})
"""The health RPCs, which need no token. They have a separate limit, so that a client without a
token cannot use up the slots of other calls."""
FINISHING_FACTOR = 1.5
"""The limits of FINISHING, as a multiple of the limits of other calls."""
RELIEF_SHARE = 0.5
"""After the backlog has exceeded its limit, calls are rejected until the backlog has shrunk to this
share of the limit."""
HARD_LIMIT_FACTOR = 2
"""gRPC itself cancels calls while the backlog exceeds this multiple of its limit."""
QUIET_S = 0.03
"""If no call arrives for this long, clients that wait for their replies have none in transit."""
PAUSE_MAX_S = 0.25
"""The longest time that a stopping server waits for such a pause."""
REFUSAL_KEPT_S = 0.1
"""Calls that are rejected because of the backlog share one error for this long. Building an error
takes a third of a rejection's time, which an overloaded server needs for accepted calls."""
STALL_CHECK_S = 1.0

this_task = cast("Callable[[], asyncio.Task[Any]]", asyncio.current_task)
"""Return the task that handles the current call."""


class Admission:
    """Counts the calls of one server, and rejects those that are beyond its limits.

    Args:
        waiting: the calls that gRPC has not handed over; None if they are unknown.
        close_connections: closes the connections of clients such as ``ipv4:127.0.0.1:40000``.

    Attributes:
        transfers: the requests and replies in transit.
        on_too_many_waiting: called with the RPC's name when a call is rejected for the backlog.
    """

    def __init__(
        self,
        settings: Settings,
        metrics: Metrics,
        waiting: Backlog | None = None,
        close_connections: Callable[[set[str]], None] = lambda _: None,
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
        self.transfers = Transfers(settings, metrics, close_connections)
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
            multiplexed: the call is a message of StreamCalls, and the caller has to call ``ended``.
        """
        if name in PUBLIC:
            self._public_count += 1
        else:
            self._running_count += 1
        if multiplexed:
            self._multiplexed_count += 1
        else:
            task = this_task()
            self.transfers.begin(task)
            task.add_done_callback(self._public_ended if name in PUBLIC else self.ended)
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

    def ended(self, task: asyncio.Task[Any], *, multiplexed: bool = False) -> None:
        """Release the slot that ``admit`` took for a task's call."""
        self._running_count -= 1
        self._multiplexed_count -= multiplexed
        self.transfers.end(task)

    def _public_ended(self, task: asyncio.Task[Any]) -> None:
        self._public_count -= 1
        self.transfers.end(task)

    def _should_shed(self, name: str, waiting: Backlog) -> bool:
        """Return whether the backlog is too long for a call of this RPC."""
        factor = RELIEF_SHARE if self._too_many_wait else 1.0
        if not (waiting.count and self._exceeds(waiting, factor)):
            self._too_many_wait = False
            return False
        # The count may include calls that have expired. A recount is exact, but costs more.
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
        """Count a call for its connection, until ``leave``; return an error at the limit.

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
        """Count the bytes of a request, until ``leave``; return an error at the limit.

        Args:
            name: of the RPC.
            size_bytes: of the request. The only request in flight is accepted at any size.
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


@dataclass(eq=False, slots=True)
class _Transfer:
    """A request or reply in transit.

    Attributes:
        since_s: when it began, in the event loop's time.
        peer: the client that has to read a reply; None for a request.
        size_bytes: of a reply.
        ended: it has timed out, and its call has not noticed yet.
    """

    since_s: float
    peer: str | None = None
    size_bytes: int = 0
    ended: bool = False


class Transfers:
    """Tracks the request or reply in transit of each call.

    Attributes:
        size_bytes: of all replies that clients have not read yet.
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
        """Abort calls whose request or reply takes too long, until cancelled."""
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
