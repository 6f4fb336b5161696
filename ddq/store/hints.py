"""Wake-up hints: published inside scripts, lossy, repeatable and reorderable by contract.

Nothing rests on a hint. After each new connection a Reset is delivered first, so that
listeners check everything once. A connection that has fallen silent is replaced
too: behind a partition it would stay open, and say nothing, for hours.

In a Cluster every master relays all hints. The feed listens to two masters, so that a silent one
does not hide the hints of the others.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import math
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Protocol

import redis.exceptions

from ddq.errors import DdqError
from ddq.store.schema.keys import HINTS, ShardId
from ddq.store.subscription import Subscription, subscribed
from ddq.store.topology import ClusterTopology, Node, Topology

log = logging.getLogger(__name__)

RECONNECT_MIN_S = 0.05
RECONNECT_MAX_S = 1.0
"""The longest interval between two attempts. The search for a lost leader takes as long."""
FIND_TIMEOUT_S = 5.0
COPY_MAX_S = 0.1
"""The copy of a message from the other master is recognized for at most this long."""
NUMBER_MAX = 2**53 - 1
"""The greatest that a script publishes. Whatever else is on the channel must not end a listener."""


@dataclass(frozen=True, slots=True)
class DueHint:
    """Something of the shard becomes due, or expires, at ``at_ms``: earlier than all before."""

    shard: ShardId
    at_ms: int


@dataclass(frozen=True, slots=True)
class FreeHint:
    """The leader of the shard has resigned; there is something to do at ``at_ms``: years ahead if
    there is nothing yet."""

    shard: ShardId
    at_ms: int


@dataclass(frozen=True, slots=True)
class ReadyHint:
    """``count`` tasks of the shard became ready."""

    shard: ShardId
    count: int


@dataclass(frozen=True, slots=True)
class DoneHint:
    """Tasks of the shard have succeeded, died or been removed. ``hashes`` has their ``id_hash``."""

    shard: ShardId
    hashes: tuple[str, ...]


def id_hash(task_id: str) -> str:
    """Return the short hash by which a DoneHint names a task."""
    return hashlib.sha1(task_id.encode(), usedforsecurity=False).hexdigest()[:8]


@dataclass(frozen=True, slots=True)
class TopicHint:
    """A topic was made."""

    topic: str


@dataclass(frozen=True, slots=True)
class GoneHint:
    """A topic was deleted."""

    topic: str


@dataclass(frozen=True, slots=True)
class Reset:
    """Hints may have been missed: check everything."""


Hint = DueHint | FreeHint | ReadyHint | DoneHint | TopicHint | GoneHint | Reset
Listener = Callable[[Hint], None]


def parse_hint(message: bytes) -> Hint | None:
    """A hint as a script published it; None for anything else on the channel."""
    try:
        kind, name, value = message.decode().split(" ")
        if kind == "topic":
            return TopicHint(name)
        if kind == "gone":
            return GoneHint(name)
        shard = ShardId.parse(name)
        if kind == "done":
            return None if shard is None else DoneHint(shard, tuple(value.split(",")))
        number = int(value)
    except ValueError:
        return None
    if shard is None or not 0 <= number <= NUMBER_MAX:
        return None
    if kind == "due":
        return DueHint(shard, number)
    if kind == "free":
        return FreeHint(shard, number)
    return ReadyHint(shard, number) if kind == "ready" else None


class HintSource(Protocol):
    """Delivers hints to its listeners."""

    def listen(self, listener: Listener) -> None:
        """``listener`` is called with each hint from now on; it must not block or raise."""


class _Copies:
    """Pairs the equal messages of two subscriptions. A late copy passes as a repeated hint."""

    def __init__(self) -> None:
        self._leads: dict[bytes, int] = {}
        self._until_s = -math.inf

    def is_copy(self, message: bytes, side: int) -> bool:
        """Count a message of side 1 or -1, and return whether the other side had it first."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._until_s:
            self._leads, self._until_s = {}, now_s + COPY_MAX_S
        lead = self._leads.get(message, 0)
        self._leads[message] = lead + side
        return lead * side < 0


