"""A client's connection: waiting for it, probing it and replacing it."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import grpc
import grpc.aio

from ddq.client.access import Certificates, Metadata, TokenFile
from ddq.client.fork_guard import check_process, claim_process
from ddq.client.rpc import attempt_limit
from ddq.client.rpc.channel import Channel
from ddq.client.rpc.servers import STORE_LOST, Server, Servers
from ddq.client.rpc.status import (
    AttemptFailedError,
    Failure,
    failure_of_rpc_error,
    not_connected,
    transport_failure,
    unanswered,
    unavailable_items,
)
from ddq.client.rpc.stream_handle import drop_frames
from ddq.config import MIB
from ddq.errors import DdqError, PermissionDenied, Unauthenticated
from ddq.spawning import start_soon

if TYPE_CHECKING:
    from ddq.v1.delay_queue_admin_service_pb2_grpc import DelayQueueAdminServiceAsyncStub
    from ddq.v1.delay_queue_service_pb2_grpc import DelayQueueServiceAsyncStub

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

CHANNEL_OPTIONS: tuple[tuple[str, int], ...] = (
    # A reply may hold 3 MiB of payloads, and a page of tasks with theirs more than that.
    ("grpc.max_receive_message_length", 64 * MIB),
    # Above what a server takes, so that its limit is the one that answers.
    ("grpc.max_send_message_length", 64 * MIB),
    # A host that vanished without closing its connections is noticed within 30 s, where a long
    # poll would wait for its deadline. More often than this, servers with default settings
    # take pings for abuse.
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    # Where this is more than the time-out above, gRPC 1.85 waits for as long; its default is 1 min.
    ("grpc.http2.ping_timeout_ms", 10_000),
    # A server that restarts is found again within a second; the default backs off to two minutes.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # The next address is tried when one stays silent this long; gRPC allows no less. The default of
    # 250 ms would use up all that G14 allows a worker whose server has stopped.
    ("grpc.happy_eyeballs_connection_attempt_delay_ms", 100),
    # After a failure the name is looked up again; by default only once in 30 s.
    ("grpc.dns_min_time_between_resolutions_ms", 1_000),
    # Despite its name, this is the timeout for the TCP, TLS and HTTP/2 handshakes together.
    ("grpc.min_reconnect_backoff_ms", 10_000),
    # gRPC's own transparent retries know nothing about what is safe to retry.
    ("grpc.enable_retries", 0),
    # Clients in one process would otherwise share a connection, and its failures.
    ("grpc.use_local_subchannel_pool", 1),
)

_CLOSED = replace(
    transport_failure(grpc.StatusCode.CANCELLED, "the client was closed"), repeatable=False
)


overdue_handler: ContextVar[Callable[[], None] | None] = ContextVar("overdue_handler", default=None)
"""Starts a retry beside the current attempt. Without a handler, an overdue attempt fails."""


def _replaced() -> Failure:
    return transport_failure(
        grpc.StatusCode.UNAVAILABLE, "the connection was replaced before the server responded"
    )


class _CurrentStub:
    """A stub whose methods use the channel that is current when they are called."""

    def __init__(self, stub: Callable[[], object]) -> None:
        self._stub = stub

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(*args: object, **kwargs: object) -> Any:
            return getattr(self._stub(), name)(*args, **kwargs)

        setattr(self, name, call)
        return call


class Connection:
    """Connects when a call needs it, and replaces a channel that is silent or has old credentials.

    If its server has lost the store, it moves to another server of its address. gRPC's own health
    checking needs round_robin, and would fail every call while no server is healthy.

    Args:
        address: ``host:port`` of a ddq server, or any target that gRPC understands.
        certificates: for TLS.
        metadata: returns what is sent with each call.

    Attributes:
        queue: the stub of the queue's service; its calls may travel on a stream.
        admin, health: the stubs of the other services.
        loop: the event loop that it belongs to; None: unknown.
        limits: the time limits of attempts.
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
        self.limits = attempt_limit.AttemptLimits()
        self.queue = cast("DelayQueueServiceAsyncStub", _CurrentStub(lambda: self._channel.queue))
        self.admin = cast(
            "DelayQueueAdminServiceAsyncStub", _CurrentStub(lambda: self._channel.admin)
        )
        self.health: Any = _CurrentStub(lambda: self._channel.health)
        self.is_of_worker = False
        self.is_closed = False

    async def close(self) -> None:
        """Ends calls in flight with an error."""
        self.is_closed = True
        if self._process != os.getpid():
            # The connection is the other process's; touching it here could hang or crash.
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
            await channel.close(_CLOSED)

    def check_process(self) -> None:
        """Raises WrongProcessError in another process than the one that made the connection."""
        check_process(self._process)

    async def connect(self, timeout_s: float) -> None:
        """Wait for the connection, and raise at the first failure.

        Raises:
            DdqError: there is none, or the client is closed.
        """
        try:
            async with asyncio.timeout(timeout_s):
                state = self._state()
                while state is not grpc.ChannelConnectivity.READY:
                    has_failed = state is grpc.ChannelConnectivity.TRANSIENT_FAILURE
                    if has_failed and not self._servers.is_split:
                        raise (await self._not_connected()).error
                    state = await self._next_state(state)
        except TimeoutError:
            raise not_connected(self._address).error from None
        except AttemptFailedError as closed:
            raise closed.failure.error from None

    async def _check_if_idle(self, remaining_s: float) -> float:
        """Replace a connection that was dropped while idle; return the seconds that this took.

        The check precedes the request, because a request without a response has an unknown outcome.

        Raises:
            AttemptFailedError: the client is closed.
        """
        # On a slow link, the request itself may need nearly all of the timeout.
        if remaining_s < 2 * self._response_s:
            return 0.0
        if self._idle_check is None or self._idle_check.done():
            is_idle = not self._in_flight_bytes and time.time() - self._used_s >= IDLE_S
            if not is_idle or self._state() is not grpc.ChannelConnectivity.READY:
                return 0.0
            self._idle_check = self._spawn(self._replace_if_dropped(self._channel))
        started_s = asyncio.get_running_loop().time()
        await asyncio.wait([self._idle_check], timeout=remaining_s / 3)
        return asyncio.get_running_loop().time() - started_s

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

    def note_errors(self, moves_count: int, *errors: DdqError) -> None:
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

    async def ready(self, remaining_s: float) -> float:
        """Waits for the connection; returns for how long, in seconds.

        A request is not sent before the connection stands: a server that is not there is then a
        definite failure, where gRPC's UNAVAILABLE cannot tell.

        Raises:
            AttemptFailedError: there is none, or the client is closed.
        """
        # A worker's stream and reports watch its connection, and its extensions cannot wait.
        checked_s = 0.0 if self.is_of_worker else await self._check_if_idle(remaining_s)
        state = self._state()
        if state is grpc.ChannelConnectivity.READY:
            return checked_s
        started_s = asyncio.get_running_loop().time() - checked_s
        try:
            async with asyncio.timeout(remaining_s - checked_s):
                while state is not grpc.ChannelConnectivity.READY:
                    state = await self._next_state(state)
        except TimeoutError:
            raise AttemptFailedError(await self._not_connected()) from None
        return asyncio.get_running_loop().time() - started_s

    async def call(
        self,
        method: Callable[..., Awaitable[Any]],
        request: Any,
        timeout_s: float,
        metadata: Metadata | None,
        *,
        probes: bool = True,
    ) -> Any:
        """Make one attempt after ready(), and return the response.

        After a third of its time the connection is probed for another third, which leaves the last
        one for a retry on a new connection. An attempt that has a limit is overdue at that limit
        even if the connection responds, and only its retries probe the connection.

        Args:
            probes: False for a call whose slowness must not affect the others.

        Raises:
            AttemptFailedError: it failed.
        """
        channel, move, on_overdue = self._channel, None, overdue_handler.get()
        # Even a cancelled timer keeps its context, and the handler refers to request and reply.
        overdue_handler.set(None)
        if on_overdue is None:
            move = asyncio.timeout(None)
            on_overdue = partial(move.reschedule, 0)
        size_bytes, sent_s = request.ByteSize(), time.monotonic()
        self._in_flight_bytes += size_bytes
        channel.calls_count += 1
        moves_count = self.moves_count
        stop_timers = self._watch(request, timeout_s, on_overdue)
        if not probes:
            stop_timers()
        try:
            if move is None:
                response = await method(request, timeout=timeout_s, metadata=metadata)
            else:
                async with move:
                    response = await method(request, timeout=timeout_s, metadata=metadata)
        except grpc.aio.AioRpcError as error:
            drop_frames(error)
            failure = failure_of_rpc_error(error)
        except AttemptFailedError as failed:
            failure = failed.failure
        except TimeoutError:
            failure = unanswered() if channel is self._channel else _replaced()
        except asyncio.CancelledError as error:
            drop_frames(error)
            # A channel that is closed cancels its calls, which looks the same as the caller's own
            # cancellation; that one must pass through.
            task = asyncio.current_task()
            is_open = channel is self._channel and not self.is_closed
            if is_open or (task is not None and task.cancelling()):
                raise
            failure = self.closed_failure(definite=False).failure if self.is_closed else _replaced()
        else:
            channel.responses_count += 1
            self._response_s = time.monotonic() - sent_s
            self.note_errors(moves_count, *unavailable_items(response))
            return response
        finally:
            stop_timers()
            self._in_flight_bytes -= size_bytes
            channel.calls_count -= 1
            self._used_s = time.time()
        self.note_errors(moves_count, failure.error)
        if self.renew(channel.credentials, metadata, failure.error):
            failure = replace(failure, repeatable=True)
        raise AttemptFailedError(failure)

    def _watch(
        self, request: Any, timeout_s: float, on_overdue: Callable[[], None]
    ) -> Callable[[], None]:
        """Start the timers of an attempt, and return a function that stops them."""
        channel, loop = self._channel, asyncio.get_running_loop()
        sent_s, ahead_bytes, limit_s = loop.time(), self._in_flight_bytes, math.inf
        timers: list[asyncio.TimerHandle] = []

        def stop_timers() -> None:
            while timers:
                timers.pop().cancel()

        def expire() -> None:
            if not timers:
                return  # A probe has outlasted the attempt or its limit.
            stop_timers()
            channel.leave_streams()
            self.limits.exceeded(request, min(limit_s, loop.time() - sent_s), timeout_s)
            on_overdue()

        def on_slow() -> None:
            # Not computed earlier, because that would parse every serialized batch.
            nonlocal limit_s
            in_flight_bytes = max(ahead_bytes, self._in_flight_bytes)
            limit_s = self.limits.limit_s(request, timeout_s, in_flight_bytes)
            if limit_s < math.inf:
                # After a pause of this process, the response may only be waiting to be read.
                overdue_s = max(sent_s + limit_s, loop.time() + PROBE_MIN_S)
                timers.append(loop.call_at(overdue_s, expire))
                if not self.limits.has_exceeded(request):
                    # A proxy that alternates between two servers would send the probe to the
                    # healthy server, and the retry to the hung server again.
                    return
            probe_s = min(timeout_s / 3, limit_s / 2)
            probe = partial(self._probe, channel, request, probe_s, expire)
            timers.append(loop.call_at(sent_s + probe_s, lambda: self._spawn(probe())))

        timers.append(loop.call_later(min(timeout_s / 3, attempt_limit.FIRST_LIMIT_S / 2), on_slow))
        return stop_timers

    @property
    def credentials(self) -> grpc.ChannelCredentials | None:
        """Return the TLS credentials of a call that starts now."""
        return self._channel.credentials

    def renew(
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
        return has_new_token or credentials is not self.credentials

    def _open(self, server: Server | None = None) -> Channel:
        route = server or self._servers.preferred
        options: list[tuple[str, int | str]] = [*CHANNEL_OPTIONS]
        options.append(("grpc.enable_http_proxy", int(route.is_proxied)))
        if route.authority:
            options.append(("grpc.default_authority", route.authority))
        return Channel(route.target, self.certificates.current, options, server)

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
        await channel.close(_replaced())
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
        if self.certificates.current is not self.credentials:
            self._replace_channel()

    async def _probe(
        self, channel: Channel, request: Any, timeout_s: float, expire: Callable[[], None]
    ) -> None:
        """Replace a silent channel, and make its attempt overdue if the new one responds.

        If both are silent, the server or the link is slow, and a retry would only add load.
        """
        timeout_s = max(PROBE_MIN_S, timeout_s)
        if (channel is self._channel or channel.is_left) and await channel.responds(timeout_s):
            return
        if channel is self._channel:
            self._replace_channel()
        is_small = request.ByteSize() <= MOVE_MAX_BYTES
        if is_small and await self._channel.responds(timeout_s):
            expire()

    def closed_failure(self, *, definite: bool) -> AttemptFailedError:
        """Build the error for an attempt on a closed client.

        Args:
            definite: nothing was sent.
        """
        return AttemptFailedError(replace(_CLOSED, error=_CLOSED.error.copy(), definite=definite))

    async def _not_connected(self) -> Failure:
        """Build the failure for a missing connection, with gRPC's reason."""
        said = ""
        if self._state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            error = await self._channel.check_health(REASON_TIMEOUT_S)
            said = (error and error.details()) or ""
        return not_connected(self._address, said, encrypted=self.credentials is not None)

    def _state(self) -> grpc.ChannelConnectivity:
        """Return the connection's state, and start connecting if it is idle.

        Raises:
            AttemptFailedError: the client was closed after the call began.
        """
        check_process(self._process)
        if self.is_closed:
            raise self.closed_failure(definite=True)
        state = self._channel.raw.get_state(try_to_connect=True)
        if state is not grpc.ChannelConnectivity.READY and self._channel.server is not None:
            # The chosen server has failed, so gRPC chooses among all servers again.
            self._leave_for(self._open())
            state = self._channel.raw.get_state(try_to_connect=True)
        # A working connection is kept: the files may hold a new certificate and still the old key.
        if (
            state is grpc.ChannelConnectivity.READY
            or time.monotonic() < self._reloaded_s + RELOAD_S
        ):
            return state
        self._reload_certificates()
        return self._channel.raw.get_state(try_to_connect=True)

    async def _next_state(self, state: grpc.ChannelConnectivity) -> grpc.ChannelConnectivity:
        """Wait until the state changes or the channel is replaced; see _state."""
        changed = self._channel.changed(state)
        while not changed.done():
            await asyncio.wait([changed], timeout=RELOAD_S)
            state = self._state()
            has_failed = state is grpc.ChannelConnectivity.TRANSIENT_FAILURE
            if self._servers.is_split and (has_failed or not changed.done()):
                self._start_search()
        return state
