"""The path of every call: per-task order, retries, coalescing, hedging, then the connection."""

from __future__ import annotations

import asyncio
import functools
import math
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, Self, TypeAlias, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import Message

from ddq import tracing
from ddq.client.access import Access, Certificates, Metadata
from ddq.client.codec import tasks as convert
from ddq.client.codec.arguments import listed, seconds
from ddq.client.codec.batch import Item, item_results
from ddq.client.rpc.attempt_limit import AttemptLimits
from ddq.client.rpc.clock import SystemTiming, Timing, store_time_ms
from ddq.client.rpc.coalesce import ENQUEUE_INTERVAL_S, Coalescer
from ddq.client.rpc.connection import Connection, overdue_handler
from ddq.client.rpc.hedge import Hedge, OnOverdue
from ddq.client.rpc.items import ItemRpc, V, raise_shared_error, split
from ddq.client.rpc.methods import ENQUEUE, EXTEND, RETRIEVE, Rpc
from ddq.client.rpc.order import Calls, Key, KeyOrder, TaskLocks, wait_for_calls
from ddq.client.rpc.retry import ATTEMPT_MIN_S, Backoff, Retrier
from ddq.client.rpc.route import Route
from ddq.client.rpc.status import AttemptFailedError, Failure, unreadable_reply
from ddq.client.types import ItemResult
from ddq.config import LIMITS
from ddq.entropy import Entropy, SystemEntropy, uuid7
from ddq.errors import DdqError, PayloadTooLarge
from ddq.v1 import delay_queue_service_pb2 as pb

Q = TypeVar("Q", bound=Message)
A = TypeVar("A", bound=Message)

FLUSH_TIMEOUT_S = 1.0
DEFAULT_TIMEOUT_S = 15.0

latest_deadline_s: ContextVar[float] = ContextVar("ddq deadline", default=math.inf)
"""The monotonic time after which the batches and key cancels of this context have no effect.
Unlike a timeout, it also holds if the process is paused before it makes the call."""

Method: TypeAlias = grpc.aio.UnaryUnaryMultiCallable[Q, A]


