"""StreamRetrieve: leases tasks for a client as far as it has given credit."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress

from ddq.config import LIMITS
from ddq.errors import LeaseLost
from ddq.server.delivery.fetch import Attempt, CancelToken, Wanted
from ddq.server.delivery.liveness import Liveness
from ddq.server.delivery.long_poll import Retrieval, StreamWaiter
from ddq.server.services.decode import lease_ms, topics
from ddq.server.services.encode import leased_tasks
from ddq.server.transport.handler import CallFactory
from ddq.server.validation import Problems
from ddq.server.workers.tracker import WorkerTracker
from ddq.store.pipeline.runner import Call
from ddq.store.schema.codec import reply_bytes
from ddq.store.schema.types import Leased
from ddq.v1 import delay_queue_service_pb2 as pb

ROUND_S = 40.0
"""The time of one round: it waits for the first task, and its last query needs some too."""
ROUND_WAIT_S = 30.0
"""How long a round waits for its first task; then the next one begins."""
DEADLINE_MARGIN_S = 0.3
"""A call ends so much earlier than its deadline, as the wait of a Retrieve does: the tasks of a
later reply would be leased for no client."""
SILENCE_MAX_S = 10.0
"""A stream that shows no life for this long after an expired lease is ended. A client that is alive
and had nothing to say subscribes again."""
SILENCE_PAUSES_S = (0.05, 1.0)
"""The first and the longest pause between two checks for a late answer of a silent client."""
_ROUND_SUFFIX_BYTES = 12
"""Bytes of a request_id that are kept for the number of the reply, with the slash before it."""

Write = Callable[[pb.StreamRetrieveResponse], Awaitable[None]]


class Credit:
    """The flow-control window of a stream.

    Attributes:
        tasks: how many tasks.
        bytes: of payloads and headers; below 0 after a task that was larger than what was left.
        is_prefetch: whether ``tasks`` exceeds the client's free slots.
        changed: is set when there is more of it, and when the stream is to end.
        cancel_token: ends the leasing, when the stream closes or its prefetch is refused.
    """

    def __init__(self) -> None:
        self.tasks = 0
        self.bytes = 0
        self.is_prefetch = self._has_ended = False
        self.changed = asyncio.Event()
        self.cancel_token = CancelToken()

    def add(self, problems: Problems, request: pb.StreamRetrieveRequest) -> None:
        """Add the credit of a message, if it is within the limits."""
        for field, value, most in (
            (
                "add_credit_tasks",
                self.tasks + request.add_credit_tasks,
                LIMITS.stream_credit_max_tasks,
            ),
            (
                "add_credit_bytes",
                self.bytes + request.add_credit_bytes,
                LIMITS.stream_credit_max_bytes,
            ),
        ):
            if value > most:
                problems.add(
                    field,
                    f"raises the stream's unused flow-control credit to {value}; the limit is "
                    f"{most}",
                )
        problems.raise_if_any()
        if request.add_credit_tasks:
            self.is_prefetch = request.prefetch
        self.tasks += request.add_credit_tasks
        self.bytes += request.add_credit_bytes
        self.changed.set()

    def renew(self, wanted: Wanted) -> Wanted:
        """Return the parameters of a round, with the limits of the current credit."""
        return Wanted(
            wanted.topics,
            min(self.tasks, LIMITS.retrieve_max_tasks),
            min(self.bytes, LIMITS.retrieve_max_bytes),
            wanted.lease_ms,
            wanted.wait_s,
            wanted.attempt,
            self.is_prefetch,
        )

    def take(self, leases: Sequence[Leased]) -> None:
        """Deduct leases from the credit."""
        self.tasks -= len(leases)
        self.bytes -= reply_bytes(leases)[0]

    def end(self) -> None:
        """Stop leasing for the stream."""
        self._has_ended = True
        self.cancel_token.cancel()
        self.changed.set()

    @property
    def is_refused(self) -> bool:
        """Return whether the leasing has stopped at a task that must not be prefetched."""
        return self.cancel_token.cancelled and not self._has_ended

    @property
    def is_available(self) -> bool:
        """Return whether a task may be leased."""
        return self.tasks > 0 and self.bytes > 0 and not self.cancel_token.cancelled


class Streams:
    """The StreamRetrieves of this server."""

    def __init__(self, retrieval: Retrieval, workers: WorkerTracker | None = None) -> None:
        self._retrieval = retrieval
        self._workers = workers
        self._credits: set[Credit] = set()

    def end(self) -> None:
        """Close all streams, telling their clients that the server is stopping."""
        for credit in self._credits:
            credit.end()

    async def run(
        self,
        requests: AsyncIterator[pb.StreamRetrieveRequest],
        write: Write,
        calls: CallFactory,
        remaining_s: float | None,
    ) -> None:
        """Serve a stream until its client closes it, the server stops, or its deadline is near.

        A stream whose client lets a lease expire gets no tasks until the client shows life.

        Args:
            remaining_s: until the deadline of the call; None: it has none.

        Raises:
            InvalidArgument: a message that is invalid.
            LeaseLost: a Retrieve has asked for the next reply, and its leases are over: the client
                took this stream for broken.
            DdqError: as Retrieval.retrieve; the client subscribes again.
        """
        loop = asyncio.get_running_loop()
        ends_s = math.inf if remaining_s is None else loop.time() + remaining_s
        first = await anext(requests, None)
        subscription, asked_lease_ms = _subscription(first)
        assert first is not None
        credit = Credit()
        credit.add(Problems(), first)
        self._credits.add(credit)
        liveness = self._retrieval.new_liveness(subscription.topics)
        reading = asyncio.create_task(
            _read(requests, subscription, credit, liveness), name="ddq stream credit"
        )
        # A client may subscribe again with the same id, and gets its earlier replies first.
        replies_count, attempt = 0, Attempt.UNKNOWN
        place = ExitStack()
        position: StreamWaiter | None = None
        listed = self._listed(subscription, credit)
        try:
            while True:
                await credit.changed.wait()
                if reading.done() or self._retrieval.is_ending:
                    break
                if liveness.is_silent or not credit.is_available:
                    credit.changed.clear()
                    place.close()
                    position = None
                    if liveness.is_silent and not await _await_life(
                        liveness, credit, write if subscription.answers_pings else None, ends_s
                    ):
                        break
                    continue
                if liveness.check_s <= loop.time():
                    await liveness.check()
                    continue
                left_s = min(ROUND_S, ends_s - loop.time())
                if left_s <= DEADLINE_MARGIN_S:
                    return
                position = position or place.enter_context(
                    self._retrieval.position(subscription.topics)
                )
                wanted = Wanted(
                    subscription.topics,
                    max_tasks=0,
                    max_bytes=0,
                    lease_ms=asked_lease_ms,
                    wait_s=min(ROUND_WAIT_S, liveness.check_s - loop.time()),
                    attempt=attempt,
                )
                stem = subscription.request_id
                round_id = f"{stem}/{replies_count + 1}" if stem else ""
                call = calls.make(pb.RetrieveRequest(request_id=round_id), left_s)
                if await self._round(wanted, call, credit, position, liveness, write):
                    replies_count += 1
                    attempt = Attempt.UNKNOWN if position.is_repeat else Attempt.FIRST
            if reading.done():
                reading.result()
            else:
                await write(pb.StreamRetrieveResponse(draining=True))
        finally:
            place.close()
            listed.close()
            self._credits.discard(credit)
            reading.cancel()

    def _listed(self, subscription: pb.Subscription, credit: Credit) -> ExitStack:
        """List the stream's client as a worker until the result is closed."""
        stack = ExitStack()
        if self._workers is not None:
            worker_id, names = subscription.worker_id, subscription.topics
            stack.enter_context(
                self._workers.leasing(worker_id, names, lambda: credit.is_available)
            )
        return stack

    async def _round(
        self,
        wanted: Wanted,
        call: Call,
        credit: Credit,
        position: StreamWaiter,
        liveness: Liveness,
        write: Write,
    ) -> bool:
        """Lease and send the next reply within the credit; return whether there was one."""
        wanted, position.renew = credit.renew(wanted), credit.renew
        offers = self._retrieval.new_offers(wanted.lease_ms)
        leases = await self._retrieval.retrieve(wanted, call, credit.cancel_token, position, offers)
        if not leases:
            if position.is_repeat:
                # Each further query would get the same answer, for as long as the store
                # remembers it.
                raise LeaseLost(
                    f"the request id {call.request_id!r}, derived from this subscription's "
                    "request_id, was already used, and the leases granted for it are no longer "
                    "valid or cannot be reached; subscribe again with a new request_id"
                )
        else:
            credit.take(leases)
            liveness.watch(leases)
            try:
                await write(leased_tasks(pb.StreamRetrieveResponse, leases))
            except Exception:
                # The call had ended. After a cancelled write the client may have the reply.
                offers.withdraw_all()
                raise
        if credit.is_refused:
            # The client closes the call, because its next credit may be on its way.
            await write(pb.StreamRetrieveResponse(prefetch_refused=True))
        return bool(leases)


