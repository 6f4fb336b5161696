"""Sends the attempts of concurrent calls in one request.

A request costs about half a millisecond of CPU on each side, whatever it holds. Each call keeps its
own deadline, retries and outcome.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, Generic, TypeAlias

import grpc

from ddq.batching import Batcher, BatchPolicy, Entry
from ddq.client.codec.batch import Item
from ddq.client.rpc.items import BODY_MAX_BYTES, V
from ddq.client.rpc.retry import ATTEMPT_MIN_S, Attempt
from ddq.client.rpc.status import AttemptFailedError, Failure, transport_failure
from ddq.config import LIMITS, MIB
from ddq.errors import InvalidArgument, Overloaded, RequestExpired

IN_FLIGHT_MAX_COUNT = 3
"""Requests in flight for one RPC and topic; more only make the batches smaller."""
SHARE_MIN_COUNT = 25
"""Up to this many attempts stay in one request, which costs as much as about ten of them."""
ENQUEUE_INTERVAL_S = 0.02
"""The interval between the requests of a steady flow of enqueues."""
URGENT_S = 1.0
"""A call with no more time left than this does not wait for that interval."""
SERIES_S = 0.1
"""A caller that calls again within this time makes its calls in series."""
WAITING_MAX_COUNT = 100_000
"""Calls of one RPC and topic that may wait to be sent."""
WAITING_MAX_BYTES = 256 * MIB
"""Limit for their total size; a single call may always wait."""

urgent_until_s = ContextVar("urgent_until_s", default=-math.inf)
"""Until then, this context's calls do not wait for the interval, because further work waits for
each call: a blocked thread, a worker's slot, or the caller's own next call."""

_Entry: TypeAlias = Entry[tuple[Item[Any], int]]
"""An item with its ``not_after`` in ms."""


def note_call(now_s: float) -> bool:
    """Record a call of the current context, and return whether the call is urgent."""
    until_s = urgent_until_s.get()
    if until_s < now_s + SERIES_S:
        # Twice as far, so that a busy caller rarely pays for changing its context.
        urgent_until_s.set(now_s + 2 * SERIES_S)
    return now_s < until_s


class Coalescer(Generic[V]):
    """Coalesces the attempts of one RPC, by topic.

    Args:
        send: sends items that have the same topic and request_id.
        new_id: makes the request_id for items that need one.
        interval_s: see BatchPolicy.
    """

    def __init__(
        self, send: Attempt[Item[Any], V], new_id: Callable[[], str], interval_s: float = 0.0
    ) -> None:
        self._send = send
        self._new_id = new_id
        self._loop = asyncio.get_running_loop()
        policy = BatchPolicy(
            LIMITS.batch_max_items,
            BODY_MAX_BYTES,
            slots=IN_FLIGHT_MAX_COUNT,
            split_count=SHARE_MIN_COUNT,
            expired=_not_sent,
            interval_s=interval_s,
        )
        self._batcher = Batcher(self._send_batch, policy)
        self.flush = self._batcher.flush

    def admit(self, topic: str) -> None:
        """Raise Overloaded if too many calls wait. Not for retries: the error is definite."""
        queue = self._batcher.queues.get(topic)
        if queue is not None and (
            len(queue.waiting) >= WAITING_MAX_COUNT or queue.waiting_bytes >= WAITING_MAX_BYTES
        ):
            raise Overloaded(
                f"{len(queue.waiting)} calls ({queue.waiting_bytes} bytes) are already queued in "
                "this client because the server is not keeping up; slow down and retry"
            )

    def attempt(
        self, items: Sequence[Item[Any]], not_after_ms: int, timeout_s: float
    ) -> Awaitable[Sequence[V | Failure]]:
        """Make an attempt for one item; see retry.Attempt."""
        (item,), now_s = items, self._loop.time()
        entry = Entry(
            (item, not_after_ms),
            item.id,
            item.size_bytes,
            now_s + timeout_s,
            self._loop.create_future(),
            # A request has one request_id, so a retry joins only retries of the same request.
            item.request_id,
            note_call(now_s) or timeout_s <= URGENT_S,
        )
        return self._batcher.submit(item.topic, entry)

    def in_flight(self, topic: str) -> asyncio.Future[Any]:
        """Return a future that is done when the requests now in flight have finished."""
        queue = self._batcher.queues.get(topic)
        return asyncio.gather(*(queue.in_flight if queue else ()), return_exceptions=True)

    async def _send_batch(
        self, topic: str, batch: list[_Entry], beside: tuple[Failure, ...] = ()
    ) -> None:
        items, limits_ms = zip(*[entry.item for entry in batch], strict=True)
        if items[0].request_id == "":
            request_id = self._new_id()
            for item in items:
                item.request_id = request_id
        not_after_ms = min(limits_ms)
        timeout_s = min([entry.deadline_s for entry in batch]) - self._loop.time()
        try:
            outcomes = await self._send(items, not_after_ms, max(ATTEMPT_MIN_S, timeout_s))
        except AttemptFailedError as failed:
            if len(batch) > 1 and isinstance(failed.failure.error, InvalidArgument):
                # One item is invalid, and the message names a position that no caller knows.
                beside = failed.failure.beside
                await asyncio.gather(*[self._send_batch(topic, [entry], beside) for entry in batch])
                return
            outcomes = [failed.failure] * len(batch)
        for entry, own_ms, outcome in zip(batch, limits_ms, outcomes, strict=True):
            if entry.result.done():
                continue
            if isinstance(outcome, Failure):
                other_expired = isinstance(outcome.error, RequestExpired) and own_ms > not_after_ms
                retry = outcome.repeatable or other_expired
                own = replace(
                    outcome,
                    error=outcome.error.copy(),
                    repeatable=retry,
                    shared_not_after_ms=not_after_ms,
                    beside=(*beside, *outcome.beside),
                )
                entry.result.set_result((own,))
            else:
                entry.result.set_result((outcome,))


def _not_sent() -> AttemptFailedError:
    why = "the deadline passed before the request was sent"
    failure = transport_failure(grpc.StatusCode.DEADLINE_EXCEEDED, why)
    return AttemptFailedError(replace(failure, definite=True))