class HintFeed:
    """Listens on the channel and hands each hint to every listener.

    Args:
        topology: says where to subscribe, and when to do so again.

    Attributes:
        is_interrupted: whether the subscription has failed, and has not been replaced yet.
    """

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._listeners: list[Listener] = []
        self._subscription: Subscription | None = None
        self._opening: asyncio.Timeout | None = None
        self._changed = asyncio.Event()
        self.is_interrupted = False
        topology.on_change(self._on_change)

    def listen(self, listener: Listener) -> None:
        """See HintSource.listen."""
        self._listeners.append(listener)

    def _deliver(self, hint: Hint) -> None:
        for listener in self._listeners:
            listener(hint)

    def _on_change(self, _node: Node, _reason: str) -> None:
        self._changed.set()
        if self._subscription is not None:
            self._subscription.interrupt()
        elif self._opening is not None and not self._opening.expired():
            # The old master's host may be silent, and the attempt would last for its timeout.
            self._opening.reschedule(asyncio.get_running_loop().time())

    @contextlib.asynccontextmanager
    async def _subscribed(self) -> AsyncIterator[Subscription]:
        """Subscribe on the master. A change of the master ends the attempt with TimeoutError."""
        now_s = asyncio.get_running_loop().time()
        connection = await self._topology.subscriber(now_s + FIND_TIMEOUT_S)
        async with contextlib.AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(None) as self._opening:
                    subscription = await stack.enter_async_context(subscribed(connection, HINTS))
            finally:
                self._opening = None
            yield subscription

    async def _watch(self, subscription: Subscription) -> None:
        await self._topology.watch_hints(lambda: self._deliver(Reset()))
        subscription.interrupt()

    async def _take(self, subscription: Subscription) -> None:
        """Delivers the messages of one subscription, until it ends."""
        tasks = [asyncio.create_task(self._watch(subscription), name="ddq ways of hints")]
        copies = None
        if isinstance(self._topology, ClusterTopology):
            copies = _Copies()
            standby = self._stand_by(self._topology, copies)
            tasks.append(asyncio.create_task(standby, name="ddq standby hints"))
        try:
            await self._read(subscription, copies, 1)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _read(self, subscription: Subscription, copies: _Copies | None, side: int) -> None:
        async for message in subscription:
            if not (copies and copies.is_copy(message, side)) and (hint := parse_hint(message)):
                self._deliver(hint)

    async def _stand_by(self, topology: ClusterTopology, copies: _Copies) -> None:
        """Listen to a second master until cancelled. Losing it loses no hint."""
        while True:
            try:
                if connection := topology.standby_subscriber():
                    async with subscribed(connection, HINTS) as subscription:
                        await self._read(subscription, copies, -1)
            except (OSError, redis.exceptions.RedisError, DdqError) as error:
                log.debug("the second subscription to hints ended: %(error)s", {"error": error})
            await asyncio.sleep(RECONNECT_MAX_S)

    async def run(self) -> None:
        """Listens until cancelled, through every loss of the connection."""
        loop = asyncio.get_running_loop()
        delay_s = RECONNECT_MIN_S
        while True:
            began_s = loop.time()
            self._changed.clear()
            try:
                async with self._subscribed() as self._subscription:
                    if self._changed.is_set():
                        # The node was demoted before it could be distinguished from the new one.
                        continue
                    delay_s, self.is_interrupted = RECONNECT_MIN_S, False
                    self._deliver(Reset())
                    await self._take(self._subscription)
            except (OSError, redis.exceptions.RedisError, DdqError) as error:
                log.warning(
                    "the store's notifications of new tasks (wake-up hints) are interrupted, so "
                    "tasks may be late until ddq has resubscribed to the store: %(error)s",
                    {"error": str(error) or type(error).__name__},
                )
            finally:
                self._subscription, self.is_interrupted = None, True
            await asyncio.sleep(RECONNECT_MIN_S)
            # The backoff belongs to the lost master, so a new master ends it.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(began_s + delay_s):
                    await self._changed.wait()
            delay_s = min(2 * delay_s, RECONNECT_MAX_S)