async def _await_life(
    liveness: Liveness, credit: Credit, ping: Write | None, call_ends_s: float
) -> bool:
    """Wait until a silent client shows life, and return whether it did before the stream's end."""
    loop = asyncio.get_running_loop()
    ends_s = min(loop.time() + SILENCE_MAX_S, call_ends_s - DEADLINE_MARGIN_S)
    pause_s, pause_max_s = SILENCE_PAUSES_S
    if ping is not None:
        await ping(pb.StreamRetrieveResponse(ping=True))
    while liveness.is_silent and not credit.cancel_token.cancelled and loop.time() < ends_s:
        with suppress(TimeoutError):
            async with asyncio.timeout(min(pause_s, ends_s - loop.time())):
                await credit.changed.wait()
        if not credit.changed.is_set():
            await liveness.check()
        pause_s = min(2 * pause_s, pause_max_s)
    credit.changed.set()
    return not liveness.is_silent


def _subscription(
    first: pb.StreamRetrieveRequest | None,
) -> tuple[pb.Subscription, int | None]:
    """Return what the first message subscribes to, and the lease that it asks for."""
    problems = Problems()
    if first is None or not first.HasField("subscribe"):
        problems.add("subscribe", "is required in the first message")
    problems.raise_if_any()
    assert first is not None
    subscription = first.subscribe
    topics(problems, subscription.topics, "subscribe.topics")
    asked_lease_ms = lease_ms(problems, subscription)
    size, most = len(subscription.request_id.encode()), LIMITS.request_id_max_bytes
    if size > most - _ROUND_SUFFIX_BYTES:
        problems.add(
            "subscribe.request_id",
            f"has {size} bytes; give at most {most - _ROUND_SUFFIX_BYTES}",
        )
    problems.raise_if_any()
    return subscription, asked_lease_ms


async def _read(
    requests: AsyncIterator[pb.StreamRetrieveRequest],
    subscription: pb.Subscription,
    credit: Credit,
    liveness: Liveness,
) -> None:
    """Add incoming credit until the client closes the stream."""
    try:
        async for request in requests:
            problems = Problems()
            if request.HasField("subscribe"):
                problems.add("subscribe", "is allowed only in the first message")
            elif not (
                request.add_credit_tasks or request.add_credit_bytes or subscription.answers_pings
            ):
                problems.add(
                    "add_credit_tasks", "is 0, and so is add_credit_bytes; set at least one of them"
                )
            credit.add(problems, request)
            liveness.note_message()
    finally:
        credit.end()
