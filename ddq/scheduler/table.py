"""Keeps the scheduler's list of shards in step with the topic registry.

A hint about a topic triggers a lookup of that topic. Hints can be lost, so the whole registry is
also checked periodically. This runs concurrently with the scheduling work, so an unresponsive
registry does not delay tasks on known shards.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import itertools
import logging
from collections.abc import Callable
from typing import Protocol

from ddq.errors import DdqError, StoreMalformed
from ddq.scheduler.shard import NEVER_S, Shard
from ddq.scheduler.visit import RANK_BYTES
from ddq.store.pipeline.runner import Call
from ddq.store.registry.directory import FIRST_PAGE, READ_MAX_COUNT, RegistryVersion
from ddq.store.registry.topics import TopicRegistry
from ddq.store.schema.keys import ShardId
from ddq.store.schema.records import printable
from ddq.task import Topic

log = logging.getLogger(__name__)

RETRY_S = 1.0


class Listener(Protocol):
    """Is notified when shards are created or deleted."""

    def on_new(self, shard: Shard, *, urgent: bool) -> None:
        """Handle a newly found shard. It is urgent if a hint, not a periodic check, led to it."""

    def on_gone(self, shard: Shard) -> None:
        """Handle a shard that no longer exists because its topic was deleted."""


class ShardTable:
    """Tracks the shards of all topics.

    Args:
        name: this scheduler's random name, from which its rank for each shard is derived.
        call: returns the options, with a fresh deadline, for one store call.
        interval_s: returns the time between two checks of the whole registry.

    Attributes:
        shards: all known shards, by id.
    """

    def __init__(
        self,
        registry: TopicRegistry,
        name: bytes,
        listener: Listener,
        *,
        call: Callable[[], Call],
        interval_s: Callable[[], float],
    ) -> None:
        self.shards: dict[ShardId, Shard] = {}
        self._registry = registry
        self._name = name
        self._listener = listener
        self._call = call
        self._interval_s = interval_s
        self._topics: dict[str, list[Shard]] = {}
        self._checks: dict[str, None] = {}
        self._left_out: set[str] = set()
        self._unreadable_since_s: dict[str, float] = {}
        # Unlike _read_s, this time survives a reconnect.
        self._read_due_s = NEVER_S
        self._changed = asyncio.Event()
        self._read_s = float("-inf")
        self._version: RegistryVersion | None = None
        self._pass: _Pass | None = None

    def check(self, topic: str) -> None:
        """Queue a lookup of one topic that may have been created, changed or deleted."""
        self._checks[topic] = None
        self._changed.set()

    def reread(self) -> None:
        """Read the whole topic registry again from the start, because hints may have been lost."""
        self._version = self._pass = None
        self._read_s = float("-inf")
        self._changed.set()

    def overdue_s(self, now_s: float) -> float:
        """Return how far behind the reads of the registry, a topic or a shard are. Thread-safe."""
        scans = (shard.scan_due_s for shard in [*self.shards.values()])
        return now_s - min(
            now_s, self._read_due_s, *self._unreadable_since_s.copy().values(), *scans
        )

    async def run(self) -> None:
        """Keep the list of shards up to date until cancelled."""
        loop = asyncio.get_running_loop()
        self._read_due_s = loop.time()
        while True:
            self._changed.clear()
            due_s = self._read_s + self._interval_s()
            try:
                if self._checks:
                    await self._check_some()
                elif self._pass is not None:
                    await self._read_page(self._pass)
                elif loop.time() >= due_s:
                    await self._begin()
                else:
                    await self._wait(due_s)
            except DdqError as error:
                log.warning(
                    "could not read the topic registry; retrying: %(error)s", {"error": error}
                )
                await asyncio.sleep(RETRY_S)

    async def _wait(self, until_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(until_s):
                await self._changed.wait()

    async def _check_some(self) -> None:
        names = list(itertools.islice(self._checks, READ_MAX_COUNT))
        for name in names:
            del self._checks[name]
        try:
            topics = await self._registry.load_many([name.encode() for name in names], self._call())
        except DdqError:
            self._checks = dict.fromkeys(names) | self._checks
            raise
        for name, topic in zip(names, topics, strict=True):
            if topic is None:
                self._set(name, 0, urgent=True)
            elif isinstance(topic, StoreMalformed):
                self._leave_out(topic)
                self._note_unreadable(name)
            else:
                self._adopt(topic, urgent=True)

    async def _begin(self) -> None:
        """Start reading the whole topic registry, unless its version is unchanged."""
        version = await self._registry.version(self._call())
        # A repair by hand does not change the version.
        for name in self._unreadable_since_s:
            self.check(name)
        if version == self._version:
            self._note_read()
        else:
            self._pass = _Pass(version, set(self._topics))

    async def _read_page(self, reading: _Pass) -> None:
        page = await self._registry.load_page(reading.cursor, self._call())
        if reading is not self._pass:
            return
        for problem in page.malformed:
            self._leave_out(problem)
        for topic in page.topics:
            self._adopt(topic, urgent=False)
        if page.malformed:
            for name in {*map(printable, page.names)} - {topic.name for topic in page.topics}:
                self._note_unreadable(name)
        reading.seen.update(map(printable, page.names))
        reading.cursor = page.cursor
        if page.last:
            await self._end(reading)

    async def _end(self, reading: _Pass) -> None:
        version = await self._registry.version(self._call())
        if reading is not self._pass:
            return
        self._pass = None
        self._note_read()
        if version == reading.version and version.count == len(reading.seen):
            self._version = version
        # A failover between two pages can make the scan miss a topic. So look up each missing topic
        # by name before treating it as deleted.
        for name in reading.known - reading.seen:
            self.check(name)

    def _note_read(self) -> None:
        self._read_s = asyncio.get_running_loop().time()
        self._read_due_s = self._read_s + self._interval_s()

    def _note_unreadable(self, name: str) -> None:
        self._unreadable_since_s.setdefault(name, asyncio.get_running_loop().time())

    def _leave_out(self, problem: StoreMalformed) -> None:
        """Report a topic whose record is unreadable, perhaps because a newer ddq wrote it."""
        if problem.message not in self._left_out:
            # Log each problem once, not on every hint about the topic.
            self._left_out.add(problem.message)
            log.error(
                "a topic is left out of scheduling because its record is unreadable: %(error)s",
                {"error": problem},
            )

    def _adopt(self, topic: Topic, *, urgent: bool) -> None:
        self._set(topic.name, 0 if topic.deleting else topic.shards, urgent=urgent)

    def _set(self, name: str, count: int, *, urgent: bool) -> None:
        """Add or remove shards so that the topic has ``count`` of them, and notify the listener."""
        self._unreadable_since_s.pop(name, None)
        known = self._topics.get(name, [])
        for shard in known[count:]:
            del self.shards[shard.id]
            self._listener.on_gone(shard)
        new = [self._make(ShardId(name, index)) for index in range(len(known), count)]
        if count:
            self._topics[name] = known[:count] + new
        else:
            self._topics.pop(name, None)
        for shard in new:
            self.shards[shard.id] = shard
            self._listener.on_new(shard, urgent=urgent)

    def _make(self, shard_id: ShardId) -> Shard:
        return Shard(shard_id, rank(self._name, shard_id))


class _Pass:
    """The progress of one page-by-page read of the topic registry."""

    def __init__(self, version: RegistryVersion, known: set[str]) -> None:
        self.version = version
        self.known = known
        self.seen: set[str] = set()
        self.cursor = FIRST_PAGE


def rank(scheduler: bytes, shard: ShardId) -> int:
    """Return a scheduler's priority for leading a shard: a hash of both (rendezvous hashing)."""
    digest = hashlib.sha256(scheduler + shard.tag.encode()).digest()
    return int.from_bytes(digest[:RANK_BYTES], "big")
