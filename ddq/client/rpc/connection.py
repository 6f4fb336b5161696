"""A client's connection: sending a request on it, noticing that it hangs, and replacing it."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, replace
from typing import Any

import grpc
import grpc.aio
from google.protobuf.message import DecodeError, Message
from grpc import ChannelConnectivity as State

from ddq.base.spawning import start_soon
from ddq.client.access import Certificates, Metadata, TokenFile
from ddq.client.fork_guard import claim_process, wrong_process
from ddq.client.rpc.channel import Channel, Server, Servers
from ddq.client.rpc.methods import Rpc
from ddq.client.rpc.outcome import Backoff
from ddq.client.rpc.status import (
    AttemptFailedError,
    Failure,
    Route,
    failure_of_rpc_error,
    not_connected,
    replaced,
    transport_failure,
    unavailable_items,
    unreadable_reply,
)
from ddq.client.rpc.stream import RetrieveStream, drop_frames, is_task_cancelled, start_stream
from ddq.config import MIB
from ddq.errors import (
    DOMAIN,
    DdqError,
    NotEnoughReplicas,
    PermissionDenied,
    StoreUnreachable,
    Unauthenticated,
    WriteOutcomeUnknown,
)
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2

FIRST_LIMIT_S = 6.0
"""A request is overdue after this long: longer than a server's default wait for the store."""
UPLOAD_BYTES_PER_S = 16 * 1_024
"""The limit allows for a link this slow."""
RETRY_MIN_S = 1.0
"""A request has a limit only if its copy would get this long after the longest backoff."""
REASON_TIMEOUT_S = 0.25
"""How long to wait for the reason that gRPC gives for a missing connection."""
RELOAD_S = 0.5
"""How often the certificate files are read while there is no connection."""
PROBE_MIN_S = 0.25
"""A connection gets at least this long to respond to a health check."""
IDLE_S = 3.0
"""A connection is checked after this long without a call. Longer than the default backoff."""
IDLE_PROBE_S = 0.5
"""How long an idle connection may stay silent before a spare connection is tried."""
SPARE_PROBE_S = 1.0
"""How long the spare connection gets for its handshakes and a health check."""
MOVE_MAX_BYTES = MIB // 4
"""A larger request stays on a silent connection: on a slow link it may still be uploading."""
SEARCH_MAX_COUNT = 3
"""Servers that one search tries, when the current server has lost the store."""
SEARCH_PAUSE_S = 1.0
"""The pause after a search, because in a failover every server fails."""
HEALTH_TIMEOUT_S = 3.0
"""How long each of these servers gets for its handshakes and a health check."""

STORE_LOST = (StoreUnreachable, WriteOutcomeUnknown, NotEnoughReplicas)
"""The errors of a server whose route to the store is closed, is silent, or leads only to a replaced
master. Not RollbackDetected or ClockUnsafe, which another server might merely fail to notice."""

# gRPC does not show that a large response has begun to arrive. A server works on a CancelByKey, as
# on many admin RPCs, for half of the timeout.
_UNLIMITED = frozenset({"RetrieveRequest", "ListTasksRequest", "CancelByKeyRequest"})
_DOMAIN = DOMAIN.encode()


@dataclass(slots=True, eq=False)
class _Watch:
    """A request in flight, with the timers that decide when it is overdue.

    Attributes:
        ahead_bytes: the size of all requests in flight when it was sent.
        timers: empty once the request is finished or overdue.
    """

    channel: Channel
    request: Message
    timeout_s: float
    on_overdue: Callable[[], None]
    sent_s: float
    ahead_bytes: int
    limit_s: float = math.inf
    timers: list[asyncio.TimerHandle] = field(default_factory=list)


