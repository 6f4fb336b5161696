"""The listening socket: connection limits, keepalive, and leaving a shared port."""

from __future__ import annotations

import contextlib
import logging
import os
import socket
import stat
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from urllib.parse import unquote

from ddq.config import LIMITS, Settings
from ddq.server.overload.admission import HARD_LIMIT_FACTOR

log = logging.getLogger(__name__)

HANDSHAKE_MAX_MS = 10_000
"""A connection that has not said by then that it speaks HTTP/2 is closed; gRPC's own are 120 s."""
KEEPALIVE_MS = 10_000
"""A connection that has been silent for so long is asked for a sign of life."""
KEEPALIVE_TIMEOUT_MS = 15_000
"""A connection that gives none for so long is closed, with its calls. Both together are less than
the 30 s after which a client subscribes again, so its dead stream takes no tasks from the new one.
"""
CONNECTION_HARD_LIMIT_FACTOR = 4
"""A connection has at most so many times as many calls as may be under way, waiting ones included.
"""
OTHER_FILES_COUNT = 256
"""Open files beside the connections: the store's, the log, libraries."""

_OPEN_FILES = Path("/proc/self/fd")
_INTERNET = frozenset({socket.AF_INET, socket.AF_INET6})


def grpc_options(settings: Settings, *, shares_port: bool) -> list[tuple[str, int]]:
    """Return the options of a gRPC server.

    Args:
        shares_port: whether other processes of the same parent listen on the same port.
    """
    waiting_max_count = HARD_LIMIT_FACTOR * settings.calls_waiting_max_count
    options = [
        ("grpc.max_receive_message_length", LIMITS.request_max_bytes),
        # Replies carry at most retrieve_max_bytes of payloads, and their envelopes.
        ("grpc.max_send_message_length", 2 * LIMITS.request_max_bytes),
        # gRPC's own are 1,000 and 3,000; in between it rejects by chance.
        ("grpc.server.max_pending_requests", waiting_max_count),
        ("grpc.server.max_pending_requests_hard_limit", waiting_max_count),
        # The admission counts the calls that wait by it.
        ("grpc.enable_channelz", 1),
        # Beyond it gRPC's own clients end calls with UNAVAILABLE: the admission rejects before.
        (
            "grpc.max_concurrent_streams",
            CONNECTION_HARD_LIMIT_FACTOR * settings.connection_calls_max_count,
        ),
        ("grpc.max_allowed_incoming_connections", settings.connections_max_count),
        ("grpc.server_handshake_timeout_ms", HANDSHAKE_MAX_MS),
        # Hosts that vanished without closing their connections would keep them, and their calls.
        ("grpc.keepalive_time_ms", KEEPALIVE_MS),
        ("grpc.keepalive_timeout_ms", KEEPALIVE_TIMEOUT_MS),
        # Where this is more than the timeout above, gRPC 1.85 waits so long; its default is 60 s.
        ("grpc.http2.ping_timeout_ms", KEEPALIVE_TIMEOUT_MS),
        ("grpc.keepalive_permit_without_calls", 1),
        # A second server on the same port would take half of the calls, unless that is the
        # purpose: then the parent of both keeps the port from all others.
        ("grpc.so_reuseport", int(shares_port)),
        ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ]
    if settings.connection_idle_ms:
        options.append(("grpc.max_connection_idle_ms", settings.connection_idle_ms))
    return options


def allow_connections(count: int) -> None:
    """Let this process open as many files as its connections need, if the system permits it."""
    import resource  # noqa: PLC0415 - Windows has none

    wanted = count + OTHER_FILES_COUNT
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return
    possible = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    resource.setrlimit(resource.RLIMIT_NOFILE, (possible, hard))
    if possible < wanted:
        log.warning(
            "the limit of %(files_max_count)d open files (ulimit -Hn) is too low for a "
            "connections_max_count of %(connections_max_count)d; raise the limit, or lower "
            "connections_max_count to %(possible_count)d",
            {
                "files_max_count": possible,
                "connections_max_count": count,
                "possible_count": max(1, possible - OTHER_FILES_COUNT),
            },
        )


class ConnectionCounter:
    """Counts the connections that this process has accepted on a port.

    Like gRPC's limit, and unlike its statistics, it includes those that are still in a handshake.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self._is_accepted: dict[int, bool] = {}
        """By the socket's inode. Examining a socket takes several times as long as finding it."""

    def count(self) -> int:
        """Return the number of connections, or 0 where the system does not list open files."""
        known, self._is_accepted = self._is_accepted, {}
        for descriptor in _descriptors():
            try:
                file = os.fstat(descriptor)
                if stat.S_ISSOCK(file.st_mode):
                    is_accepted = known.get(file.st_ino)
                    if is_accepted is None:
                        is_accepted = self._examine(descriptor)
                    self._is_accepted[file.st_ino] = is_accepted
            except OSError:
                continue  # It was closed meanwhile.
        return sum(self._is_accepted.values())

    def _examine(self, descriptor: int) -> bool:
        with _borrowed(descriptor) as sock:
            return (
                sock.family in _INTERNET
                and sock.getsockname()[1] == self._port
                and not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
            )


def stop_listening(port: int) -> None:
    """Close this process's listening sockets of a port, so that others get all new connections.

    gRPC itself tells its clients to connect again before it closes them, so that some connect to
    the process that is about to stop, and are rejected. Its own part of the socket stays, and ends
    with its server. Where the system does not list open files it does nothing.
    """

    def close(sock: socket.socket) -> None:
        listens = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        if listens and sock.getsockname()[1] == port:
            sock.shutdown(socket.SHUT_RD)

    _for_each_socket(close)


def close_connections(peers: Iterable[str]) -> None:
    """Close connections of clients; gRPC ends their calls. A server of grpc.aio cannot do that.

    Where the system does not list open files it does nothing. It looks at all of them: 20 ms for
    2,000 connections, however many of these are closed.

    Args:
        peers: the clients' ends as gRPC names them: ``ipv4:127.0.0.1:40000``.
    """
    wanted = {_host_and_port(peer) for peer in peers}

    def close(sock: socket.socket) -> None:
        host, port, *_ = sock.getpeername()
        if (host.removeprefix("::ffff:"), str(port)) in wanted:
            sock.shutdown(socket.SHUT_RDWR)

    _for_each_socket(close)


def _host_and_port(peer: str) -> tuple[str, str]:
    address = unquote(peer).partition(":")[2]
    host, _, port = address.rpartition(":")
    return host.strip("[]"), port


def _for_each_socket(act: Callable[[socket.socket], None]) -> None:
    """Act on the open internet sockets of this process; one for which that fails is skipped."""
    for descriptor in _descriptors():
        # Not a socket, not connected, or closed meanwhile.
        with contextlib.suppress(OSError), _borrowed(descriptor) as sock:
            if sock.family in _INTERNET:
                act(sock)


def _descriptors() -> list[int]:
    """Return the open files, or none if they cannot be listed."""
    try:
        return [int(name) for name in os.listdir(_OPEN_FILES)]  # noqa: PTH208 - paths are slower
    except OSError:
        return []


@contextlib.contextmanager
def _borrowed(descriptor: int) -> Iterator[socket.socket]:
    sock = socket.socket(fileno=descriptor)
    try:
        yield sock
    finally:
        # It is gRPC's.
        sock.detach()
