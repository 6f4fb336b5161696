"""A guard's connections to data nodes and Sentinels."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Mapping
from typing import Protocol

import redis.exceptions

from ddq.node.causes import describe
from ddq.store.connection import (
    Command,
    Exchange,
    NotSentError,
    Reply,
    ReplyLostError,
)
from ddq.store.reply_errors import error_code

QUERY_TIMEOUT_S = 1.0
CHANGE_TIMEOUT_S = 5.0
"""The timeout of a step that changes a node, which includes syncing its configuration to disk."""


class LinkError(Exception):
    """A node is unreachable or rejected a command. The text is the rest of a sentence about it.

    Attributes:
        code: the code of the node's error reply; empty if it sent none.
    """

    def __init__(self, text: str, code: str = "") -> None:
        super().__init__(text)
        self.code = code


class Link(Protocol):
    """A connection that never reconnects. The lock of change.py relies on that."""

    async def send(self, *commands: Command, timeout_s: float = CHANGE_TIMEOUT_S) -> list[Reply]:
        """Send the commands in one pipeline, and return their replies with errors in place.

        Raises:
            LinkError: the connection has ended for good. Any of the commands may still run.
        """

    def close(self) -> None:
        """End the connection."""


def checked(replies: list[Reply]) -> list[Reply]:
    """Return the replies, or raise LinkError for the first error among them."""
    for reply in replies:
        if isinstance(reply, redis.exceptions.RedisError):
            # The error for an unknown command quotes its arguments, which may include a password.
            text = str(reply).partition(", with args")[0]
            raise LinkError(f"says: {text}", error_code(reply)) from reply
    return replies


def as_pairs(reply: list[bytes]) -> dict[str, str]:
    """Convert a reply of alternating names and values."""
    words = [word.decode(errors="replace") for word in reply]
    return dict(zip(words[::2], words[1::2], strict=True))


def split_address(address: str) -> tuple[str, int]:
    """Split host:port. An IPv6 host has no brackets."""
    host, _, port = address.rpartition(":")
    return host, int(port)


class _Exchange(Exchange):
    """Keeps the code of a reply that ends the exchange, such as LOADING or WRONGPASS."""

    code = ""

    def take(self, reply: Reply) -> None:
        if isinstance(reply, redis.exceptions.ConnectionError):
            self.code = error_code(reply)
        super().take(reply)


class SocketLink:
    """A Link over TCP or TLS.

    Args:
        renamed: the new name of each renamed command.
    """

    def __init__(self, transport: asyncio.Transport, renamed: Mapping[str, str]) -> None:
        self._transport, self._renamed = transport, renamed
        self._exchange = _Exchange(transport)

    @classmethod
    async def open(
        cls,
        address: str,
        context: ssl.SSLContext | None,
        source_ip: str | None,
        renamed: Mapping[str, str],
    ) -> SocketLink:
        """Connect to host:port, or raise LinkError."""
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                transport, _ = await asyncio.get_running_loop().create_connection(
                    asyncio.Protocol,
                    *split_address(address),
                    ssl=context,
                    local_addr=(source_ip, 0) if source_ip else None,
                )
        except (OSError, UnicodeError) as error:
            raise LinkError(describe(error, tls=context is not None)) from error
        return cls(transport, renamed)

    async def send(self, *commands: Command, timeout_s: float = CHANGE_TIMEOUT_S) -> list[Reply]:
        """See Link.send."""
        if self._transport.is_closing():
            raise LinkError("closed the connection")
        named = [(self._renamed.get(str(name), name), *rest) for name, *rest in commands]
        try:
            return await self._exchange.send(named, timeout_s)
        except (NotSentError, ReplyLostError) as error:
            self.close()
            text = f"cannot be used ({str(error).rstrip('.')})"
            raise LinkError(text, self._exchange.code) from error

    def close(self) -> None:
        """See Link.close."""
        if not self._transport.is_closing():
            self._transport.abort()
