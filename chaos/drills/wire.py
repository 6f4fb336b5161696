"""Makes chosen commands fail on the connections of one event loop, below ddq and redis-py."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import hiredis

from chaos.drills.catalogue import StoreError
from ddq.store.connection import packed_commands

Command = tuple[bytes, ...]
Matcher = Callable[[Command], bool]

ERROR_SCRIPT = b"return redis.error_reply(ARGV[1])"
"""Replaces a command, so that the error arrives in order among a pipeline's replies."""
ERROR_REPLIES = {
    StoreError.LOADING: b"LOADING the dataset is being loaded",
    StoreError.BUSY: b"BUSY a script is running",
    StoreError.READONLY: b"READONLY this node is a replica",
    StoreError.NOREPLICAS: b"NOREPLICAS too few replicas are attached",
    StoreError.OOM: b"OOM maxmemory is reached",
}


def command(*words: str) -> Matcher:
    """Match the commands that begin with these words."""
    wanted = tuple(word.encode() for word in words)
    return lambda sent: sent[: len(wanted)] == wanted


def parse_commands(data: bytes) -> list[Command]:
    """Return the commands of one write: a RESP pipeline, or one line of the nodes' protocol."""
    if not data.startswith(b"*"):
        return [tuple(data.split())]
    reader = hiredis.Reader()
    reader.feed(data)
    return [tuple(words) for words in iter(reader.gets, False)]


class Wire:
    """Watches the commands of a drill, and injects one kind of error.

    Args:
        errors_count: how many matching commands fail at each address.

    Attributes:
        injected_count: the number of errors so far.
        pause_s: the mean time between the errors of a whole series, at the address where it was
            shortest; infinite until a series is over.
    """

    def __init__(self, error: StoreError, errors_count: int) -> None:
        self.injected_count = 0
        self.pause_s = math.inf
        self._error = error
        self._errors_count = errors_count
        self._fails: Matcher = lambda _: False
        self._failed: Counter[object] = Counter()
        self._first_s: dict[object, float] = {}
        self._refusing: set[object] = set()
        self._transports: list[asyncio.Transport] = []
        self._passed: list[tuple[object, Command]] = []
        self._changed = asyncio.Event()

    def fail(self, matcher: Matcher) -> None:
        """Make the next matching commands fail."""
        self._fails = matcher

    def disconnect(self) -> None:
        """Close every connection."""
        while self._transports:
            self._transports.pop().close()

    async def failed(self) -> None:
        """Wait for the first error."""
        await self._until(lambda: self.injected_count > 0)

    async def sent(self, matcher: Matcher, count: int = 1) -> None:
        """Wait until ``count`` matching commands have passed since the last error, if any."""
        await self._until(lambda: sum(matcher(each) for _, each in self._passed) >= count)

    @property
    def has_retried(self) -> bool:
        """Return whether the failing command has passed to an address at which it had failed."""
        return any(self._fails(each) for at, each in self._passed if self._failed[at])

    @property
    def passed_count(self) -> int:
        """Return the number of commands that have passed since the last error."""
        return len(self._passed)

    async def retried(self) -> None:
        """Wait until ``has_retried`` is true."""
        await self._until(lambda: self.has_retried)

    async def _until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            self._changed.clear()
            await self._changed.wait()

    async def connect(
        self, address: object, connect: Callable[[], Awaitable[tuple[Any, Any]]]
    ) -> tuple[Any, Any]:
        """Open a connection for the event loop, and return its watched transport and protocol."""
        if address in self._refusing:
            self._refusing.remove(address)
            self.injected_count += 1
            raise ConnectionRefusedError("the drill refused the connection")
        transport, protocol = await connect()
        self._transports.append(transport)
        return _WatchedTransport(
            transport, lambda data: self._write(address, transport, data)
        ), protocol

    def _write(self, address: object, transport: asyncio.Transport, data: bytes) -> None:
        if not transport.is_reading():
            return
        commands = parse_commands(data)
        self._changed.set()
        if self._failed[address] >= self._errors_count or not any(map(self._fails, commands)):
            self._passed += [(address, each) for each in commands]
            transport.write(data)
            return
        self._failed[address] += 1
        now_s = asyncio.get_running_loop().time()
        first_s = self._first_s.setdefault(address, now_s)
        if self._failed[address] == self._errors_count > 1:
            self.pause_s = min(self.pause_s, (now_s - first_s) / (self._errors_count - 1))
        self.injected_count += 1
        self._passed.clear()
        if reply := ERROR_REPLIES.get(self._error):
            failing = (b"EVAL", ERROR_SCRIPT, b"0", reply)
            commands = [failing if self._fails(each) else each for each in commands]
            transport.write(packed_commands(commands))
        elif self._error is StoreError.TIMEOUT:
            transport.pause_reading()
        else:
            if self._error is StoreError.REFUSED:
                self._refusing.add(address)
            transport.close()


class _WatchedTransport:
    """A transport whose writes go to a function."""

    def __init__(self, inner: asyncio.Transport, write: Callable[[bytes], None]) -> None:
        self._inner = inner
        self.write = write

    def writelines(self, parts: Iterable[bytes]) -> None:
        self.write(b"".join(parts))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)
