"""A stream of leases over StreamRetrieve that reconnects after failures."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Sequence
from datetime import timedelta
from types import TracebackType
from typing import Any, Protocol, TypeVar

from ddq.base.entropy import Entropy, SystemEntropy
from ddq.base.spawning import start_soon
from ddq.client.codec import tasks as convert
from ddq.client.rpc.outcome import Backoff
from ddq.client.rpc.status import is_route_lost
from ddq.client.stream.subscription import END_S, StreamCall, Subscription
from ddq.client.types import ItemResult, Lease, LeaseRef, Released
from ddq.config import LIMITS, MIB
from ddq.errors import (
    DdqError,
    InvalidArgument,
    OutcomeUnknown,
    PermissionDenied,
    Unauthenticated,
    Unimplemented,
)
from ddq.v1 import delay_queue_service_pb2 as pb

log = logging.getLogger("ddq.client")

T = TypeVar("T")

NON_RETRYABLE = (InvalidArgument, Unauthenticated, PermissionDenied, Unimplemented)
"""Errors that no retry will change: the stream ends with them, unless a route is lost."""

STREAM_MAX_BYTES = 8 * MIB
"""The default limit for the payloads and headers in flight to a reader."""
RECALLS_AT_END_MAX_COUNT = 4
"""A closing stream recovers at most this many replies, since each request may lease a new task."""
HUNG_TIMEOUTS_S = (3.0, 3.0, 3.0, None)
"""The timeouts, in turn, for recovering the reply of a server that hangs. A proxy may send these
calls to the same server. The last is the client's own timeout, which a large reply may need."""
UNROUTED_MAX_COUNT = 3
"""A proxy that rejects more streams in a row, but no Retrieve between them, never routes one."""
POLL_S = 20.0
"""How long one Retrieve waits behind a proxy that does not route StreamRetrieve."""


class StreamSource(Protocol):
    """The client methods that a LeaseStream uses."""

    async def open_stream(self) -> StreamCall:
        """Open a raw StreamRetrieve call.

        Raises:
            DdqError: the client cannot connect to the server.
        """

    async def retrieve(
        self,
        topics: str | Sequence[str],
        *,
        max_tasks: int = 1,
        lease: timedelta | None = None,
        wait: timedelta | None = None,
        request_id: str | None = None,
        timeout_s: float | None = None,
    ) -> list[Lease]:
        """See Client.retrieve."""

    async def release_batch(
        self, leases: Sequence[LeaseRef], *, timeout_s: float | None = None
    ) -> list[ItemResult[Released]]:
        """See Client.release_batch."""


