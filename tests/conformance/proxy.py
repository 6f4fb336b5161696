"""An HTTP/2 proxy on loopback that can go silent, lose, delay or reject calls, and send GOAWAY."""

from __future__ import annotations

import asyncio
import contextlib
import math
import ssl
import struct
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

from tests.support import http2

DRAIN_S = 3.0
"""How long a connection stays open after its GOAWAY."""

NOT_FOUND = http2.header(b":status", b"404")
"""The answer of nginx or HAProxy without a route."""
BARE_UNIMPLEMENTED = (
    http2.header(b":status", b"200")
    + http2.header(b"content-type", b"application/grpc")
    + http2.header(b"grpc-status", b"12")
)
"""The answer of a proxy that translates its 404 for gRPC."""
_CANCEL = struct.pack(">I", 8)


@dataclass(eq=False)
class _Link:
    client: asyncio.StreamWriter
    server: asyncio.StreamWriter | None = None
    is_silent: bool = False
    has_replied: asyncio.Event = field(default_factory=asyncio.Event)
    is_draining: bool = False
    last_stream: int = 0
    open_streams: set[int] = field(default_factory=set)
    detached_streams: set[int] = field(default_factory=set)

    def detach(self, stream: int) -> None:
        """End a call for the server, without telling the client."""
        assert self.server is not None
        self.open_streams.discard(stream)
        self.detached_streams.add(stream)
        _write(self.server, http2.frame(http2.RST_STREAM, 0, stream, _CANCEL))

    def reset(self) -> None:
        for writer in filter(None, (self.client, self.server)):
            # Python 3.11.2, as in Debian 12, raises this for a TLS transport that was closed twice.
            with contextlib.suppress(AttributeError):
                writer.transport.abort()