class Invoker:
    """Base class of the groups of client methods; see Client for the arguments."""

    def __init__(
        self,
        address: str,
        *,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        access: Access | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        timing: Timing | None = None,
        entropy: Entropy | None = None,
        backoff: Backoff | None = None,
    ) -> None:
        self._address = address
        self._timeout_s = seconds("timeout_s", timeout_s)
        self._access = access or Access()
        certificates = Certificates(self._access, credentials)
        encrypted = certificates.current is not None
        self._metadata: Callable[[], Metadata | None] = self._access.metadata(
            address, encrypted=encrypted
        )
        self._backoff = backoff
        self._timing = timing or SystemTiming()
        self._entropy = entropy or SystemEntropy()
        self._retrier = Retrier(self._timing, self._entropy, backoff or Backoff())
        self._connection = Connection(address, certificates, self._metadata)
        self._connection.limits = AttemptLimits(backoff)
        self.worker_id = ""
        self._route = Route()
        self._locks = TaskLocks()
        self._key_order = KeyOrder()
        self._queue = self._connection.queue
        self._admin = self._connection.admin
        self._coalescers: dict[ItemRpc[Any], Coalescer[Any]] = {}

    def duplicate(self) -> Self:
        """Create another client with the same address and settings, and its own connection.

        Call this in the event loop that will use the new client.

        Raises:
            WrongProcessError: this client was created in another process.
        """
        self._connection.check_process()
        certificates = self._connection.certificates
        twin = type(self)(
            self._address,
            timeout_s=self._timeout_s,
            access=self._access,
            credentials=certificates.current,
            timing=self._timing,
            entropy=self._entropy,
            backoff=self._backoff,
        )
        twin._connection.certificates = certificates  # noqa: SLF001 - the same class
        twin._route = self._route  # noqa: SLF001
        return twin

    @property
    def address(self) -> str:
        """Return the address that the client was created with."""
        return self._address

    async def close(self) -> None:
        """Close the connection. Calls in flight fail and are not retried.

        A write that may already have taken effect raises OutcomeUnknown.
        """
        self._retrier.close()
        try:
            # Without the interval of a steady flow, these calls might have finished already.
            if delayed := [task for each in self._coalescers.values() for task in each.flush()]:
                await asyncio.wait(delayed, timeout=FLUSH_TIMEOUT_S)
        finally:
            await self._connection.close()

    async def connect(self, *, timeout_s: float | None = None) -> None:
        """Connect to the server now, and raise if the first attempt fails.

        This is optional: all other methods connect on demand and retry until their timeout.

        Raises:
            TransportError: the server cannot be reached.
        """
        await self._connection.connect(self._span_s(timeout_s))

    def _span_s(self, timeout_s: float | None) -> float:
        """Check that the client is usable here, and return the call's timeout.

        Raises:
            RuntimeError: the client is closed, or belongs to another event loop.
            TypeError: ``timeout_s`` is not a number.
        """
        if self._connection.is_closed:
            raise RuntimeError("the client is closed")
        if self._connection.loop is not asyncio.get_running_loop():
            # gRPC could send the request all the same, and then fail to wait for the answer.
            self._connection.check_process()
            raise RuntimeError(
                "the client belongs to another event loop, and nothing was sent; create it in the "
                "coroutine that asyncio.run() runs, or use SyncClient, which works in all threads"
            )
        return self._timeout_s if timeout_s is None else seconds("timeout_s", timeout_s)

    def _deadline(self, timeout_s: float | None, extra: timedelta | None = None) -> float:
        """Return the deadline of a call that starts now, in monotonic seconds."""
        span_s = self._span_s(timeout_s)
        if extra is not None:
            span_s += extra.total_seconds()
        return min(self._timing.monotonic_s() + span_s, latest_deadline_s.get())

    def _new_id(self) -> str:
        return uuid7(self._timing.wall_ms(), self._entropy)

    async def _call(
        self,
        rpc: Rpc,
        what: str,
        method: Method[Q, A],
        request: Q,
        deadline_s: float,
        on_failure: Callable[[], None] = lambda: None,
    ) -> A:
        """Send one request, with retries. ``what`` names its subject in messages.

        ``on_failure`` runs after each failed attempt, and may change the request.
        """

        async def send(timeout_s: float, on_overdue: OnOverdue | None) -> Sequence[A]:
            return [await self._attempt(method, request, timeout_s, on_overdue)]

        async def attempt(_: object, not_after_ms: int, timeout_s: float) -> Sequence[A | Failure]:
            if "not_after" in request.DESCRIPTOR.fields_by_name:
                request.not_after.FromMilliseconds(not_after_ms)  # type: ignore[attr-defined]
            _check_size(request)
            try:
                if rpc is RETRIEVE:
                    # A retry returns the same leases, and an open first attempt could lease later.
                    return await send(timeout_s, None)
                return await Hedge(self._retrier, rpc, send, timeout_s).run()
            except AttemptFailedError:
                on_failure()
                raise

        (outcome,) = await self._retrier.run(rpc, [what], attempt, deadline_s)
        if isinstance(outcome, DdqError):
            raise outcome from outcome.__cause__
        return outcome

    def _in_order(self, keys: set[Key], deadline_s: float) -> AbstractAsyncContextManager[None]:
        """Run a block after the earlier mutations of these tasks, and before the later ones."""
        return self._locks.holding(keys, self._retrier.remaining_s(deadline_s))

    async def _call_on_task(
        self, rpc: Rpc, key: Key, method: Method[Q, A], request: Q, deadline_s: float
    ) -> A:
        """Send a request that changes one task, in its turn."""
        async with self._in_order({key}, deadline_s):
            return await self._call(rpc, "/".join(key), method, request, deadline_s)

    async def _call_item(
        self, kind: ItemRpc[V], item: Item[Any], timeout_s: float | None, after: Calls | None = None
    ) -> V:
        """Send one item in its turn, with retries. Concurrent calls share requests.

        Args:
            after: earlier calls on the task's key.
        """
        span_s = self._span_s(timeout_s)
        deadline_s = self._timing.monotonic_s() + span_s
        topic = item.topic
        if type(topic) is not str or not topic.isascii():
            convert.text("topic", topic)
        coalescer: Coalescer[V] | None = self._coalescers.get(kind)
        if coalescer is None:
            send = functools.partial(self._attempt_items, kind)
            interval_s = ENQUEUE_INTERVAL_S if kind.rpc is ENQUEUE else 0.0
            coalescer = self._coalescers[kind] = Coalescer(send, self._new_id, interval_s)
        # An extension that waited behind other calls would lose its lease.
        keys = () if kind.rpc is EXTEND else ((topic, item.id),)
        if keys and not self._locks.try_acquire(keys[0]):
            await self._locks.acquire({*keys}, span_s)
        try:
            if after:
                await wait_for_calls(after, self._retrier.remaining_s(deadline_s))
            coalescer.admit(topic)
            (outcome,) = await self._retrier.run(
                kind.rpc, (item,), coalescer.attempt, deadline_s, _name
            )
        except asyncio.CancelledError:
            # A shared request outlives its callers, and the next call must not overtake it.
            self._locks.release_after(coalescer.in_flight(topic), keys)
            keys = ()
            raise
        finally:
            self._locks.release(keys)
        if isinstance(outcome, DdqError):
            raise outcome from outcome.__cause__
        return outcome

    async def _call_batches(
        self,
        kind: ItemRpc[V],
        items: Sequence[Item[Any]],
        timeout_s: float | None,
        *,
        request_id: str | None = None,
        on_result: Callable[[int, ItemResult[V]], None] | None = None,
        ids_may_recur: bool = False,
        after: Calls | None = None,
    ) -> list[ItemResult[V]]:
        """Send any number of items, and return their results in order.

        Topics are sent concurrently, or an unresponsive one would use up the time of the others.

        Args:
            on_result: gets each item's position and result as soon as that is final.
            ids_may_recur: see split.
            after: earlier calls on the tasks' keys.

        Raises:
            DdqError: no request got a reply with results, and all failed in the same way.
        """
        deadline_s = self._deadline(timeout_s)
        outcomes: list[Any] = [None] * len(items)
        keys = set() if kind.rpc is EXTEND else {(item.topic, item.id) for item in items}
        releases_early, any_reply = len(keys) == len(items), False

        def finish(positions: list[int], index: int, outcome: object) -> None:
            position = positions[index]
            item, outcomes[position] = items[position], outcome
            if releases_early:
                # Later calls on this task need not wait for the retries of other items.
                keys.remove(key := (item.topic, item.id))
                self._locks.release([key])
            if on_result is not None:
                on_result(position, item_results([item], [outcome])[0])

        async def send(batches: list[list[int]]) -> None:
            nonlocal any_reply
            for positions in batches:
                batch = [items[position] for position in positions]
                found, has_reply = await self._call_batch(
                    kind, batch, deadline_s, functools.partial(finish, positions), request_id
                )
                any_reply |= has_reply
                if len(batch) == len(items) and on_result is None:
                    outcomes[:] = found
                elif outcomes[positions[0]] is None:
                    for index, outcome in enumerate(found):
                        finish(positions, index, outcome)

        topics = split(items, ids_may_recur=ids_may_recur)
        async with self._in_order(keys, deadline_s):
            if after:
                await wait_for_calls(after, self._retrier.remaining_s(deadline_s))
            try:
                await (send(*topics) if len(topics) == 1 else asyncio.gather(*map(send, topics)))
            finally:
                # If one topic raised, the others continue without their locks.
                releases_early = False
        if not any_reply:
            raise_shared_error(outcomes)
        return item_results(items, outcomes)

    async def _call_batch(
        self,
        kind: ItemRpc[V],
        items: Sequence[Any],
        deadline_s: float,
        on_outcome: Callable[[int, Any], None],
        request_id: str | None = None,
    ) -> tuple[Sequence[object], bool]:
        """Send one batch, with retries. Return its outcomes, and whether any reply had results."""
        has_reply = False

        async def attempt(pending: Sequence[Any], not_after_ms: int, timeout_s: float) -> Any:
            nonlocal has_reply
            found = await self._attempt_batch(kind, pending, not_after_ms, timeout_s, request_id)
            has_reply = True
            return found

        outcomes = await self._retrier.run(kind.rpc, items, attempt, deadline_s, _name, on_outcome)
        return outcomes, has_reply

    # One attempt

    async def _attempt_items(
        self, kind: ItemRpc[V], items: Sequence[Item[Any]], not_after_ms: int, timeout_s: float
    ) -> Sequence[V | Failure]:
        first = items[0]
        if len(items) > 1:
            return await self._attempt_batch(kind, items, not_after_ms, timeout_s, first.request_id)
        request = kind.request(first, convert.timestamp(not_after_ms))
        _check_size(request)
        method = getattr(self._queue, kind.rpc.name)

        async def send(timeout_s: float, on_overdue: OnOverdue) -> Sequence[V | Failure]:
            reply = await self._attempt(method, request, timeout_s, on_overdue)
            return kind.verified(items, reply, [kind.convert(reply.result, reply.receipt)])

        return await Hedge(self._retrier, kind.rpc, send, timeout_s).run()

    async def _attempt_batch(
        self,
        kind: ItemRpc[V],
        items: Sequence[Any],
        not_after_ms: int,
        timeout_s: float,
        request_id: str | None,
    ) -> Sequence[V | Failure]:
        request = kind.batch_request(items, convert.timestamp(not_after_ms), request_id)
        method = getattr(self._queue, f"Batch{kind.rpc.name}")

        async def send(timeout_s: float, on_overdue: OnOverdue) -> Sequence[V | Failure]:
            reply = await self._attempt(method, request, timeout_s, on_overdue)
            if len(reply.results) != len(items):
                # Only its position ties a result to its item.
                problem = f"has {len(reply.results)} results for {len(items)} items"
                raise AttemptFailedError(unreadable_reply(problem))
            return kind.verified(items, reply, kind.outcomes(reply))

        return await Hedge(self._retrier, kind.rpc, send, timeout_s).run()

    async def _attempt(
        self, method: Method[Q, A], request: Q, timeout_s: float, on_overdue: OnOverdue | None
    ) -> A:
        tracer, metadata = tracing.current, self._metadata()
        with (
            nullcontext((None, metadata))
            if tracer is None
            else tracer.call(request, self._address, metadata)
        ) as (span, metadata):
            timeout_s = max(ATTEMPT_MIN_S, timeout_s - await self._connection.ready(timeout_s))
            sent_s = self._timing.monotonic_s()
            overdue_handler.set(on_overdue)
            try:
                reply: A | None = await self._connection.call(method, request, timeout_s, metadata)
            except AttemptFailedError as failed:
                failed.failure = self._route.classify(failed.failure)
                raise
            if reply is None:
                # gRPC's value for bytes that it could not parse.
                raise AttemptFailedError(unreadable_reply())
            self._route.has_worked = True
            if (store_ms := store_time_ms(reply)) is not None:
                self._retrier.store_time.observe(store_ms, sent_s)
            if tracer and span and isinstance(reply, pb.RetrieveResponse):
                tracer.received(span, reply.tasks)
            return reply


def _name(item: Item[Any]) -> str:
    return f"{item.topic}/{item.id}"


def _check_size(request: Message) -> None:
    """Reject an oversized request here: gRPC's error would not name the limit."""
    size_bytes = request.ByteSize()
    if size_bytes > LIMITS.request_max_bytes:
        raise PayloadTooLarge(
            f"the request is {size_bytes} bytes; the limit is {LIMITS.request_max_bytes} for a "
            f"request and {LIMITS.payload_max_bytes} for a payload"
        )


def check_topics(topics: str | Sequence[str]) -> list[str]:
    """Return one topic or several as a validated list."""
    return [convert.text("topics", name) for name in listed("topics", topics)]