class Connection:
    """Connects when a call needs it, and replaces a channel that is silent or has old credentials.

    If its server has lost the store, it moves to another server of its address. gRPC's own health
    checking needs round_robin, and would fail every call while no server is healthy.

    Args:
        address: ``host:port`` of a ddq server, or any target that gRPC understands.
        certificates: for TLS.
        metadata: returns what is sent with each call.

    Attributes:
        loop: the event loop that it belongs to; None: unknown.
        limits: decide when a request is overdue.
        is_of_worker: whether a worker sends its reports on the connection.
        is_closed: whether close() was called.
        moves_count: how often it has left a server that lost the store.

    Raises:
        WrongProcessError: this is a fork of a process that had made a client.
    """

    def __init__(
        self, address: str, certificates: Certificates, metadata: Callable[[], Metadata | None]
    ) -> None:
        self._process = claim_process()
        self._address = address
        self.certificates = certificates
        self._metadata = metadata
        self._reloaded_s = time.monotonic()
        # gRPC binds the channel to the current loop, which Python before 3.14 creates on demand.
        # Without a current loop, gRPC makes its own, and that loop never runs.
        self.loop: asyncio.AbstractEventLoop | None = None
        with contextlib.suppress(RuntimeError):
            self.loop = asyncio.get_event_loop()
        self._servers = Servers(address)
        self._channel = self._open()
        self._draining: set[Channel] = set()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._in_flight_bytes = 0
        # By the wall clock, because the monotonic clock stops while a machine is suspended.
        self._used_s = time.time()
        self._response_s = 0.0
        self._idle_check: asyncio.Task[None] | None = None
        self._search: asyncio.Task[None] | None = None
        self.moves_count = 0
        self.limits = AttemptLimits()
        self.is_of_worker = False
        self.is_closed = False

    async def close(self) -> None:
        """Close all channels, which fails the calls in flight."""
        self.is_closed = True
        if self._process != os.getpid():
            # In a fork, any use of the parent's channel could hang or crash.
            return
        for task in self._tasks:
            task.cancel()
        try:
            await self._close_channels()
        except asyncio.CancelledError:
            # The event loop may be about to close, and gRPC has yet to report the cancelled calls.
            await self._close_channels()
            raise

    async def _close_channels(self) -> None:
        for channel in (self._channel, *self._draining):
            await channel.close(_closed(definite=False))

    def check_process(self) -> None:
        """Raise WrongProcessError in a fork of the process that made the connection."""
        if self._process != os.getpid():
            raise wrong_process(self._process)

    async def connect(self, timeout_s: float) -> None:
        """Wait for the connection, and raise at the first failure.

        Raises:
            DdqError: there is none, or the client is closed.
        """
        try:
            async with asyncio.timeout(timeout_s):
                state = self._state()
                while state is not State.READY:
                    has_failed = state is State.TRANSIENT_FAILURE
                    if has_failed and not self._servers.is_split:
                        raise (await self._not_connected()).error
                    state = await self._next_state(state)
        except TimeoutError:
            raise not_connected(self._address).error from None
        except AttemptFailedError as closed:
            raise closed.failure.error from None

    async def ready(self, remaining_s: float) -> float:
        """Wait for the connection, and return the seconds that this took.

        No request is sent without a connection. An unreachable server is then a definite failure,
        whereas gRPC's UNAVAILABLE does not tell whether the request was sent.

        Raises:
            AttemptFailedError: there is no connection, or the client is closed.
        """
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        # A worker's stream and reports watch its connection, and its extensions cannot wait. On a
        # slow link, the request itself may need nearly all of the timeout.
        if not self.is_of_worker and remaining_s >= 2 * self._response_s:
            # The check comes first, because a request without a response has an unknown outcome.
            is_idle = not self._in_flight_bytes and time.time() - self._used_s >= IDLE_S
            is_checking = self._idle_check is not None and not self._idle_check.done()
            if is_idle and not is_checking and self._state() is State.READY:
                self._idle_check = self._spawn(self._replace_if_dropped(self._channel))
            if self._idle_check is not None and not self._idle_check.done():
                await asyncio.wait([self._idle_check], timeout=remaining_s / 3)
        if (state := self._state()) is not State.READY:
            try:
                async with asyncio.timeout_at(started_s + remaining_s):
                    while state is not State.READY:
                        state = await self._next_state(state)
            except TimeoutError:
                raise AttemptFailedError(await self._not_connected()) from None
        return loop.time() - started_s

    async def call[A: Message](
        self,
        rpc: Rpc[A],
        request: Message,
        timeout_s: float,
        metadata: Metadata | None,
        on_overdue: Callable[[], None] | None = None,
    ) -> A:
        """Send a request once, after ready(), and return the response.

        Args:
            on_overdue: called if the request should be sent again; see _on_slow. Without it, a slow
                response has no effect on the connection.

        Raises:
            AttemptFailedError: the request failed.
        """
        channel, moves_count, data = self._channel, self.moves_count, request.SerializeToString()
        loop = asyncio.get_running_loop()
        sent_s, timers = loop.time(), []
        self._in_flight_bytes += len(data)
        channel.calls_count += 1
        if on_overdue is not None:
            watch = _Watch(channel, request, timeout_s, on_overdue, sent_s, self._in_flight_bytes)
            timers, slow_s = watch.timers, min(timeout_s / 3, FIRST_LIMIT_S / 2)
            timers.append(loop.call_at(sent_s + slow_s, self._on_slow, watch))
        try:
            response = await channel.multiplexer.call(rpc, data, timeout_s, metadata)
            reply = rpc.reply.FromString(response)
        except DecodeError:
            failure = unreadable_reply()
        except grpc.aio.AioRpcError as error:
            drop_frames(error)
            failure = failure_of_rpc_error(error)
        except AttemptFailedError as failed:
            failure = failed.failure
        except asyncio.CancelledError as error:
            drop_frames(error)
            # A closing channel cancels its calls, but the caller's own cancellation must pass.
            if is_task_cancelled() or (channel is self._channel and not self.is_closed):
                raise
            failure = _closed(definite=False) if self.is_closed else replaced()
        else:
            channel.responses_count += 1
            self._response_s = loop.time() - sent_s
            # Each error names the domain, and a search of the bytes is faster than a loop.
            if _DOMAIN in response:
                self._note_errors(moves_count, *unavailable_items(reply))
            return reply
        finally:
            while timers:
                timers.pop().cancel()
            self._in_flight_bytes -= len(data)
            channel.calls_count -= 1
            self._used_s = time.time()
        self._note_errors(moves_count, failure.error)
        if self._renew(channel.credentials, metadata, failure.error):
            failure = replace(failure, repeatable=True)
        raise AttemptFailedError(failure)

    def open_retrieve(self, route: Route, metadata: Metadata | None) -> RetrieveStream:
        """Start a StreamRetrieve call, after ready()."""
        credentials, moves_count = self._channel.credentials, self.moves_count

        def explain(failure: Failure) -> DdqError:
            self._note_errors(moves_count, failure.error)
            if failure.from_proxy or self._renew(credentials, metadata, failure.error):
                why = f"the stream has to be reopened: {failure.error.message}"
                failure = transport_failure(grpc.StatusCode.UNAVAILABLE, why)
            return route.classify(failure).error

        call = start_stream(self._channel.raw, "StreamRetrieve", metadata)
        stream = RetrieveStream(call, route, explain)
        self._channel.retrieves.add(stream)
        return stream

    # A slow response

    def _on_slow(self, watch: _Watch) -> None:
        """Set the timers for a request that has waited for a while.

        The request is overdue at its limit, if it has one. It is also overdue if a probe finds its
        channel silent. The probe starts after a third of the timeout and takes another third, which
        leaves the last third for a copy on a new channel.
        """
        loop, request = asyncio.get_running_loop(), watch.request
        in_flight_bytes = max(watch.ahead_bytes, self._in_flight_bytes)
        watch.limit_s = self.limits.limit_s(request, watch.timeout_s, in_flight_bytes)
        if watch.limit_s < math.inf:
            # After a pause of this process, the response may only be waiting to be read.
            overdue_s = max(watch.sent_s + watch.limit_s, loop.time() + PROBE_MIN_S)
            watch.timers.append(loop.call_at(overdue_s, self._on_overdue, watch))
            if not self.limits.has_exceeded(request):
                # A proxy that alternates between two servers would send the probe to the healthy
                # server, and the copy to the hung server again.
                return
        probe_s = min(watch.timeout_s / 3, watch.limit_s / 2)
        watch.timers.append(
            loop.call_at(watch.sent_s + probe_s, lambda: self._spawn(self._probe(watch, probe_s)))
        )

    async def _probe(self, watch: _Watch, timeout_s: float) -> None:
        """Replace a silent channel, and make its request overdue if the new channel responds.

        If both are silent, the server or the link is slow, and a copy would only add load.
        """
        channel, timeout_s = watch.channel, max(PROBE_MIN_S, timeout_s)
        if (channel is self._channel or channel.is_left) and await channel.responds(timeout_s):
            return
        if channel is self._channel:
            self._replace_channel()
        is_small = watch.request.ByteSize() <= MOVE_MAX_BYTES
        if is_small and await self._channel.responds(timeout_s):
            self._on_overdue(watch)

    def _on_overdue(self, watch: _Watch) -> None:
        if not watch.timers:
            return  # A probe has outlasted the request or its limit.
        while watch.timers:
            watch.timers.pop().cancel()
        # The server of the open streams may hang.
        watch.channel.multiplexer.leave()
        waited_s = asyncio.get_running_loop().time() - watch.sent_s
        self.limits.exceeded(watch.request, min(watch.limit_s, waited_s), watch.timeout_s)
        watch.on_overdue()

    # Replacing the channel

    async def _replace_if_dropped(self, channel: Channel) -> None:
        """Move to a spare channel only if it responds first: a slow link would gain nothing."""
        old = self._spawn(channel.responds(IDLE_PROBE_S + SPARE_PROBE_S))
        await asyncio.wait([old], timeout=IDLE_PROBE_S)
        if old.done():
            return  # gRPC itself replaces a connection that was reset.
        unused = spare = self._open()
        self._draining.add(spare)
        new = self._spawn(spare.responds(SPARE_PROBE_S))
        await asyncio.wait([old, new], return_when=asyncio.FIRST_COMPLETED)
        if new.done() and new.result() and channel is self._channel:
            unused, self._channel = channel, spare
            self._draining.remove(spare)
            self._draining.add(channel)
        self._spawn(self._drain(unused))

    def _note_errors(self, moves_count: int, *errors: DdqError) -> None:
        """Search for another server in the background if an error shows that the store is lost.

        Args:
            moves_count: its value when the call was sent. A late response of the previous server
                says nothing about the current server.
        """
        if not errors or moves_count != self.moves_count:
            return
        if any(isinstance(error, STORE_LOST) for error in errors):
            self._start_search()

    def _start_search(self) -> None:
        if self._search is None or self._search.done():
            self._search = self._spawn(self._move_from(self._channel))

    async def _move_from(self, channel: Channel) -> None:
        """Move to another server that is serving. Calls use ``channel`` until then."""
        for server in (await self._servers.others(channel.server))[:SEARCH_MAX_COUNT]:
            self._servers.tried(server)
            spare = self._open(server)
            self._draining.add(spare)
            if await spare.is_serving(HEALTH_TIMEOUT_S) and channel is self._channel:
                self._draining.remove(spare)
                self._leave_for(spare)
                self.moves_count += 1
                break
            self._spawn(self._drain(spare))
        await asyncio.sleep(SEARCH_PAUSE_S)

    def _renew(
        self,
        credentials: grpc.ChannelCredentials | None,
        metadata: Metadata | None,
        error: DdqError,
    ) -> bool:
        """Reread the files if a call was denied; return whether they differ from what it sent."""
        if self.is_closed or not isinstance(error, Unauthenticated | PermissionDenied):
            return False
        self._reload_certificates()
        if isinstance(self._metadata, TokenFile):
            self._metadata.reload()
        has_new_token = not set(self._metadata() or ()) <= set(metadata or ())
        return has_new_token or credentials is not self._channel.credentials

    def _open(self, server: Server | None = None) -> Channel:
        return Channel(self._servers, server, self.certificates.current)

    def _leave_for(self, channel: Channel) -> None:
        """Replace a channel whose calls in flight may still succeed."""
        self._channel.is_left = True
        self._replace_channel(channel)

    def _replace_channel(self, channel: Channel | None = None) -> None:
        old, self._channel = self._channel, channel or self._open()
        self._draining.add(old)
        self._spawn(self._drain(old))

    async def _drain(self, channel: Channel) -> None:
        await channel.drain()
        await channel.close(replaced())
        self._draining.remove(channel)

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = start_soon(work, name="ddq connection")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if self.is_closed:
            task.cancel()
        return task

    def _reload_certificates(self) -> None:
        self._reloaded_s = time.monotonic()
        self.certificates.reload()
        if self.certificates.current is not self._channel.credentials:
            self._replace_channel()

    async def _not_connected(self) -> Failure:
        """Build the failure for a missing connection, with gRPC's reason."""
        said = ""
        if self._state() is State.TRANSIENT_FAILURE:
            reply = await self._channel.check_health(REASON_TIMEOUT_S)
            said = "" if isinstance(reply, bytes) else reply.details() or ""
        return not_connected(self._address, said, encrypted=self._channel.credentials is not None)

    def _state(self) -> State:
        """Return the connection's state, and start connecting if it is idle.

        Raises:
            AttemptFailedError: the client was closed after the call began.
        """
        if self._process != os.getpid():
            raise wrong_process(self._process)
        if self.is_closed:
            raise AttemptFailedError(_closed(definite=True))
        state = self._channel.raw.get_state(try_to_connect=True)
        if state is not State.READY and self._channel.server is not None:
            # The chosen server has failed, so gRPC chooses among all servers again.
            self._leave_for(self._open())
            state = self._channel.raw.get_state(try_to_connect=True)
        # A working connection is kept: the files may hold a new certificate and still the old key.
        if state is State.READY or time.monotonic() < self._reloaded_s + RELOAD_S:
            return state
        self._reload_certificates()
        return self._channel.raw.get_state(try_to_connect=True)

    async def _next_state(self, state: State) -> State:
        """Wait until the state changes or the channel is replaced; see _state."""
        changed = self._channel.changed(state)
        while not changed.done():
            await asyncio.wait([changed], timeout=RELOAD_S)
            state = self._state()
            has_failed = state is State.TRANSIENT_FAILURE
            if self._servers.is_split and (has_failed or not changed.done()):
                self._start_search()
        return state


