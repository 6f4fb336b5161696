"""One gRPC channel of a client, and the servers that a channel may connect to."""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
import weakref
from dataclasses import dataclass
from typing import Any

import grpc
import grpc.aio
from google.protobuf.message import DecodeError
from grpc_health.v1.health_pb2 import HealthCheckResponse

from ddq.base.spawning import start_soon
from ddq.client.proxy import proxy_of, targets_of
from ddq.client.rpc.methods import CHECK_HEALTH
from ddq.client.rpc.status import Failure
from ddq.client.rpc.stream import Multiplexer, RetrieveStream, drop_frames
from ddq.config import MIB

DRAIN_S = 90.0
"""Time for the calls on a replaced channel to finish: more than a long poll or a stream lasts."""
UNUSED_POLL_S = 0.5
"""How often a channel that the client has left is checked for calls in flight."""
WATCH_END_S = 1.0
"""Timeout for gRPC to report that a channel was closed."""

CHANNEL_OPTIONS: tuple[tuple[str, int], ...] = (
    # A reply may hold 3 MiB of payloads, and a page of tasks even more.
    ("grpc.max_receive_message_length", 64 * MIB),
    # Above a server's limit, so that the caller gets the server's error.
    ("grpc.max_send_message_length", 64 * MIB),
    # Notices within 30 s that a host has vanished; a long poll would wait for its deadline. Servers
    # with default settings reject more frequent pings.
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    # gRPC 1.85 waits for the longer of the two timeouts, and this one defaults to a minute.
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

_NAME = re.compile(r"(?:dns:(?:///|/)?)?(?P<authority>(?P<host>[\w.-]+)(?::(?P<port>\w+))?)")
_DEFAULT_PORT = 443


@dataclass(frozen=True, slots=True)
class Server:
    """A gRPC target, and the name for requests and TLS; gRPC derives an empty name itself."""

    target: str
    authority: str
    is_proxied: bool = False


class Servers:
    """The servers of an address list, or of a name that the system's resolver can look up.

    Attributes:
        preferred: where a new channel connects; gRPC chooses among the servers of its target.
        is_split: gRPC cannot take a list through a proxy, so each server needs its own channel.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        self._turns: list[Server] = []
        targets = targets_of(address)
        self._listed: list[Server] = []
        # gRPC would look for a whole list in a server's certificate.
        authority = targets[0].partition(":")[2] if targets != [address] else ""
        if authority:
            self._listed = [Server(each, authority, bool(proxy_of(each))) for each in targets]
        whole = Server(address, authority, bool(proxy_of(address)))
        self.is_split = whole.is_proxied and bool(self._listed)
        self.preferred = self._listed[0] if self.is_split else whole

    async def others(self, current: Server | None) -> list[Server]:
        """Return the servers to try instead of ``current``, the least recently tried first.

        gRPC does not tell which server it has chosen. For None that is taken to be the first, which
        is put last instead of being left out.
        """
        found = await self._find()
        if len({*found, current} - {None}) <= 1:
            return []
        new = [each for each in found if each not in self._turns]
        self._turns = new + [each for each in self._turns if each in found]
        if current is None:
            self.tried(found[0])
        return [each for each in self._turns if each != current]

    def tried(self, server: Server) -> None:
        """Put a server behind the others."""
        self._turns.remove(server)
        self._turns.append(server)

    async def _find(self) -> list[Server]:
        name = _NAME.fullmatch(self._address)
        is_socket = self._address.startswith(("unix:", "unix-abstract:"))
        if name is None or is_socket or self.preferred.is_proxied:
            return self._listed
        try:
            records = await asyncio.get_running_loop().getaddrinfo(
                name["host"], name["port"] or _DEFAULT_PORT, type=socket.SOCK_STREAM
            )
        except (OSError, UnicodeError, RuntimeError):
            # The last means that the process is exiting, and can start no thread for the lookup.
            return []
        targets = (
            f"ipv6:[{host}]:{port!s}" if family == socket.AF_INET6 else f"ipv4:{host}:{port!s}"
            for family, _, _, _, (host, port, *_) in records
        )
        return [Server(each, name["authority"]) for each in dict.fromkeys(targets)]


class Channel:
    """Reconnects by itself, always to the same target and with the same credentials.

    Attributes:
        server: the server that a search has chosen; None: the target is ``Servers.preferred``.
        responses_count: calls that succeeded on it.
        calls_count: unary calls in flight.
        retrieves: its StreamRetrieve calls.
        is_left: it gets no new calls, but stays open for those in flight.
    """

    def __init__(
        self, servers: Servers, server: Server | None, credentials: grpc.ChannelCredentials | None
    ) -> None:
        route = server or servers.preferred
        options: list[tuple[str, int | str]] = [*CHANNEL_OPTIONS]
        options.append(("grpc.enable_http_proxy", int(route.is_proxied)))
        if route.authority:
            options.append(("grpc.default_authority", route.authority))
        self._address = address = route.target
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
        self.retrieves: weakref.WeakSet[RetrieveStream] = weakref.WeakSet()
        self.responses_count = self.calls_count = 0
        self.is_left = False
        self.multiplexer = Multiplexer(self.raw)
        self._watch: asyncio.Task[None] | None = None
        self._probe: asyncio.Task[Any] | None = None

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

    async def check_health(self, timeout_s: float) -> bytes | grpc.aio.AioRpcError:
        """Send a health check, and return its serialized response or its error."""
        try:
            return await self.multiplexer.call(CHECK_HEALTH, b"", timeout_s, None)
        except grpc.aio.AioRpcError as error:
            drop_frames(error)
            return error
        except asyncio.CancelledError as error:
            drop_frames(error)
            raise

    async def is_serving(self, timeout_s: float) -> bool:
        """Return whether the server responds, and does not deny that it can reach the store."""
        reply = await self.check_health(timeout_s)
        if isinstance(reply, grpc.aio.AioRpcError):
            # The health service can be turned off.
            return reply.code() is grpc.StatusCode.UNIMPLEMENTED
        try:
            return bool(HealthCheckResponse.FromString(reply).status == HealthCheckResponse.SERVING)
        except DecodeError:
            return False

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
        reply = probe.result()
        return isinstance(reply, bytes) or reply.code() not in {
            grpc.StatusCode.DEADLINE_EXCEEDED,
            grpc.StatusCode.UNAVAILABLE,
        }

    def _is_used(self) -> bool:
        has_calls = self.calls_count > 0 or bool(self.multiplexer.streams)
        return has_calls or not all(stream.done() for stream in self.retrieves)

    async def drain(self) -> None:
        """Accept no more calls, and wait for those in flight."""
        self.multiplexer.leave()
        # A long poll is cut if its health check fails, as it would once gRPC has begun to close.
        while self.is_left and self._is_used():  # noqa: ASYNC110 - a stream signals no end
            await asyncio.sleep(UNUSED_POLL_S)
        self.is_left = False
        await self._close(DRAIN_S)

    async def close(self, failure: Failure) -> None:
        """Close at once, failing the calls in flight."""
        self.multiplexer.close(failure)
        await self._close(None)

    async def _close(self, grace_s: float | None) -> None:
        if self._probe is not None:
            self._probe.cancel()
        await self.raw.close(grace=grace_s)
        self._closed.set()
        for stream in tuple(self.retrieves):
            await stream.release()
        if self._watch is not None:
            # gRPC reports the close to the watch, even a cancelled one. If this event loop were
            # closed by then, another loop of the process would log a traceback.
            await asyncio.wait([self._watch], timeout=WATCH_END_S)
            self._watch.cancel()
        if not self._is_rejected:
            await _flush_completions(self._address)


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
