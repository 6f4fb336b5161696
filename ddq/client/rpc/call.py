"""The path of every call, around the client's one retry loop. A single call is a batch of one.

A mutation either succeeds, raises OutcomeUnknown, or raises an error after which it has had no
effect and never will. For example, if an enqueue's reply is lost in a failover:

1. The attempt fails without being ``definite``: the connection breaks, or the server responds with
   WRITE_OUTCOME_UNKNOWN. If nothing arrives at all, Hedge sends a copy of the request.
2. ``_retry`` backs off, and sends the task again. Its id was chosen before the first attempt.
3. If the new master has the task, the store recognizes its id and content, and the caller gets
   ``created=False``. That holds also if the task has run or was cancelled meanwhile, because its
   tombstone outlives the deadline. If the failover has lost the task, the retry creates it, and a
   delay counts from then.
4. If no attempt is confirmed by the deadline, the caller gets OutcomeUnknown (outcome.py). Each
   request carries that deadline as ``not_after``, and the store rejects an attempt that is later.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any, Self

import grpc
from google.protobuf.message import Message

from ddq import tracing
from ddq.base.entropy import Entropy, SystemEntropy, uuid7_of
from ddq.base.spawning import start_soon
from ddq.client.access import Access, Certificates
from ddq.client.codec import tasks as convert
from ddq.client.codec.arguments import seconds
from ddq.client.rpc.batch import Coalescer, Item, ItemRpc, Read, item_results, split
from ddq.client.rpc.clock import StoreTime, SystemTiming, Timing
from ddq.client.rpc.connection import FIRST_LIMIT_S, AttemptLimits, Connection
from ddq.client.rpc.methods import ENQUEUE, EXTEND, RETRIEVE, Rpc
from ddq.client.rpc.order import Key, KeyOrder, KeyTurn, TaskLocks
from ddq.client.rpc.outcome import Backoff, Copies, Progress, Rank, raise_shared_error
from ddq.client.rpc.status import AttemptFailedError, Failure, Route, replaced
from ddq.client.types import ItemResult
from ddq.config import LIMITS
from ddq.errors import DdqError, PayloadTooLarge
from ddq.v1 import delay_queue_service_pb2 as pb

DEFAULT_TIMEOUT_S = 15.0
FLUSH_TIMEOUT_S = 1.0
"""How long close() waits for the enqueues that pacing has delayed."""
ATTEMPT_MIN_S = 0.001
"""The shortest timeout of an attempt: to gRPC, 0 means no timeout."""
LAST_RETRY_S = 0.1
"""No retry starts with less time than this, or than a tenth of a short timeout. Such a retry would
time out, and turn a definite error into OutcomeUnknown."""
COPIES_WAIT_S = FIRST_LIMIT_S
"""How long a success waits for the other copies of its request, which may tell more about it."""

latest_deadline_s: ContextVar[float] = ContextVar("ddq deadline", default=math.inf)
"""The monotonic time after which the batches and key cancels of this context have no effect.
Unlike a timeout, it also holds if the process is paused before it makes the call."""

type Attempt[T, V] = Callable[[Sequence[T], int, float], Awaitable[Sequence[V | Failure]]]
"""Sends items once, given ``not_after`` in ms since 1970 and a timeout in seconds. Returns a value
or a Failure for each, or raises AttemptFailedError for all."""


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
        self._metadata = self._access.metadata(address, encrypted=certificates.current is not None)
        self._backoff = backoff or Backoff()
        self._timing = timing or SystemTiming()
        self._entropy = entropy or SystemEntropy()
        self._store_time = StoreTime(self._timing)
        self._connection = Connection(address, certificates, self._metadata)
        self._connection.limits = AttemptLimits(self._backoff)
        self._route = Route()
        self._locks = TaskLocks()
        self._key_order = KeyOrder()
        self._coalescers: dict[ItemRpc[Any], Coalescer[Any]] = {}
        self._backoffs: set[asyncio.Future[None]] = set()
        self._may_retry = True
        self.worker_id = ""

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
        self._may_retry = False
        for backoff in self._backoffs:
            backoff.cancel()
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
            # gRPC could send the request all the same, and then fail to wait for the response.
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

    def _remaining_s(self, deadline_s: float) -> float:
        return max(ATTEMPT_MIN_S, deadline_s - self._timing.monotonic_s())

    def _new_id(self) -> str:
        return uuid7_of(self._timing.wall_ms(), self._entropy.token(10))

    def _in_order(self, keys: set[Key], deadline_s: float) -> AbstractAsyncContextManager[None]:
        """Run a block after the earlier mutations of these tasks, and before the later ones."""
        return self._locks.holding(keys, self._remaining_s(deadline_s))

    # The three kinds of call: a request, one item, and many items

    async def _call[A: Message](self, rpc: Rpc[A], what: str, request: Any, deadline_s: float) -> A:
        """Send one request, with retries. ``what`` names its subject in messages."""

        async def attempt(_: object, not_after_ms: int, timeout_s: float) -> Sequence[A | Failure]:
            if "not_after" in request.DESCRIPTOR.fields_by_name:
                request.not_after.FromMilliseconds(not_after_ms)
            try:
                return await self._attempt(rpc, request, lambda reply: [reply], timeout_s)
            except AttemptFailedError:
                if rpc is RETRIEVE and request.attempt:
                    # The server then returns the leases that this attempt may have got.
                    request.attempt = pb.RETRIEVE_ATTEMPT_RETRY
                raise

        (outcome,) = await self._retry(rpc, [what], attempt, deadline_s)
        if isinstance(outcome, DdqError):
            raise outcome from outcome.__cause__
        return outcome

    async def _call_item[V](
        self, kind: ItemRpc[V], item: Item, timeout_s: float | None, key: str | None = None
    ) -> V:
        """Send one item in its turn, with retries. Concurrent calls share requests.

        Args:
            key: the ``key`` option of an enqueue, which orders it with the cancels of that key.
        """
        span_s = self._span_s(timeout_s)
        deadline_s = self._timing.monotonic_s() + span_s
        topic = convert.text("topic", item.topic)
        coalescer: Coalescer[V] | None = self._coalescers.get(kind)
        if coalescer is None:
            send, is_paced = partial(kind.send, self._attempt), kind.rpc is ENQUEUE
            coalescer = self._coalescers[kind] = Coalescer(send, self._new_id, is_paced=is_paced)
        # An extension that waited behind other calls would lose its lease.
        ids = () if kind.rpc is EXTEND else ((topic, item.id),)
        turn = None if key is None else KeyTurn(self._key_order, {(topic, key)})
        held: tuple[Key, ...] = ()
        try:
            if ids and not self._locks.try_acquire(ids[0]):
                await self._locks.acquire({*ids}, span_s)
            held = ids
            if turn and turn.earlier:
                await turn.wait(self._remaining_s(deadline_s))
            coalescer.admit(topic)
            (outcome,) = await self._retry(kind.rpc, (item,), coalescer.attempt, deadline_s)
        except asyncio.CancelledError:
            # A shared request outlives its callers, and the next call must not overtake it.
            shared = coalescer.in_flight(topic)
            self._locks.release_after(shared, held)
            if turn:
                shared.add_done_callback(turn.close)
            held, turn = (), None
            raise
        finally:
            self._locks.release(held)
            if turn:
                turn.close()
        if isinstance(outcome, DdqError):
            raise outcome from outcome.__cause__
        return outcome

    async def _call_batches[V](
        self,
        kind: ItemRpc[V],
        items: Sequence[Item],
        timeout_s: float | None,
        *,
        request_id: str | None = None,
        on_result: Callable[[int, ItemResult[V]], None] | None = None,
        ids_may_recur: bool = False,
        turn: KeyTurn | None = None,
    ) -> list[ItemResult[V]]:
        """Send any number of items, and return their results in order.

        Topics are sent concurrently, or an unresponsive one would use up the time of the others.

        Args:
            on_result: gets each item's position and result as soon as that is final.
            ids_may_recur: see split.
            turn: orders an enqueue with the cancels of its tasks' keys.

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
                    kind, batch, deadline_s, partial(finish, positions), request_id
                )
                any_reply |= has_reply
                if len(batch) == len(items) and on_result is None:
                    outcomes[:] = found
                elif outcomes[positions[0]] is None:
                    for index, outcome in enumerate(found):
                        finish(positions, index, outcome)

        topics = split(items, ids_may_recur=ids_may_recur)
        async with self._in_order(keys, deadline_s):
            if turn:
                await turn.wait(self._remaining_s(deadline_s))
            try:
                await (send(*topics) if len(topics) == 1 else asyncio.gather(*map(send, topics)))
            finally:
                # If one topic raised, the others continue without their locks.
                releases_early = False
        if not any_reply:
            raise_shared_error(outcomes)
        return item_results(items, outcomes)

    async def _call_batch[V](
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
            request = kind.batch_request(pending, not_after_ms, request_id)
            read = partial(kind.outcomes, pending)
            outcomes = await self._attempt(kind.batch_rpc, request, read, timeout_s)
            has_reply = True
            return outcomes

        return await self._retry(kind.rpc, items, attempt, deadline_s, on_outcome), has_reply

    # The retry loop

    async def _retry[T, V](
        self,
        rpc: Rpc[Any],
        items: Sequence[T],
        attempt: Attempt[T, V],
        deadline_s: float,
        on_outcome: Callable[[int, V | DdqError], None] | None = None,
    ) -> Sequence[V | DdqError]:
        """Send items until each succeeds, fails for good or runs out of time; return the outcomes.

        Args:
            on_outcome: gets each item's position and outcome as soon as that is final, unless the
                first attempt succeeds for all.
        """
        # The wall clock is read first, so that a pause in between cannot move not_after ahead.
        clock, wall_ms, sent_s = (
            self._store_time,
            self._timing.wall_ms(),
            self._timing.monotonic_s(),
        )
        offset_ms, began_s = clock.offset_ms, sent_s
        not_after_ms = wall_ms + offset_ms + round((deadline_s - sent_s) * 1_000)
        pending, progress, pauses, was_corrected = items, None, 0, False
        while True:
            timeout_s = max(ATTEMPT_MIN_S, deadline_s - sent_s)
            try:
                outcomes: Sequence[Any] = await attempt(pending, not_after_ms, timeout_s)
            except AttemptFailedError as failed:
                outcomes = [failed.failure] * len(pending)
            if progress is None:
                if Failure not in map(type, outcomes):
                    return outcomes
                progress = Progress(rpc, items, on_outcome)
            progress.update(outcomes)
            failures = progress.pending

            # If this machine's clock is wrong, the store rejects not_after. Another not_after makes
            # it another request, which is safe only while no attempt can have had an effect.
            mistimed = {at for at, each in failures.items() if clock.learn_from(each.error, sent_s)}
            if mistimed and clock.offset_ms != offset_ms and not progress.may_have_acted:
                offset_ms = clock.offset_ms
                now_ms, left_s = clock.now_ms(), deadline_s - self._timing.monotonic_s()
                not_after_ms = now_ms + round(left_s * 1_000)
            else:
                mistimed = set()
            progress.record(failures.keys() - mistimed, self._timing.monotonic_s() - began_s)

            # A corrected request skips the backoff, but not twice in a row.
            was_corrected = failures.keys() == mistimed and not was_corrected
            if failures and not was_corrected:
                pauses += 1
                if not await self._back_off(pauses, [*failures.values()], began_s, deadline_s):
                    progress.give_up()
            if not failures:
                return progress.outcomes
            pending, sent_s = [items[at] for at in failures], self._timing.monotonic_s()

    async def _back_off(
        self, number: int, failures: Sequence[Failure], began_s: float, deadline_s: float
    ) -> bool:
        """Wait before a retry. Return False if the client closes, or no retry could finish."""
        latest_s = deadline_s - min(LAST_RETRY_S, max(deadline_s - began_s, 0.0) / 10)
        asked_s = max((each.retry_delay_s or 0.0 for each in failures), default=0.0)
        delay_s = self._backoff.delay_s(number, asked_s, self._entropy.random())
        if not self._may_retry or self._timing.monotonic_s() + delay_s >= latest_s:
            return False
        sleep = asyncio.ensure_future(self._timing.sleep(delay_s))
        self._backoffs.add(sleep)
        try:
            # close() cancels the sleep, which must not look like a cancellation of the caller.
            await asyncio.wait([sleep])
        finally:
            sleep.cancel()
            self._backoffs.discard(sleep)
        return self._timing.monotonic_s() < latest_s and self._may_retry

    # One attempt

    def _attempt[V](
        self, rpc: Rpc[Any], request: Message, read: Read[V], timeout_s: float
    ) -> Awaitable[Sequence[V | Failure]]:
        """Send a request, and copies of it while it is overdue. Return each item's outcome."""
        # gRPC's error would not name the limit. A batch must not raise: its other requests go on.
        if not rpc.name.startswith("Batch") and request.ByteSize() > LIMITS.request_max_bytes:
            raise PayloadTooLarge(
                f"the request is {request.ByteSize()} bytes; the limit is "
                f"{LIMITS.request_max_bytes} for a request and {LIMITS.payload_max_bytes} for a "
                "payload"
            )
        send, now_s = partial(self._send, rpc, request), self._timing.monotonic_s
        return Hedge(rpc, send, read, self._back_off, now_s, now_s(), timeout_s).run()

    async def _send[A: Message](
        self, rpc: Rpc[A], request: Message, timeout_s: float, on_overdue: Callable[[], None]
    ) -> A:
        """Wait for the connection, send a request once, and return the reply.

        Raises:
            AttemptFailedError: there is no connection or no reply, or the reply is an error.
        """
        tracer, metadata = tracing.current, self._metadata()
        with (
            nullcontext((None, metadata))
            if tracer is None
            else tracer.call(request, self._address, metadata)
        ) as (span, metadata):
            waited_s = await self._connection.ready(max(ATTEMPT_MIN_S, timeout_s))
            timeout_s = max(ATTEMPT_MIN_S, timeout_s - waited_s)
            sent_s = self._timing.monotonic_s()
            try:
                reply = await self._connection.call(rpc, request, timeout_s, metadata, on_overdue)
            except AttemptFailedError as failed:
                failed.failure = self._route.classify(failed.failure)
                raise
            self._route.has_worked = True
            self._store_time.learn_from_reply(reply, sent_s)
            if tracer and span and isinstance(reply, pb.RetrieveResponse):
                tracer.received(span, reply.tasks)
            return reply


@dataclass(slots=True, eq=False)
class Hedge[V]:
    """One attempt of the retry loop: a request, and a copy of it whenever the newest is overdue.

    The client cannot tell a slow server from a hung one, so the earlier copies stay open. They may
    run in any order, and only the first to run has an effect. A response that shows no effect is
    therefore final only when all copies have a response.

    Attributes:
        send: sends one copy, given its timeout and a function to call when it is overdue.
        back_off: the pause of the retry loop.
    """

    rpc: Rpc[Any]
    send: Callable[[float, Callable[[], None]], Awaitable[Any]]
    read: Read[V]
    back_off: Callable[[int, Sequence[Failure], float, float], Awaitable[bool]]
    now_s: Callable[[], float]
    began_s: float
    timeout_s: float
    _wants_copy: bool = True
    _copies: Copies = field(default_factory=Copies)
    _tasks: list[asyncio.Task[None]] = field(default_factory=list)
    _end: asyncio.Timeout = field(default_factory=partial(asyncio.Timeout, None))

    async def run(self) -> Sequence[V | Failure]:
        """Return the best outcome of each item.

        Raises:
            AttemptFailedError: no copy got a reply with results.
        """
        try:
            async with self._end:
                # The first copy needs no task, which keeps a prompt call cheap.
                await self._send_copy(0, self.timeout_s)
                if self._tasks:
                    self._review(0)
                    await asyncio.Future()  # until _end_within ends this block
        except TimeoutError:
            if not self._end.expired():
                raise
        finally:
            self._wants_copy = False
            for finished in [task for task in self._tasks if not task.cancel()]:
                finished.result()
        if self._copies.replies and not self._tasks:
            return self._copies.replies[0]
        return self._copies.best(self.rpc)

    async def _send_copy(self, number: int, timeout_s: float) -> None:
        self._copies.open_count += 1
        try:
            reply = await self.send(timeout_s, partial(self._add_copy, number + 1))
            self._copies.replies.append(self.read(reply))
        except AttemptFailedError as failed:
            self._copies.failures.append(failed.failure)
        self._copies.open_count -= 1

    def _add_copy(self, number: int) -> None:
        if self.rpc is RETRIEVE:
            # An open copy could lease tasks after its retry has returned, so the attempt fails.
            self._copies.failures.append(replaced())
            self._end_within(0)
        elif self._wants_copy and number > len(self._tasks):
            self._tasks.append(start_soon(self._send_later(number), name="ddq hedge"))

    async def _send_later(self, number: int) -> None:
        deadline_s = self.began_s + self.timeout_s
        has_time = await self.back_off(
            number, self._copies.all_failures(), self.began_s, deadline_s
        )
        if not (has_time and self._wants_copy):
            return
        try:
            await self._send_copy(number, deadline_s - self.now_s())
        except Exception:
            self._end_within(0)
            raise
        self._review(number)

    def _review(self, number: int) -> None:
        """Decide how to go on after the copy with this number has finished."""
        ranks = self._copies.ranks(self.rpc)
        if not self._copies.open_count or min(ranks) is Rank.CONCLUSIVE:
            self._end_within(0)
        elif max(ranks) is Rank.RETRYABLE:
            self._add_copy(number + 1)
        elif {*ranks} == {Rank.REJECTED}:
            # Giving up before the deadline could only yield OutcomeUnknown.
            self._wants_copy = False
        else:
            self._end_within(COPIES_WAIT_S)

    def _end_within(self, wait_s: float) -> None:
        self._wants_copy = False
        if not self._end.expired():
            end_s = asyncio.get_running_loop().time() + wait_s
            self._end.reschedule(min(end_s, self._end.when() or end_s))