def _closed(*, definite: bool) -> Failure:
    """Build the failure for a request of a closed client; ``definite``: it was not sent."""
    failure = transport_failure(grpc.StatusCode.CANCELLED, "the client was closed")
    return replace(failure, definite=definite, repeatable=False)


class AttemptLimits:
    """Computes when a request is overdue, so that a hung server cannot use up the whole timeout.

    A proxy responds to pings itself and may send a health check to another server, so only the
    missing response shows that a server hangs. The limit doubles each time that a request exceeds
    it. The server still gets the whole timeout.
    """

    def __init__(self, backoff: Backoff | None = None) -> None:
        self._backoff = backoff or Backoff()
        self._exceeded_s: dict[bytes, float] = {}

    def limit_s(self, request: Any, timeout_s: float, in_flight_bytes: int) -> float:
        """Return how long to wait for the response, or infinity to wait for the whole timeout."""
        kind = request.DESCRIPTOR
        has_payload = getattr(request, "view", None) == task_pb2.TASK_VIEW_FULL
        if kind.file.name != pb.DESCRIPTOR.name or kind.name in _UNLIMITED or has_payload:
            return math.inf
        limit_s = max(
            FIRST_LIMIT_S + in_flight_bytes / UPLOAD_BYTES_PER_S,
            2 * self._exceeded_s.get(_key(request), 0.0),
        )
        longest_backoff_s = self._backoff.delay_s(100, None, 1.0)
        return limit_s if limit_s + longest_backoff_s + RETRY_MIN_S <= timeout_s else math.inf

    def has_exceeded(self, request: Any) -> bool:
        """Return whether an earlier attempt of the request got no response."""
        return _key(request) in self._exceeded_s

    def exceeded(self, request: Any, limit_s: float, timeout_s: float) -> None:
        """Record that an attempt got no response within its limit."""
        key = _key(request)
        self._exceeded_s[key] = limit_s
        asyncio.get_running_loop().call_later(timeout_s, self._exceeded_s.pop, key, None)


def _key(request: Any) -> bytes:
    """Identify a request across its attempts. A batch may change, but keeps its not_after."""
    return bytes(getattr(request, "not_after", request).SerializeToString())