class LeaseStream:
    """Receives leased tasks from the server. ``add_credit`` sets how many more it may send.

    Create it with ``Client.stream_retrieve``::

        async with client.stream_retrieve("mail") as stream:
            stream.add_credit(10)
            async for leases in stream:
                for lease in leases:
                    ...
                stream.add_credit(len(leases))

    After a failure, the stream recovers the leases of a lost response and subscribes again. If a
    proxy does not route StreamRetrieve, it polls with Retrieve. Leaving the block stops the leasing
    and releases the leases that were not read.

    Args:
        source: the client.
        topics: one topic, or up to 16.
        new_id: a function that returns a unique request id.
        lease: the lease duration. Defaults to the topic's ``default_lease_duration``.
        max_bytes: the maximum size of the payloads and headers in flight, 1 byte to 64 MiB. A
            single larger task is still delivered.
        poll: how long each Retrieve call waits when polling, up to 60 s.
        on_change: called when leases arrive, the credit was withdrawn, or the stream closes.
        worker_id: see ``Client.worker_id``.
        recover: replaces ``source.retrieve`` for recovering a lost response.
    """

    def __init__(
        self,
        source: StreamSource,
        topics: Sequence[str],
        new_id: Callable[[], str],
        *,
        lease: timedelta | None = None,
        max_bytes: int = STREAM_MAX_BYTES,
        poll: timedelta = timedelta(seconds=POLL_S),
        on_change: Callable[[], None] = lambda: None,
        entropy: Entropy | None = None,
        worker_id: str = "",
        recover: Callable[..., Coroutine[Any, Any, list[Lease]]] | None = None,
    ) -> None:
        self._source = source
        self._recover = recover
        self._topics = topics
        self._new_id = new_id
        self._lease = lease
        self._request = pb.Subscription(topics=topics, answers_pings=True, worker_id=worker_id)
        convert.put_duration("lease", self._request.lease_duration, lease)
        self._max_bytes = max_bytes
        self._poll = poll
        self._on_change = on_change
        self._entropy = entropy or SystemEntropy()
        self._backoff = Backoff()
        self._arrived: deque[list[Lease]] = deque()
        self._changed = asyncio.Event()
        self._wanted = asyncio.Event()
        self._closing = asyncio.Event()
        self._pump: asyncio.Task[None] | None = None
        self._error: BaseException | None = None
        self._credit = 0
        self._is_withdrawing = self._is_prefetch = self._is_refused = False
        self._subscription: Subscription | None = None
        self._next: StreamCall | None = None
        # The server gives reply number N the request id "{_stem}/{N}". _open_id is the id of a
        # reply that may have been lost, and that Retrieve has yet to recover.
        self._stem = ""
        self._replies_count = 0
        self._open_id = ""
        self._timeouts_s: Iterator[float | None] = iter(())
        self._is_unary = False
        self._failures_count = self._unrouted_count = 0
        self._cut: asyncio.Task[Any] | None = None

    # For the reader

    @property
    def credit(self) -> int:
        """Return how many tasks may still arrive."""
        return self._credit

    @property
    def has_ended(self) -> bool:
        """Return whether the stream was closed or has failed permanently."""
        return self._pump is not None and self._pump.done()

    @property
    def failures(self) -> int:
        """Return the number of consecutive failed calls."""
        return self._failures_count

    @property
    def is_prefetch_refused(self) -> bool:
        """Return whether the server has refused a prefetch since the last ``add_credit``."""
        return self._is_refused

    def add_credit(self, tasks: int, *, prefetch: bool = False) -> None:
        """Allow the server to lease this many more tasks to the stream.

        Small amounts are combined into one message while the server still has enough credit.

        Args:
            prefetch: the stream's credit now exceeds your free slots. The server then leases no
                task that has only one attempt left. At such a task, the credit is withdrawn and
                ``is_prefetch_refused`` becomes true; add credit without ``prefetch`` to get it.

        Raises:
            ValueError: ``tasks`` is below 1.
            RuntimeError: the stream was closed.
        """
        if tasks < 1:
            raise ValueError(f"the number of tasks to request is {tasks}; give at least 1")
        if self._closing.is_set():
            raise RuntimeError("cannot request more tasks: the stream is closed")
        self._credit += tasks
        self._is_prefetch, self._is_refused = prefetch, False
        self._wanted.set()
        if self._pump is None:
            self._pump = start_soon(self._run(), name="ddq stream")
        if self._subscription is not None:
            self._subscription.is_prefetch = prefetch
            self._subscription.want(self._credit)

    def withdraw_credit(self) -> None:
        """Ask the server to stop leasing. ``credit`` becomes 0 once no more leases can arrive.

        That includes credit that is added in the meantime. Unlike ``close``, this keeps recovering
        lost responses for as long as an outage lasts.
        """
        if self._credit:
            self._is_withdrawing = True
            if self._subscription is not None:
                self._subscription.end()

    def take(self) -> list[Lease]:
        """Return the leases that have arrived, without waiting.

        Raises:
            InvalidArgument, Unauthenticated, PermissionDenied, Unimplemented: the server rejected
                the subscription. This is raised only after all received leases have been returned.
        """
        if not self._arrived:
            if self._error is not None:
                raise self._error
            return []
        leases = self._arrived.popleft()
        while self._arrived:
            leases += self._arrived.popleft()
        if self._subscription is not None:
            self._subscription.has_read()
        return leases

    async def read(self, timeout_s: float | None = None) -> list[Lease]:
        """Wait for leases and return them. Return an empty list on timeout or after ``close``.

        Args:
            timeout_s: how long to wait. By default there is no limit.

        Raises:
            InvalidArgument, Unauthenticated, PermissionDenied, Unimplemented: the server rejected
                the subscription.
        """
        try:
            async with asyncio.timeout(timeout_s):
                while not (leases := self.take()) and not self._closing.is_set():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return []
        return leases

    def __aiter__(self) -> LeaseStream:
        return self

    async def __anext__(self) -> list[Lease]:
        leases = await self.read()
        if not leases:
            raise StopAsyncIteration
        return leases

    async def close(self) -> list[Lease]:
        """Stop leasing and close the stream. This takes at most about 10 s.

        Returns:
            The leases that arrived but were not read. The caller should release them.
        """
        if not self._closing.is_set():
            self._closing.set()
            self._wanted.set()
            self._changed.set()
            if self._cut is not None:
                self._cut.cancel()
            if self._subscription is not None:
                self._subscription.end()
        if self._pump is not None:
            await asyncio.wait({self._pump})
        leases = [lease for batch in self._arrived for lease in batch]
        self._arrived.clear()
        return leases

    async def __aenter__(self) -> LeaseStream:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if leases := await self.close():
            try:
                await self._source.release_batch(leases, timeout_s=END_S)
            except DdqError as failure:
                log.warning(
                    "could not release %(leases_count)d unread leases; their tasks are retried "
                    "when the leases expire: %(error)s",
                    {"leases_count": len(leases), "error": failure},
                )

    # The background task that keeps a call open

    async def _run(self) -> None:
        try:
            while True:
                self._finish_withdrawal()
                if not self._wanted.is_set():
                    # A server does not wait long for the first message of a call.
                    self._drop_next()
                await self._wanted.wait()
                if self._closing.is_set():
                    if self._open_id:
                        await self._recall_at_end()
                    return
                try:
                    await self._work()
                except asyncio.CancelledError:
                    task = asyncio.current_task()
                    if task is None or task.cancelling() or not self._closing.is_set():
                        raise
                    # close() has cancelled a request, and not this task.
                except DdqError as error:
                    if isinstance(error, NON_RETRYABLE) and not is_route_lost(error):
                        raise
                    self._failures_count += 1
                    log.warning(
                        "the stream of tasks failed, trying again: %(error)s", {"error": error}
                    )
                    await self._pause()
        except DdqError as error:
            if self._closing.is_set():
                log.warning(
                    "could not recover the stream's last response; any tasks in it are retried "
                    "when their leases expire: %(error)s",
                    {"error": error},
                )
            self._failures_count += 1
            self._error = error
        except Exception as error:  # noqa: BLE001 - take() raises it
            self._error = error
        finally:
            self._drop_next()
            self._changed.set()
            self._on_change()

    def _finish_withdrawal(self) -> None:
        if self._is_withdrawing and not (self._open_id or self._closing.is_set()):
            self._is_withdrawing, self._credit = False, 0
            self._wanted.clear()
            self._on_change()

    async def _work(self) -> None:
        """Recover lost replies, or make the next call.

        Raises:
            DdqError: it failed.
        """
        if self._open_id:
            await self._recall()
        elif self._is_unary:
            await self._retrieve()
        else:
            unrouted_count, self._unrouted_count = self._unrouted_count, 0
            try:
                is_renewed = await self._subscribe()
            except Unimplemented as error:
                if is_route_lost(error) and unrouted_count < UNROUTED_MAX_COUNT:
                    # The Retrieve for this id waits until the route is back.
                    self._unrouted_count, self._open_id = unrouted_count + 1, self._next_id
                    raise
                self._is_unary = True
                return
            if not is_renewed:
                # A stopping server closes each new call at once.
                await self._pause()

    async def _pause(self) -> None:
        delay_s = self._backoff.delay_s(max(self._failures_count, 1), None, self._entropy.random())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await self._closing.wait()

    def _got(self, leases: list[Lease]) -> None:
        self._failures_count = 0
        self._credit = max(0, self._credit - len(leases))
        if not (self._credit or self._closing.is_set()):
            self._wanted.clear()
        if leases:
            self._arrived.append(leases)
            self._changed.set()
            self._on_change()

    # By StreamRetrieve

    async def _subscribe(self) -> bool:
        """Run one StreamRetrieve call to its end.

        Returns:
            Whether the client, and not the server, has closed the call.

        Raises:
            DdqError: it failed.
        """
        call, self._next = self._next, None
        if call is None:
            call = await self._until_closed(self._source.open_stream())
        self._stem, self._replies_count = self._new_id(), 0
        self._timeouts_s = iter(())
        self._request.request_id = self._stem
        subscription = Subscription(call, self._source.open_stream, self._max_bytes, self._entropy)
        try:
            subscription.is_prefetch = self._is_prefetch
            await subscription.begin(self._request, self._credit)
            # Credit may have been added meanwhile.
            subscription.is_prefetch = self._is_prefetch
            self._subscription = subscription
            if self._closing.is_set() or self._is_withdrawing:
                subscription.end()
            subscription.want(self._credit)
            while (leases := await subscription.read()) is not None:
                if leases:
                    self._replies_count += 1
                    self._got(leases)
                    subscription.want(self._credit)
                elif subscription.is_refused:
                    self._is_refused = True
                    self.withdraw_credit()
            self._failures_count = 0
            self._next = subscription.take_next()
            return subscription.ends
        except BaseException as error:
            # A definite status arrives after all replies, so it shows that none was lost.
            is_open = not (isinstance(error, DdqError) and error.definite)
            if is_open and subscription.open_credit > 0:
                # It may have leased tasks, in a reply that was lost.
                self._open_id = self._next_id
            if subscription.has_hung:
                # A working server has accepted the next call; a new call might reach the hung one.
                self._next = subscription.take_next()
                self._timeouts_s = itertools.cycle(HUNG_TIMEOUTS_S)
            raise
        finally:
            self._subscription = None
            subscription.cancel()

    def _drop_next(self) -> None:
        if self._next is not None:
            self._next.cancel()
            self._next = None

    async def _until_closed(self, work: Coroutine[Any, Any, T]) -> T:
        """Await work that close() may cancel."""
        task = start_soon(work)
        self._cut = task
        try:
            return await task
        finally:
            self._cut = None

    # By Retrieve

    async def _recall(self) -> None:
        """Recover the replies that may have been lost, each by its request id.

        If a reply never existed, its request may lease new tasks instead.
        """
        while self._open_id:
            timeout_s = next(self._timeouts_s, None)
            self._recalled(await self._ask(timedelta(0), timeout_s=timeout_s))
            if timeout_s is not None:
                self._timeouts_s = itertools.cycle(HUNG_TIMEOUTS_S)

    async def _recall_at_end(self) -> None:
        """Recover lost replies while closing, leasing at most one new task for each.

        One task in a response is ambiguous: it may be new, or a lost reply that others follow.
        """
        ends_s = asyncio.get_running_loop().time() + END_S
        for _ in range(RECALLS_AT_END_MAX_COUNT):
            left_s = max(0.1, ends_s - asyncio.get_running_loop().time())
            self._recalled(await self._ask(timedelta(0), max_tasks=1, timeout_s=left_s))
            if not self._open_id:
                return

    def _recalled(self, leases: list[Lease]) -> None:
        """Move on to the next reply, if another may have been lost."""
        self._replies_count += 1
        is_last = not (leases and self._credit and self._stem)
        self._open_id = "" if is_last else self._next_id

    async def _retrieve(self) -> None:
        """Poll once, because StreamRetrieve has no route."""
        self._stem, self._open_id = "", self._new_id()
        try:
            await self._ask(self._poll)
        except OutcomeUnknown:
            # The next connection may route it.
            self._is_unary = False
            raise
        except DdqError:
            self._is_unary, self._open_id = False, ""
            raise
        self._open_id = ""

    async def _ask(
        self, wait: timedelta, max_tasks: int | None = None, timeout_s: float | None = None
    ) -> list[Lease]:
        retrieve = self._recover if self._recover and self._stem else self._source.retrieve
        if self._is_prefetch and retrieve is self._recover:
            # If no response was lost, this call leases new tasks.
            retrieve = functools.partial(self._recover, prefetch=True)
        leases = await self._until_closed(
            retrieve(
                self._topics,
                max_tasks=max_tasks or min(self._credit, LIMITS.retrieve_max_tasks),
                lease=self._lease,
                wait=wait,
                request_id=self._open_id,
                timeout_s=timeout_s,
            )
        )
        self._got(leases)
        return leases

    @property
    def _next_id(self) -> str:
        """Return the request_id of the next expected reply."""
        return f"{self._stem}/{self._replies_count + 1}"
