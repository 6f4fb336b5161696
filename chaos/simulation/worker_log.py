"""What the simulation sees of the library's Worker: its leases, its handlers and its troubles."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Self

from chaos.simulation.machine.loop import Process
from chaos.simulation.world import EPOCH_S
from ddq.client import Client
from ddq.client.rpc.status import AttemptFailedError, failure_of_status, unavailable_items
from ddq.client.stream.subscription import StreamCall
from ddq.errors import LeaseLost, Unimplemented
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.worker import Verdict

TICK_S = 0.05
PROMPT_S = 0.05
"""A slower reply is a trouble. A lease of a second survives several such replies in a row."""
AFTERMATH_S = 2.5
"""A trouble lasts this much longer, because the client backs off for up to 2 s."""


class End(StrEnum):
    """How a handler ends."""

    RETURNS = "returned"
    RUNS_AGAIN = "planned another run"
    RAISES = "raised an error"
    RETRIES = "raised Retry"
    SNOOZES = "raised Snooze"
    GIVES_UP = "raised DeadLetter"
    IS_STOPPED = "was stopped"


@dataclass(eq=False)
class Life:
    """One Worker, from its start to its end.

    Attributes:
        polls: whether it must poll, as behind a proxy that does not route StreamRetrieve.
        stopped_s, overtime_s: when it was asked to stop, and when its grace period ends.
        pauses: when its process did not run, as (begin, end).
        troubles: when a call was slow or failed for another reason than a lost lease.
        open_calls: when each unanswered call began.
    """

    process: Process
    concurrency: int
    prefetch: int | None
    lease_s: float
    max_run_s: float
    grace_s: float
    polls: bool
    stopped_s: float = math.inf
    overtime_s: float = math.inf
    ticked_s: float = 0.0
    pauses: list[tuple[float, float]] = field(default_factory=list)
    troubles: list[tuple[float, float]] = field(default_factory=list)
    open_calls: list[float] = field(default_factory=list)

    def __str__(self) -> str:
        kind = "polling" if self.polls else "streaming"
        return (
            f"the {kind} Worker in {self.process.name} (concurrency {self.concurrency}, "
            f"prefetch {self.prefetch}, lease {self.lease_s:g} s, max_run {self.max_run_s:g} s)"
        )

    def tick(self) -> None:
        """Note that the process runs, and keep doing so."""
        now_s = self.process.loop.now_s
        if now_s > self.ticked_s + 1.1 * TICK_S:
            self.pauses.append((self.ticked_s, now_s))
        self.ticked_s = now_s
        self.process.later(TICK_S, self.tick)

    @property
    def _gaps(self) -> list[tuple[float, float]]:
        is_ticking = self.process.loop.now_s <= self.ticked_s + 1.1 * TICK_S
        return self.pauses if is_ticking else [*self.pauses, (self.ticked_s, math.inf)]

    def awake_s(self, at_s: float) -> float:
        """Return the first time from ``at_s`` on at which the process certainly ran."""
        for begin_s, end_s in self._gaps:
            at_s = end_s if begin_s <= at_s < end_s else at_s
        return at_s

    def was_healthy(self, from_s: float, until_s: float) -> bool:
        """Return whether the process ran, and all its calls got prompt replies."""
        late_s = self.process.loop.now_s - PROMPT_S
        hanging = [(began_s, math.inf) for began_s in self.open_calls if began_s < late_s]
        spans = (*self._gaps, *self.troubles, *hanging)
        return not any(begin <= until_s and from_s <= end + AFTERMATH_S for begin, end in spans)


@dataclass(eq=False)
class Delivery:
    """A lease that has reached a Worker.

    Attributes:
        grants: when a reply granted or extended the lease, and its expiry by that reply.
        refused_s: when a reply to a heartbeat said that the lease is lost.
        began_s, told_s: when its handler began, and when it ended or was asked to stop.
        is_once: whether the function of an ``at_most_once`` task has begun.
    """

    life: Life
    received_s: float
    token: bytes
    grants: list[tuple[float, float]]
    refused_s: float = math.inf
    began_s: float = math.inf
    told_s: float = math.inf
    end: End | None = None
    is_once: bool = False
    verdict: Verdict | None = None


Deliveries = dict[tuple[str, int], Delivery]
"""By the task's id, and the revision that its lease has given it."""


