"""One gRPC channel of a client, with its stubs. A Connection replaces it when it is of no use."""

from __future__ import annotations

import asyncio
import contextlib
import weakref
from collections.abc import Callable, Sequence
from typing import Any

import grpc
import grpc.aio
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub

from ddq.client.rpc.multiplex import Multiplexer
from ddq.client.rpc.servers import Server
from ddq.client.rpc.status import Failure
from ddq.client.rpc.stream_handle import StreamHandle, drop_frames
from ddq.spawning import start_soon
from ddq.v1.delay_queue_admin_service_pb2_grpc import DelayQueueAdminServiceStub
from ddq.v1.delay_queue_service_pb2_grpc import DelayQueueServiceStub

DRAIN_S = 90.0
"""Time for the calls on a replaced channel to finish: more than a long poll or a stream lasts."""
UNUSED_POLL_S = 0.5
"""How often a channel that the client has left is checked for calls in flight."""
WATCH_END_S = 1.0
"""Timeout for gRPC to report that a channel was closed."""


class Channel:
    """Reconnects by itself, always with the same credentials.

    Attributes:
        server: the only server that it connects to; None: gRPC chooses among the address's servers.
        responses_count: calls that succeeded on it.
        calls_count: unary calls in flight.
        is_left: it gets no new calls, but stays open for those in flight.
    """

    def __init__(
        self,
        address: str,
        credentials: grpc.ChannelCredentials | None,
        options: Sequence[tuple[str, int | str]],
        server: Server | None = None,
    ) -> None:
        self._address = address
        self.server = server
        self.credentials = credentials
        self.raw = (
            grpc.aio.insecure_channel(address, options=options)
            if credentials is None
            else grpc.aio.secure_channel(address, credentials, options=options)
        )
        # A channel begins in this state only if gRPC rejects its address or its credentials. gRPC
        # never ends a watch of such a channel, and its shutdown would wait for that watch for ever.
        self._is_rejected = self.raw.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE
        self._closed = asyncio.Event()
        self.queue = DelayQueueServiceStub(self.raw)
        self._streams: weakref.WeakSet[StreamHandle] = weakref.WeakSet()
        for name in ("StreamCalls", "StreamRetrieve"):
            setattr(self.queue, name, _with_handles(getattr(self.queue, name), self._streams))
        self.admin = DelayQueueAdminServiceStub(self.raw)
        self.health: Any = HealthStub(self.raw)
        self.responses_count = self.calls_count = 0
        self.is_left = False
        self._multiplexer = Multiplexer(self.raw, self.queue)
        self._watch: asyncio.Task[None] | None = None
        self._probe: asyncio.Task[grpc.aio.AioRpcError | None] | None = None

    def changed(self, state: grpc.ChannelConnectivity) -> asyncio.Task[None]:
        """Return a task that finishes when the channel leaves ``state`` or is closed."""
        # Shared, because gRPC keeps a cancelled watch until the state changes.
        if self._watch is None or self._watch.done():
            self._watch = start_soon(self._wait_for_change(state), name="ddq connect")
        return self._watch

    async def _wait_for_change(self, state: grpc.ChannelConnectivity) -> None:
        if self._is_rejected:
            await self._closed.wait()
            return
        with contextlib.suppress(grpc.aio.UsageError):
            await self.raw.wait_for_state_change(state)

    async def check_health(self, timeout_s: float) -> grpc.aio.AioRpcError | None:
        """Send a health check, and return its error."""
        try:
            await self.health.Check(HealthCheckRequest(), timeout=timeout_s)
        except grpc.aio.AioRpcError as error:
            drop_frames(error)
            return error
        except asyncio.CancelledError as error:
            drop_frames(error)
            raise
        return None

    async def is_serving(self, timeout_s: float) -> bool:
        """Return whether the server responds, and does not deny that it can reach the store."""
        try:
            reply = await self.health.Check(HealthCheckRequest(), timeout=timeout_s)
        except grpc.aio.AioRpcError as error:
            drop_frames(error)
            # The health service can be turned off.
            return error.code() is grpc.StatusCode.UNIMPLEMENTED
        except asyncio.CancelledError as error:
            drop_frames(error)
            raise
        return reply is not None and reply.status == HealthCheckResponse.SERVING

    async def responds(self, timeout_s: float) -> bool:
        """Return whether any response arrives in time. Concurrent callers share a health check."""
        before = self.responses_count
        if self._probe is None or self._probe.done():
            self._probe = start_soon(self.check_health(timeout_s), name="ddq probe")
        probe = self._probe
        await asyncio.wait([probe], timeout=timeout_s)
        if self.responses_count != before:
            return True
        if not probe.done() or probe.cancelled():
            return False
        error = probe.result()
        return error is None or error.code() not in {
            grpc.StatusCode.DEADLINE_EXCEEDED,
            grpc.StatusCode.UNAVAILABLE,
        }

    def leave_streams(self) -> None:
        """Send no more calls on the open StreamCalls streams, whose server may hang."""
        self._multiplexer.leave()

    def _is_used(self) -> bool:
        return self.calls_count > 0 or not all(stream.done() for stream in self._streams)

    async def drain(self) -> None:
        """Accept no more calls, and wait for those in flight."""
        self._multiplexer.leave()
        # A long poll is cut if its health check fails, as it would once gRPC has begun to close.
        while self.is_left and self._is_used():  # noqa: ASYNC110 - a stream signals no end
            await asyncio.sleep(UNUSED_POLL_S)
        self.is_left = False
        await self._close(DRAIN_S)

    async def close(self, failure: Failure) -> None:
        """Close at once, failing the calls in flight."""
        self._multiplexer.close(failure)
        await self._close(None)

    async def _close(self, grace_s: float | None) -> None:
        if self._probe is not None:
            self._probe.cancel()
        await self.raw.close(grace=grace_s)
        self._closed.set()
        for stream in tuple(self._streams):
            await stream.release()
        if self._watch is not None:
            # gRPC reports the close to the watch, even a cancelled one. If this event loop were
            # closed by then, another loop of the process would log a traceback.
            await asyncio.wait([self._watch], timeout=WATCH_END_S)
            self._watch.cancel()
        if not self._is_rejected:
            await _flush_completions(self._address)


def _with_handles(
    method: Callable[..., Any], handles: weakref.WeakSet[StreamHandle]
) -> Callable[..., StreamHandle]:
    """Make a stub's streaming method return handles, and add each handle to ``handles``."""

    def open_stream(**options: Any) -> StreamHandle:
        handle = StreamHandle(method(**options))
        handles.add(handle)
        return handle

    return open_stream


async def _flush_completions(address: str) -> None:
    """Wait until gRPC has reported the ends of the calls that were just cancelled.

    It reports them after close() has returned. If this event loop were closed by then, another loop
    of the process would log "Event loop is closed". All reports share one queue, so this waits for
    one more: the closing of a channel that never connects. gRPC does not promise their order, so a
    harmless log line remains possible.
    """
    idle = grpc.aio.insecure_channel(address)
    watch = start_soon(idle.wait_for_state_change(idle.get_state()), name="ddq close")
    try:
        await asyncio.sleep(0)
    finally:
        await idle.close(None)
    await asyncio.wait([watch], timeout=WATCH_END_S)
    watch.cancel()
