"""Puts items into requests: those of a batch method, and the attempts of concurrent single calls.

A request costs about half a millisecond of CPU on each side, whatever it holds. Calls that share a
request keep their own deadlines, retries and outcomes.
"""

from __future__ import annotations

import asyncio
import math
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import partial
from itertools import accumulate
from typing import Any

import grpc
from google.protobuf.message import Message

from ddq.base.batching import Batcher, BatchPolicy, Entry
from ddq.base.task_options import OPTION_NAMES
from ddq.client.rpc.methods import ENQUEUE, Rpc
from ddq.client.rpc.status import (
    AttemptFailedError,
    Failure,
    failure_of_status,
    transport_failure,
    unreadable_reply,
)
from ddq.client.types import ItemResult
from ddq.config import LIMITS, MIB
from ddq.errors import DdqError, InvalidArgument, OptionIgnored, Overloaded, RequestExpired
from ddq.v1 import delay_queue_service_pb2 as pb

BODY_MAX_BYTES = 1_000_000
"""Limit for the items of a batch, and for all requests of a stream together. With their framing
they stay below 1 MiB, nginx's default client_max_body_size."""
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

_OPTION_NAMES = frozenset(OPTION_NAMES)

type Read[V] = Callable[[Any], Sequence[V | Failure]]
"""Returns the outcome of each item in a reply."""


@dataclass(slots=True)
class Item:
    """The part of a request that concerns one task.

    Attributes:
        data: a serialized batch request with only this item. Protobuf reads several of these,
            joined, as one request, which is much faster than copying messages into it.
        request_id: the id of the request that first carried the item, by which the store recognizes
            a retry; empty until then. None: the task's id or lease token identifies a retry.
    """

    topic: str
    id: str
    data: bytes
    request_id: str | None = None


class ItemRpc[V]:
    """Both forms of an RPC, such as Ack and BatchAck.

    Args:
        convert: makes the caller's value from a result and its receipt.
    """

    def __init__(self, rpc: Rpc[Any], convert: Callable[[Any, Any], V]) -> None:
        name = f"Batch{rpc.name}"
        self.rpc = rpc
        self.batch_rpc = replace(rpc, name=name, reply=getattr(pb, f"{name}Response"))
        self._convert = convert
        self._single = getattr(pb, f"{rpc.name}Request")
        self._batch = getattr(pb, f"{name}Request")

    def item(self, topic: str, task_id: str, **fields: Any) -> Item:
        """Build an item from the fields of its message."""
        request = self._batch()
        request.items.add(id=task_id, **fields)
        return Item(topic, task_id, request.SerializeToString())

    def batch_request(self, items: Sequence[Any], not_after_ms: int, request_id: str | None) -> Any:
        """Build the request for items of one topic."""
        request = self._batch.FromString(b"".join([item.data for item in items]))
        request.topic = items[0].topic
        not_after = request.not_after
        not_after.seconds, not_after.nanos = not_after_ms // 1_000, not_after_ms % 1_000 * 1_000_000
        if request_id:
            request.request_id = request_id
        return request

    def send(
        self,
        attempt: Callable[[Rpc[Any], Message, Read[V], float], Awaitable[Sequence[V | Failure]]],
        items: Sequence[Item],
        not_after_ms: int,
        timeout_s: float,
    ) -> Awaitable[Sequence[V | Failure]]:
        """Give ``attempt`` one request for the items of coalesced calls, in the form that fits."""
        rpc, request = self.batch_rpc, self.batch_request(items, not_after_ms, items[0].request_id)
        if len(items) == 1:
            # The single form has the fields of the batch and those of its item.
            pairs = *request.ListFields(), *request.items[0].ListFields()
            fields = {field.name: value for field, value in pairs if field.name != "items"}
            rpc, request = self.rpc, self._single(**fields)
        return attempt(rpc, request, partial(self.outcomes, items), timeout_s)

    def outcomes(self, items: Sequence[Any], reply: Any) -> Sequence[V | Failure]:
        """Return the value or the failure of each item in a reply of either form."""
        convert = self._convert
        outcomes: list[V | Failure]
        if type(reply) is self.rpc.reply:
            outcomes = [convert(reply.result, reply.receipt)]
        else:
            outcomes = [
                failure_of_status(each.status)
                if each.status.code
                else convert(each.result, each.receipt)
                for each in results_of(items, reply)
            ]
        if self.rpc is ENQUEUE and (unknown := _OPTION_NAMES.difference(reply.known_options)):
            _fail_ignored_options(items, outcomes, unknown)
        return outcomes