class Proxy:
    """Forwards connections to the address that ``target`` returns.

    Attributes:
        accepted: whether a client has connected.
        requests_count: how many streams the clients have opened.
        data_frames_count: how many frames with messages the clients have sent.
        rejected_count: how many calls reject_calls() has answered.
        is_losing: the marker of lose_reply() has been seen.
        rejected_name: a client whose certificate has this DNS name is disconnected.
        upload_bytes_per_s: limits what each client sends.
    """

    def __init__(self, target: Callable[[], str]) -> None:
        self.accepted = self.is_losing = False
        self.requests_count = self.data_frames_count = self.rejected_count = 0
        self.rejected_name = ""
        self.upload_bytes_per_s = math.inf
        self._target = target
        self._marker = self._held_marker = b""
        self._loses_requests = self._detaches = False
        self._answer = b""
        self._delivered = asyncio.Event()
        self._links: set[_Link] = set()

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None) -> None:
        self._listener = await asyncio.start_server(self._serve, host, port, ssl=tls)
        self.port: int = self._listener.sockets[0].getsockname()[1]
        self.address = f"{host}:{self.port}"

    def close(self) -> None:
        self._listener.close()
        self.reset()

    def go_silent(self) -> None:
        """Leave the clients' connections open and dead, as a vanished host does. New ones work."""
        for link in self._links:
            link.is_silent = True
            if link.server is not None:
                link.server.transport.abort()

    def lose_reply(self, marker: str) -> None:
        """Drop all that the server sends, from the first message with the marker until reset()."""
        self._marker = marker.encode()

    def lose_requests(self) -> None:
        """Drop all that the clients send, until reset()."""
        self._loses_requests = True

    def hold_reply(self, marker: str) -> None:
        """Delay a reply with the marker, and those behind it, until deliver_reply()."""
        self._held_marker = marker.encode()
        self._delivered.clear()

    def deliver_reply(self) -> None:
        self._delivered.set()

    def hang_calls(self) -> None:
        """Never answer the open calls, nor those that begin before route_calls(). Pings work."""
        self._detaches, self._answer = True, b""
        for link in self._links:
            for stream in [*link.open_streams]:
                link.detach(stream)

    def reject_calls(self, headers: bytes) -> None:
        """Answer new calls with these headers, until route_calls()."""
        self._detaches, self._answer = True, headers

    def route_calls(self) -> None:
        self._detaches = False

    def send_goaway(self) -> None:
        """Ignore new streams on the open connections, and close them after DRAIN_S."""
        for link in self._links:
            # The server's SETTINGS must be the first frame.
            if link.has_replied.is_set() and not link.is_draining:
                link.is_draining = True
                no_error = struct.pack(">II", link.last_stream, 0)
                _write(link.client, http2.frame(http2.GOAWAY, 0, 0, no_error))
                asyncio.get_running_loop().call_later(DRAIN_S, link.reset)

    def reset(self) -> None:
        """Break all connections, and forward new ones normally."""
        self._marker, self.is_losing, self._loses_requests = b"", False, False
        for link in self._links:
            link.reset()
        self.deliver_reply()

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self.accepted = True
        link = _Link(client)
        self._links.add(link)
        names = (client.get_extra_info("peercert") or {}).get("subjectAltName", ())
        try:
            with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                if ("DNS", self.rejected_name) in names:
                    return
                replies, link.server = await asyncio.open_connection(*self._target().split(":"))
                link.server.write(await requests.readexactly(len(http2.PREFACE)))
                await asyncio.gather(
                    self._upload(link, requests, link.server), self._download(link, replies)
                )
        finally:
            link.reset()
            self._links.discard(link)

    async def _upload(
        self, link: _Link, requests: asyncio.StreamReader, server: asyncio.StreamWriter
    ) -> None:
        loop, free_s = asyncio.get_running_loop(), 0.0
        async for stream, frame in self._frames(requests):
            if stream > link.last_stream and not link.is_draining:
                link.last_stream = stream
                self.requests_count += 1
            is_lost = link.is_silent or self._loses_requests or stream > link.last_stream
            if not (is_lost or stream in link.detached_streams):
                # Even the headers of a rejected call, since they change the compression state.
                _write(server, frame)
                await self._follow_request(link, stream, frame)
            free_s = max(free_s, loop.time()) + len(frame) / self.upload_bytes_per_s
            if (wait_s := free_s - loop.time()) > 0.01:
                await asyncio.sleep(wait_s)
        if not link.is_silent:
            server.close()

    async def _follow_request(self, link: _Link, stream: int, frame: bytes) -> None:
        kind, flags = frame[3:5]
        self.data_frames_count += kind == http2.DATA and any(frame[:3])
        if kind not in {http2.HEADERS, http2.CONTINUATION} or not flags & http2.END_HEADERS:
            return
        link.open_streams.add(stream)
        if self._detaches:
            link.detach(stream)
            if answer := self._answer:
                await link.has_replied.wait()
                ends = http2.END_HEADERS | http2.END_STREAM
                _write(link.client, http2.frame(http2.HEADERS, ends, stream, answer))
                self.rejected_count += 1

    async def _download(self, link: _Link, replies: asyncio.StreamReader) -> None:
        async for stream, frame in self._frames(replies):
            kind, flags = frame[3:5]
            if kind == http2.HEADERS and flags & http2.END_STREAM:
                link.open_streams.discard(stream)
            if kind == http2.RST_STREAM and stream in link.detached_streams:
                continue
            if self._held_marker and self._held_marker in frame:
                await self._delivered.wait()
            if not (link.is_silent or self.is_losing):
                link.has_replied.set()
                _write(link.client, frame)
        if not link.is_silent:
            link.client.close()

    async def _frames(self, source: asyncio.StreamReader) -> AsyncIterator[tuple[int, bytes]]:
        """Yield each frame with its stream id, and look for the marker of lose_reply()."""
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while True:
                header = await source.readexactly(9)
                frame = header + await source.readexactly(int.from_bytes(header[:3]))
                if self._marker and self._marker in frame:
                    self.is_losing = True
                yield int.from_bytes(header[5:]), frame


def _write(target: asyncio.StreamWriter, data: bytes) -> None:
    if not target.is_closing():
        target.write(data)
