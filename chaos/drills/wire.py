"""Makes chosen commands of one simulated process fail, below ddq and redis-py."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable
from typing import Any

from chaos.clusters.resp import ReplyError
from chaos.drills.catalogue import StoreError
from chaos.simulation.machine.loop import Process
from chaos.simulation.machine.network import Address, End, Network
from chaos.simulation.store.protocol import Words, encode, parse
from ddq.store.schema.scripts import default_scripts

Matcher = Callable[[Words], bool]

ERROR_REPLIES: dict[Words, object] = {
    (StoreError.LOADING.value,): ReplyError("LOADING the dataset is being loaded"),
    (StoreError.BUSY.value,): ReplyError("BUSY a script is running"),
    (StoreError.READONLY.value,): ReplyError("READONLY this node is a replica"),
    (StoreError.NOREPLICAS.value,): ReplyError("NOREPLICAS too few replicas are attached"),
    (StoreError.OOM.value,): ReplyError("OOM maxmemory is reached"),
}
"""A data node's replies to made-up commands. Such a command replaces a failing command, so that the
error arrives in order among a pipeline's replies."""


def command(*words: str) -> Matcher:
    """Match the commands that begin with these words."""
    return lambda sent: sent[: len(words)] == words


def script(name: str) -> Matcher:
    """Match the calls of one of ddq's scripts, by digest or with its source."""
    found = default_scripts()[name]
    return lambda sent: sent[:2] in {("EVALSHA", found.sha1), ("EVAL", found.source)}


class Wire:
    """Watches the commands of a process, and injects one kind of error.

    Args:
        errors_count: how many matching commands fail at each address.

    Attributes:
        injected_count, injected_s: the number of errors so far, and the time of the last error.
        passed: the commands since the last error, with their receivers.
        has_retried: whether they include the failing command, at an address at which it had failed.
        pause_s: the mean time between the errors of a whole series, at the address where it was
            shortest; infinite until a series is over.
    """

    def __init__(
        self, network: Network, process: Process, error: StoreError, errors_count: int
    ) -> None:
        self._network, self._process = network, process
        self._error, self._errors_count = error, errors_count
        self.injected_count, self.injected_s = 0, network.loop.now_s
        self.passed: list[tuple[Address, Words]] = []
        self.has_retried, self.pause_s = False, math.inf
        self._fails: Matcher = lambda _: False
        self._failed: Counter[Address] = Counter()
        self._first_s: dict[Address, float] = {}
        self._refusing: set[Address] = set()
        self._changed = asyncio.Event()
        network.interceptors.append(self._intercept)
        network.loop.create_connection = network.loop.create_unix_connection = self._connect  # type: ignore[method-assign,assignment]

    def fail(self, matcher: Matcher) -> None:
        """Make the next matching commands fail."""
        self._fails = matcher

    def disconnect(self) -> None:
        """Close every connection."""
        for end in self._network.ends_of(self._process):
            end.reset()

    async def failed(self) -> None:
        """Wait for the first error."""
        await self._until(lambda: self.injected_count > 0)

    async def sent(self, matcher: Matcher, count: int = 1) -> None:
        """Wait until ``count`` matching commands have passed since the last error, if any."""
        await self._until(lambda: sum(matcher(each) for _, each in self.passed) >= count)

    async def retried(self) -> None:
        """Wait until ``has_retried`` is true."""
        await self._until(lambda: self.has_retried)

    async def _until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            self._changed.clear()
            await self._changed.wait()

    async def _connect(self, factory: Callable[[], Any], host: str, port: int = 0, **_: Any) -> Any:
        if self._network.loop.current is self._process and (host, port) in self._refusing:
            self._refusing.remove((host, port))
            self._count_error()
            raise ConnectionRefusedError("the drill refused the connection")
        return await self._network.create_connection(factory, host, port)

    def _count_error(self) -> None:
        self.injected_count, self.injected_s = self.injected_count + 1, self._network.loop.now_s

    def _intercept(self, end: End, data: bytes) -> bool:
        if end.process is not self._process or end.is_dropped:
            return False
        address, commands, error = end.address, parse(data), (self._error.value,)
        if error in commands:
            return False
        self._changed.set()
        matches = any(map(self._fails, commands))
        if not matches or self._failed[address] >= self._errors_count:
            self.passed += [(address, each) for each in commands]
            self.has_retried |= matches and self._failed[address] > 0
            return False
        self._count_error()
        self._failed[address] += 1
        self.passed, self.has_retried = [], False
        series_s = self.injected_s - self._first_s.setdefault(address, self.injected_s)
        if self._failed[address] == self._errors_count > 1:
            self.pause_s = min(self.pause_s, series_s / (self._errors_count - 1))
        if error in ERROR_REPLIES:
            end.send(b"".join(encode(error if self._fails(each) else each) for each in commands))
        elif self._error is StoreError.TIMEOUT and end.peer:
            end.is_dropped = end.peer.is_dropped = True
        else:
            if self._error is StoreError.REFUSED:
                self._refusing.add(address)
            end.reset()
        return True
