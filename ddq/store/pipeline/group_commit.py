"""Group commit: sends concurrent requests to the store together, in one pipeline.

A connection has one pipeline in flight. Requests that arrive meanwhile are queued, and are sent
together once its replies are in. If the append-only file is synced on every write, a whole pipeline
costs one sync. It also needs only one *barrier*: the commands that check replication, which the
sender adds (term_sender.py, every_node_sender.py).

If a barrier gets too few confirmations, the pipeline's replies are held as *unconfirmed*. WAIT
covers all earlier writes of its connection, so the next successful barrier releases them too. If
the caller's deadline passes or the connection closes first, the caller gets WriteOutcomeUnknown.

So does every request of a pipeline whose replies are lost, or whose master was demoted: the next
master may or may not have its writes. Such a request is never sent again from here.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from itertools import repeat
from operator import length_hint

import redis.exceptions

from ddq.base.spawning import start_soon
from ddq.errors import (
    DdqError,
    NotEnoughReplicas,
    Overloaded,
    StoreUnreachable,
    WriteOutcomeUnknown,
)
from ddq.store.connection import Reply
from ddq.store.pipeline.sending import (
    Args,
    Committed,
    DemotedError,
    PendingRequest,
    Sender,
    Sent,
    Sources,
)
from ddq.store.schema.errors import NOT_HERE, NotHereError, store_error
from ddq.store.schema.scripts import Script
from ddq.store.topology import is_lost_role

log = logging.getLogger(__name__)

PIPELINE_MAX_COUNT = 512
PIPELINE_MAX_BYTES = 8 * 1024 * 1024
QUEUE_MAX_BYTES = 128 * 1024 * 1024
NUMBER_BYTES = 8


class ConnectionRetiredError(Exception):
    """The request was not sent because this connection is closed. Retry it on a new connection."""


def size_bytes(value: object) -> int:
    """Estimate the memory that arguments or a reply take."""
    if isinstance(value, bytes | str):
        return len(value)
    return sum(map(size_bytes, value)) if isinstance(value, list | tuple) else NUMBER_BYTES


class GroupCommit:
    """Runs scripts on one store node at one durability level, batching concurrent calls.

    Args:
        sender: sends each batch with its barrier. This object closes the sender.
        queue_max_count: limit on queued requests plus unconfirmed replies. Further requests fail
            with Overloaded.
        queue_max_bytes: limit on the total size of pending requests and unconfirmed replies.
            Further requests fail with Overloaded, but a lone request is accepted at any size.
        on_trouble: called with the reason when the node is unreachable or no longer acts as master,
            so that the topology looks for the master again.
        on_held: called for each reply that its own barrier did not confirm, with the seconds that
            it was held.
    """

    def __init__(
        self,
        sender: Sender,
        queue_max_count: int,
        *,
        queue_max_bytes: int = QUEUE_MAX_BYTES,
        on_trouble: Callable[[str], None] = lambda _: None,
        on_held: Callable[[float], None] = lambda _: None,
    ) -> None:
        self.sender = sender
        self._on_trouble = on_trouble
        self._queue_max_count = queue_max_count
        self._queue_max_bytes = queue_max_bytes
        self._queued_bytes = 0
        self._queue: deque[PendingRequest] = deque()
        self._in_flight: list[PendingRequest] = []
        self._unconfirmed: list[tuple[PendingRequest, Reply]] = []
        self._on_held = on_held
        self._arrived = asyncio.Event()
        self._loop_task: asyncio.Task[None] | None = None
        self._is_open = False
        """Whether the last send got a reply."""
        self._closed = False

    @property
    def unconfirmed_count(self) -> int:
        """Return the number of replies that wait for a successful barrier."""
        return len(self._unconfirmed)

    async def commit(
        self,
        script: Script,
        keys: Sequence[str],
        args: Args,
        deadline_s: float,
        head: Callable[[], Args] = tuple,
    ) -> Committed:
        """Run one script and return its reply once a barrier has confirmed it.

        Args:
            deadline_s: the deadline in event loop time. If it passes after the script was sent, the
                outcome is unknown.
            head: returns the arguments before ``args``, at each send. A request may wait in the
                queue, and a clock reading from before that wait would look like clock skew.

        Raises:
            Overloaded, StoreUnreachable, StoreFull, NotEnoughReplicas: the script had no effect.
            WriteOutcomeUnknown: the script may or may not have taken effect.
            StoreMalformed: the script failed on invalid data in the store.
            ConnectionRetiredError: the script was not sent, and this connection is no longer used.
            NotHereError: another node of the Cluster has the keys.
        """
        if self._closed:
            raise ConnectionRetiredError
        if len(self._queue) + len(self._unconfirmed) >= self._queue_max_count:
            waiting = f"{len(self._queue)} requests are already waiting for the store; retry later"
            raise Overloaded(self._with_cause(waiting))
        args_bytes = sum(map(length_hint, args, repeat(NUMBER_BYTES)))
        if self._queued_bytes and self._queued_bytes + args_bytes > self._queue_max_bytes:
            waiting = f"{self._queued_bytes} bytes of requests and replies are already waiting"
            raise Overloaded(self._with_cause(f"{waiting} for the store; retry later"))
        if self._loop_task is None or self._loop_task.done():
            # Use an empty context. The loop would otherwise inherit this request's context, keep it
            # in memory, and label all its log lines with this request.
            self._loop_task = start_soon(self._loop(), name="ddq group commit", context=Context())
            self._loop_task.add_done_callback(self._on_loop_end)
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        request = PendingRequest(script, keys, head, args, deadline_s, future, args_bytes)
        self._queue.append(request)
        self._queued_bytes += args_bytes
        self._arrived.set()
        # A plain timer costs a quarter of asyncio.timeout. call_soon delays the expiry by one loop
        # iteration, so that a reply that arrived while this process was paused still counts.
        timer = loop.call_at(deadline_s, loop.call_soon, self._expire, request)
        try:
            return await request.future
        finally:
            timer.cancel()
            self._queued_bytes -= request.size_bytes
            if not request.sent:
                # The request stays queued until _gather skips it, so free its arguments now.
                request.args, request.size_bytes = (), 0

    def _expire(self, request: PendingRequest) -> None:
        """Fail a request whose deadline has passed."""
        name = request.script.name
        if request.sent:
            late = f"the store did not confirm {name} before the deadline"
            request.fail(WriteOutcomeUnknown(self._with_cause(late)))
        elif self.sender.is_stalled:
            self._reject(request)
        else:
            late = f"the {name} request was not sent to the store before the deadline"
            request.fail(StoreUnreachable(self._with_cause(late)))

    def _reject(self, request: PendingRequest) -> None:
        """Fail a request that a stalled sender has not run."""
        unsent = f"the {request.script.name} request was not run"
        request.fail(NotEnoughReplicas(self._with_cause(unsent)))

    def _with_cause(self, message: str) -> str:
        cause = self.sender.unconfirmed_because
        return f"{message}; {cause}" if cause else message

    def _on_loop_end(self, loop_task: asyncio.Task[None]) -> None:
        """Fail all requests if the loop has crashed. The next request starts a new loop."""
        if loop_task.cancelled() or loop_task.exception() is None:
            return
        log.critical(
            "internal error in the loop that sends batches to the store (group commit); all "
            "pending requests fail, and the next request restarts the loop",
            exc_info=loop_task.exception(),
        )
        self.sender.forget_barriers()
        for request in [*self._in_flight, *self._queue]:
            request.fail(WriteOutcomeUnknown("internal error; see the server's log"))
        self._queue.clear()
        self._fail_unconfirmed("internal error; see the server's log")

    async def close(self) -> None:
        """Stop the loop and close the connection. Unsent requests get ConnectionRetiredError."""
        self._closed = True
        if self._loop_task is not None:
            self._loop_task.cancel()
            await asyncio.gather(self._loop_task, return_exceptions=True)
        self._fail_unconfirmed("the connection to the store was closed")
        for request in self._queue:
            if not request.future.done():
                request.future.set_exception(ConnectionRetiredError())
        self._queue.clear()
        await self.sender.close()

    # The loop ------------------------------------------------------------------------------

    async def _loop(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            if self._unconfirmed:
                self._unconfirmed = [
                    each for each in self._unconfirmed if not each[0].future.done()
                ]
            timer = None
            if self._unconfirmed:
                timer = loop.call_at(self.sender.retry_s, self._arrived.set)
            await self._arrived.wait()
            if timer is not None:
                timer.cancel()
            if self.sender.is_stalled and self._queue:
                await self._reject_unless_recovered()
            batch = self._gather()
            if not self._queue:
                self._arrived.clear()
            if batch or (self._unconfirmed and loop.time() >= self.sender.retry_s):
                self._in_flight = batch
                await self._send(batch)

    async def _reject_unless_recovered(self) -> None:
        """Repeat the barrier, and reject the queued requests if it fails again.

        An outage can last for hours. Scripts would meanwhile lease tasks that no worker gets, and
        so use up their attempts.
        """
        await self._send([])
        while self.sender.is_stalled and self._queue:
            self._reject(self._queue.popleft())

    def _gather(self) -> list[PendingRequest]:
        """Take the next batch, skipping cancelled and expired requests."""
        now_s = asyncio.get_running_loop().time()
        batch: list[PendingRequest] = []
        batch_bytes = 0
        while self._queue and len(batch) < PIPELINE_MAX_COUNT:
            if batch and batch_bytes + self._queue[0].size_bytes > PIPELINE_MAX_BYTES:
                break
            request = self._queue.popleft()
            if not request.future.done() and request.deadline_s > now_s:
                batch.append(request)
                batch_bytes += request.size_bytes
        return batch

    async def _send(self, batch: list[PendingRequest], *, sources: Sources = Sources.NONE) -> None:
        """Send a batch, which may be empty, with its barrier, and handle each request's reply."""
        was_open, self._is_open = self._is_open, False
        try:
            await self.sender.prepare()
            # A request that has expired meanwhile was reported as not sent.
            batch = [request for request in batch if not request.future.done()]
            sent = await self.sender.send(batch, sources=sources)
        except DdqError as error:  # Nothing was sent, or the replies were lost.
            waiting = [request for request in batch if not request.future.done()]
            if not (was_open and waiting and isinstance(error, StoreUnreachable)):
                self._fail(batch, error)
                return
            # The store closed the idle connection, because of a restart or its idle timeout.
            # Nothing was sent, so retry once on a new connection.
            self._fail([], error)
            await self._send(waiting, sources=sources)
            return
        except DemotedError as error:
            self._refuse_unrun(batch, error)
            # The other scripts have run, but no barrier can confirm them any more.
            self._fail(batch, WriteOutcomeUnknown(str(error)))
            return
        except asyncio.CancelledError:
            self._queue.extend(request for request in batch if not request.sent)
            for request in (request for request in batch if request.sent):
                request.fail(WriteOutcomeUnknown("the connection closed before the store answered"))
            raise
        self._is_open = True
        uncached = self._deliver(batch, sent, sources)
        if uncached:
            # The store's script cache is empty after a restart or failover. Resend with the source.
            await self._send(uncached, sources=Sources(sources + 1))

    def _deliver(
        self, batch: Sequence[PendingRequest], sent: Sent, sources: Sources
    ) -> list[PendingRequest]:
        """Complete, fail or hold each request. Return the requests that failed with NOSCRIPT."""
        uncached = []
        for request, reply in zip(batch, sent.replies, strict=True):
            if isinstance(reply, redis.exceptions.NoScriptError) and sources is not Sources.ALL:
                uncached.append(request)
            elif isinstance(reply, redis.exceptions.RedisError):
                self._refuse(request, reply)
            else:
                if not sent.confirmed and not request.future.done():
                    reply_bytes = size_bytes(reply)
                    request.size_bytes += reply_bytes
                    self._queued_bytes += reply_bytes
                    request.held_from_s = asyncio.get_running_loop().time()
                self._unconfirmed.append((request, reply))
        if sent.confirmed:
            # A barrier covers every earlier write of its connection, so release all held replies.
            for request, reply in self._unconfirmed:
                if request.held_from_s is not None:
                    self._on_held(asyncio.get_running_loop().time() - request.held_from_s)
                request.answer(Committed(reply, sent.replicas_acked))
            self._unconfirmed.clear()
        return uncached

    def _fail_unconfirmed(self, reason: str) -> None:
        """Fail the held replies. Their scripts ran, but the next master may lack the writes."""
        for request, _ in self._unconfirmed:
            request.fail(WriteOutcomeUnknown(f"the write was not confirmed: {reason}"))
        self._unconfirmed.clear()

    def _fail(self, batch: Sequence[PendingRequest], error: DdqError) -> None:
        """Fail every request of a batch, and all earlier requests that are still unconfirmed."""
        self.sender.forget_barriers()
        self._fail_unconfirmed(error.message)
        for request in batch:
            request.fail(type(error)(error.message))
        self._on_trouble(error.message)

    def _refuse(self, request: PendingRequest, error: redis.exceptions.RedisError) -> None:
        if isinstance(error, NOT_HERE):
            request.fail(NotHereError(error))
        else:
            failure = store_error(request.script, error)
            if isinstance(failure, NotEnoughReplicas):
                failure = NotEnoughReplicas(self._with_cause(failure.message))
            request.fail(failure)
        if is_lost_role(error):
            self._on_trouble(str(error))

    def _refuse_unrun(self, batch: Sequence[PendingRequest], cause: DemotedError) -> None:
        """Give a definite error to each request of the batch that a demoted node did not run.

        A coordinated failover pauses writes, and rejects them when it is over. Reporting those as
        unknown outcomes would lose information: if a cancel were then retried too late, its caller
        would never get a definite result.
        """
        for request, reply in zip(batch, cause.replies, strict=False):
            if isinstance(reply, redis.exceptions.NoScriptError):
                request.fail(StoreUnreachable(str(cause)))
            elif isinstance(reply, redis.exceptions.RedisError):
                error = store_error(request.script, reply)
                if isinstance(reply, NOT_HERE) or isinstance(error, StoreUnreachable):
                    self._refuse(request, reply)