def store_s(store_ms: int) -> float:
    """Return a time of the store's clock as virtual time."""
    return store_ms / 1_000 - EPOCH_S


def _expiry_s(message: Any) -> float:
    return store_s(message.lease_expire_time.ToMilliseconds())


class WatchedClient(Client):
    """The real client. It notes the leases and the troubles of one Worker, below all its logic."""

    life: Life
    deliveries: Deliveries

    def duplicate(self) -> Self:
        """See Client.duplicate."""
        twin = super().duplicate()
        twin.life, twin.deliveries = self.life, self.deliveries
        return twin

    def note_leases(self, leased: Iterable[pb.LeasedTask]) -> None:
        """Note the leases of a reply."""
        now_s = self.life.process.loop.now_s
        for each in leased:
            delivery = Delivery(self.life, now_s, each.lease_token, [(now_s, _expiry_s(each))])
            self.deliveries.setdefault((each.task.id, each.task.revision), delivery)

    def _note_heartbeats(self, request: Any, reply: Any) -> None:
        now_s = self.life.process.loop.now_s
        items, results = getattr(request, "items", [request]), getattr(reply, "results", [reply])
        by_token = {each.token: each for each in self.deliveries.values()}
        for item, result in zip(items, results, strict=True):
            delivery = by_token[item.lease_token]
            if result.HasField("result"):
                delivery.grants.append((now_s, _expiry_s(result.result)))
            elif isinstance(failure_of_status(result.status).error, LeaseLost):
                delivery.refused_s = min(delivery.refused_s, now_s)

    async def _send(self, rpc: Any, request: Any, timeout_s: float, on_overdue: Any) -> Any:
        life, is_poll, is_fine = self.life, isinstance(request, pb.RetrieveRequest), False
        sent_s = life.process.loop.now_s
        due_s = sent_s + (request.wait.ToTimedelta().total_seconds() if is_poll else 0.0)
        life.open_calls.append(due_s)
        try:
            reply = await super()._send(rpc, request, timeout_s, on_overdue)
        except AttemptFailedError as failed:
            is_fine = isinstance(failed.failure.error, LeaseLost)
            raise
        else:
            is_fine = not unavailable_items(reply)
            self.note_leases(reply.tasks if is_poll else ())
            if request.DESCRIPTOR.name.endswith("ExtendRequest"):
                self._note_heartbeats(request, reply)
            return reply
        finally:
            life.open_calls.remove(due_s)
            if not is_fine or life.process.loop.now_s > due_s + PROMPT_S:
                life.troubles.append((sent_s, life.process.loop.now_s))

    async def open_stream(self) -> StreamCall:
        """See Client.open_stream."""
        if self.life.polls:
            raise Unimplemented("the proxy does not route StreamRetrieve")
        return _WatchedStream(self, await super().open_stream())


class _WatchedStream:
    """A StreamCall. The Worker may keep leases back until the stream has closed."""

    def __init__(self, client: WatchedClient, call: StreamCall) -> None:
        self._client, self._call, self._closed_s = client, call, math.inf
        self.has_begun, self.write, self.cancel = call.has_begun, call.write, call.cancel

    async def close_requests(self) -> None:
        self._closed_s = asyncio.get_running_loop().time()
        await self._call.close_requests()

    async def read(self) -> pb.StreamRetrieveResponse | None:
        life, is_fine = self._client.life, False
        try:
            reply = await self._call.read()
            is_fine = life.process.loop.now_s <= self._closed_s + PROMPT_S
        finally:
            if not is_fine:
                now_s = life.process.loop.now_s
                life.troubles.append((min(self._closed_s, now_s), now_s))
        self._client.note_leases(reply.tasks if reply else ())
        return reply
