"""The connection to a store node: sends a pipeline of commands and returns all its replies.

Tests replace the store behind this interface.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Protocol

import hiredis
import redis.exceptions
from redis.asyncio.connection import AbstractConnection

from ddq.store.reply_errors import parse_error
from ddq.telemetry.metrics import Metrics

Command = tuple[str | bytes | int, ...]
Reply = Any
"""A decoded RESP value, or a redis ResponseError in its place."""


class NotSentError(Exception):
    """Nothing reached the store: the commands certainly had no effect."""


class ReplyLostError(Exception):
    """The commands may have run, but their replies did not arrive."""


class Connection(Protocol):
    """An ordered connection to one store node."""

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """Send all commands at once and return one reply each, errors in place.

        Raises:
            NotSentError: nothing was sent.
            ReplyLostError: anything from none to all of the commands may have run.
        """

    async def close(self) -> None:
        """Close the connection; a later send opens it again."""


class RedisConnection:
    """A Connection whose socket redis-py opens, since it knows addresses, TLS and passwords.

    The commands bypass redis-py. It would retry a script that has timed out, and only the caller
    knows whether that is safe. It also passes a reply through eight coroutines instead of one.
    """

    def __init__(self, make: Callable[[], AbstractConnection]) -> None:
        self._make = make
        self._driver: AbstractConnection | None = None
        self._exchange: Exchange | None = None

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """See Connection.send."""
        try:
            if self._exchange is None:
                loop = asyncio.get_running_loop()
                end_s = loop.time() + timeout_s
                self._exchange = await self._open(timeout_s)
                timeout_s = end_s - loop.time()
            return await self._exchange.send(commands, timeout_s)
        except BaseException:
            # A reply that is still in flight would be mistaken for the next command's reply.
            await self.close()
            raise

    async def _open(self, timeout_s: float) -> Exchange:
        try:
            async with asyncio.timeout(timeout_s):
                # Store the driver first, so that close() finds its socket after a timeout.
                driver = self._driver = self._make()
                await driver.connect()  # type: ignore[no-untyped-call]
        except (OSError, redis.exceptions.RedisError, TimeoutError) as error:
            raise NotSentError(_describe(error)) from error
        if self._driver is not driver:
            await driver.disconnect(nowait=True)
            raise NotSentError(
                "the connection to the store was closed while it was being established"
            )
        # redis-py has no public name for the transport.
        transport: Any = driver._writer.transport  # type: ignore[union-attr]  # noqa: SLF001
        return Exchange(transport)

    async def close(self) -> None:
        """Close the connection; a later send opens it again."""
        driver, self._driver, self._exchange = self._driver, None, None
        if driver is not None:
            await driver.disconnect(nowait=True)


_INCOMPLETE = object()


class Exchange(asyncio.Protocol):
    """Takes over an open transport, and sends one pipeline at a time on it."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._reader = hiredis.Reader(
            protocolError=redis.exceptions.InvalidResponse,
            replyError=parse_error,
            notEnoughData=_INCOMPLETE,
        )
        self._count = 0
        self._replies: list[Reply] = []
        self._all: asyncio.Future[list[Reply]] | None = None
        self._is_over = False
        transport.set_protocol(self)

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """See Connection.send."""
        # redis-py packs in Python, which takes several times as long.
        packed = b"".join(map(hiredis.pack_command, commands))  # type: ignore[arg-type]
        if self._is_over:
            raise NotSentError("the store has closed the connection")
        self._count, self._replies = len(commands), []
        self._all = self._loop.create_future()
        self._transport.write(packed)
        timer = self._loop.call_later(timeout_s, self._expire)
        try:
            return await self._all
        finally:
            timer.cancel()

    def data_received(self, data: bytes) -> None:
        """Parse the replies that have arrived."""
        self._reader.feed(data)
        try:
            while (reply := self._reader.gets()) is not _INCOMPLETE:
                self.take(reply)
        except redis.exceptions.RedisError as error:
            self._fail(_describe(error))

    def take(self, reply: Reply) -> None:
        """Accept the reply to the next command."""
        if self._all is None or self._all.done():
            # A store sends an error before it closes the connection.
            self._fail(f"the store sent {reply!r:.80} although no command was pending")
        elif isinstance(reply, redis.exceptions.ConnectionError):
            # A store that is loading its data runs no command. If it began to load in the middle of
            # the pipeline, the earlier commands have run.
            is_loading = isinstance(reply, redis.exceptions.BusyLoadingError)
            self._fail(_describe(reply), sent=bool(self._replies) or not is_loading)
        else:
            self._replies.append(reply)
            if len(self._replies) == self._count:
                self._all.set_result(self._replies)

    def connection_lost(self, error: Exception | None) -> None:
        """Fail the pipeline in flight, whose commands may have run."""
        self._fail(_describe(error) if error is not None else "the store closed the connection")

    def _expire(self) -> None:
        # After a pause of this process, the replies may arrive together with the timeout.
        if self._all is not None and not self._all.done():
            self._fail("no answer in time")

    def _fail(self, why: str, *, sent: bool = True) -> None:
        self._is_over = True
        if self._all is not None and not self._all.done():
            self._all.set_exception(ReplyLostError(why) if sent else NotSentError(why))


def _describe(error: BaseException) -> str:
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return str(error) or type(error).__name__


BARRIERS = {"WAIT", "WAITAOF"}


class MeteredConnection:
    """A Connection that counts and times its sends."""

    def __init__(self, inner: Connection, metrics: Metrics) -> None:
        self._inner = inner
        self._metrics = metrics

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """See Connection.send."""
        metrics, began_s = self._metrics, time.perf_counter()
        metrics.send_commands.observe(len(commands))
        waits = not BARRIERS.isdisjoint(map(itemgetter(0), commands))
        if waits:
            metrics.waits.inc()
        try:
            replies = await self._inner.send(commands, timeout_s)
        except NotSentError:
            metrics.sends_failed.labels("unsent").inc()
            raise
        except ReplyLostError:
            metrics.sends_failed.labels("lost").inc()
            raise
        took_s = time.perf_counter() - began_s
        metrics.send_seconds.observe(took_s)
        if waits:
            metrics.barrier_seconds.observe(took_s)
        return replies

    async def close(self) -> None:
        """See Connection.close."""
        await self._inner.close()