def results_of(items: Sequence[object], reply: Any) -> Sequence[Any]:
    """Return the results of a batch reply. Only its position ties a result to its item."""
    results: Sequence[Any] = reply.results
    if len(results) != len(items):
        problem = f"has {len(results)} results for {len(items)} items"
        raise AttemptFailedError(unreadable_reply(problem))
    return results


def _fail_ignored_options(
    items: Sequence[Item], outcomes: list[Any], unknown: frozenset[str]
) -> None:
    """Fail each task that the server has accepted without one of its options."""
    for at, item in enumerate(items):
        sent: Message = pb.BatchEnqueueRequest.FromString(item.data).items[0].task
        ignored = [name for name in OPTION_NAMES if name in unknown and sent.HasField(name)]
        if ignored and not isinstance(outcomes[at], Failure):
            error = OptionIgnored(
                f"{item.topic}/{item.id} was enqueued without its {' and '.join(ignored)}, which "
                "the server does not support; cancel the task if it must not run like that, and "
                "upgrade the servers",
                metadata={"topic": item.topic, "id": item.id},
            )
            # Definite: the outcome is known, and the retry loop must pass this error on.
            outcomes[at] = Failure(error, definite=True, repeatable=False)


def item_results(items: Sequence[Any], outcomes: Sequence[Any]) -> list[ItemResult[Any]]:
    """Pair the id of each item with its value or error."""
    return [
        ItemResult(item.id, error=each) if isinstance(each, DdqError) else ItemResult(item.id, each)
        for item, each in zip(items, outcomes, strict=True)
    ]


def split(items: Sequence[Item], *, ids_may_recur: bool = False) -> list[list[list[int]]]:
    """Return the positions of the items for each topic, in batches that a server accepts.

    Args:
        ids_may_recur: put each further item of an id into a later batch. A server rejects a batch
            that has an id twice, and a worker may hold an old and a new lease of one id.
    """
    rounds: defaultdict[str, defaultdict[int, list[int]]] = defaultdict(lambda: defaultdict(list))
    seen: Counter[tuple[str, str]] = Counter()
    for position, item in enumerate(items):
        if ids_may_recur:
            seen[item.topic, item.id] += 1
        rounds[item.topic][seen[item.topic, item.id] if ids_may_recur else 0].append(position)

    def batches(positions: list[int]) -> Iterator[list[int]]:
        totals = [0, *accumulate([len(items[position].data) for position in positions])]
        start = 0
        while start < len(positions):
            fitting = bisect_right(totals, totals[start] + BODY_MAX_BYTES) - 1
            end = min(max(fitting, start + 1), start + LIMITS.batch_max_items)
            yield positions[start:end]
            start = end

    return [[batch for each in own.values() for batch in batches(each)] for own in rounds.values()]


def note_call(now_s: float) -> bool:
    """Record a call of the current context, and return whether the call is urgent."""
    until_s = urgent_until_s.get()
    if until_s < now_s + SERIES_S:
        # Twice as far, so that a busy caller rarely pays for changing its context.
        urgent_until_s.set(now_s + 2 * SERIES_S)
    return now_s < until_s


class Coalescer[V]:
    """Collects the attempts of concurrent calls of one RPC into requests, by topic.

    Args:
        send: makes one attempt for items that have the same topic and request_id.
        new_id: makes the request_id for items that need one.
        is_paced: a steady flow waits for ENQUEUE_INTERVAL_S between its requests.
    """

    def __init__(
        self,
        send: Callable[[Sequence[Item], int, float], Awaitable[Sequence[V | Failure]]],
        new_id: Callable[[], str],
        *,
        is_paced: bool = False,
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
            interval_s=ENQUEUE_INTERVAL_S if is_paced else 0.0,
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
        self, items: Sequence[Item], not_after_ms: int, timeout_s: float
    ) -> Awaitable[Sequence[V | Failure]]:
        """Make an attempt for one item in the next request; see call.Attempt."""
        (item,), now_s = items, self._loop.time()
        entry = Entry(
            (item, not_after_ms),
            item.id,
            len(item.data),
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
        self, topic: str, batch: list[Entry[tuple[Item, int]]], beside: tuple[Failure, ...] = ()
    ) -> None:
        """Send entries with the earliest of their deadlines, and give each its own outcome."""
        items, limits_ms = zip(*[entry.item for entry in batch], strict=True)
        if items[0].request_id == "":
            request_id = self._new_id()
            for item in items:
                item.request_id = request_id
        not_after_ms = min(limits_ms)
        timeout_s = min([entry.deadline_s for entry in batch]) - self._loop.time()
        try:
            outcomes = await self._send(items, not_after_ms, timeout_s)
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
                own = replace(
                    outcome,
                    error=outcome.error.copy(),
                    repeatable=outcome.repeatable or other_expired,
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
