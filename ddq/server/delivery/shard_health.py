"""Decides which shards a Retrieve queries and for how long, and learns from their replies (G14)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from ddq.config import MS_PER_SECOND
from ddq.errors import DdqError, TopicNotFound, Unavailable
from ddq.server.delivery.circuit_breaker import CircuitBreaker, Probe, State
from ddq.server.delivery.notifier import ReadyNotifier
from ddq.server.delivery.offers import Offers
from ddq.server.delivery.shard_query import (
    NEVER,
    PATIENCE_S,
    SHARE_S,
    ShardQuery,
    TopicShard,
    probe_call,
)
from ddq.store.barrier import DurabilityLevel
from ddq.store.hints import ReadyHint
from ddq.store.jobstore import JobStore
from ddq.store.pipeline.runner import Call
from ddq.store.registry.topics import TopicRegistry
from ddq.store.schema.types import Retrieved
from ddq.store.topology import Node
from ddq.task import Topic

TOPICS_MAX_COUNT = 10_000
COUNTS_VALID_S = 5.0
"""An older number of ready tasks is read again, so that a lost hint starves no shard."""

Route = tuple[Node | None, DurabilityLevel]
"""Shards with the same master and durability share a connection, and fall silent together."""


@dataclass(frozen=True, slots=True)
class Shards:
    """The shards of a call's topics. ``error`` says why a shard or a topic is not ``present``."""

    all: Sequence[TopicShard]
    present: Sequence[TopicShard]
    error: DdqError | None
    lacks_topic: bool
    """A topic that may exist could not be looked up."""

    @property
    def is_single(self) -> bool:
        """Return whether the call has only one shard, whose script recognizes every retry."""
        return len(self.all) == 1 and not self.lacks_topic


class ShardHealth:
    """What this process knows about the shards. ``known_node`` is Topology.known_node."""

    def __init__(
        self,
        topics: TopicRegistry,
        jobs: JobStore,
        notifier: ReadyNotifier,
        known_node: Callable[[str], Node | None],
    ) -> None:
        self._topics, self._jobs, self._notifier = topics, jobs, notifier
        self._known_node = known_node
        self.breaker = CircuitBreaker()
        self._shards: dict[str, list[TopicShard]] = {}
        self._latencies_s: dict[Route, float] = {}
        self._missing: dict[str, int] = {}
        """The topics that did not exist, each with the notifier's topics_version at that time."""
        notifier.listen(self._count_hint)

    def _count_hint(self, hint: ReadyHint) -> None:
        shards = self._shards.get(hint.shard.topic, [])
        if hint.shard.index < len(shards):
            shards[hint.shard.index].ready += hint.count
            shards[hint.shard.index].hinted += hint.count

    def has_fresh_counts(self, shards: Iterable[TopicShard]) -> bool:
        """Return whether all shards have replied recently, and since the last gap in the hints."""
        oldest = self._notifier.topics_version, asyncio.get_running_loop().time() - COUNTS_VALID_S
        return all(shard.counted > oldest for shard in shards)

    async def reachable(self, names: Sequence[str], call: Call) -> Shards:
        """Return the shards of the topics that can be looked up in time."""
        topics = {name: self._topics.known(name) for name in names}
        error, lacks_topic = None, False
        if unknown := [name for name, topic in topics.items() if not topic or topic.deleting]:
            lookups = (self._look_up(name, call, is_alone=len(names) == 1) for name in unknown)
            for name, found in zip(unknown, await asyncio.gather(*lookups), strict=True):
                topics[name] = found if isinstance(found, Topic) else None
                if isinstance(found, DdqError):
                    error, lacks_topic = found, lacks_topic or name not in self._missing
        shards, present = self.shards_of(topics.values()), []
        for shard in shards:
            if failure := self.breaker.error(shard.name):
                error = failure
            else:
                present.append(shard)
        return Shards(shards, present, error, lacks_topic)

    def shards_of(self, topics: Iterable[Topic | None]) -> list[TopicShard]:
        """Return the shards of the topics."""
        shards: list[TopicShard] = []
        for topic in filter(None, topics):
            own = self._shards.get(topic.name)
            if own is None or own[0].topic is not topic:
                own = [TopicShard(topic, index) for index in range(topic.shards)]
                _remember(self._shards, topic.name, own)
                self._missing.pop(topic.name, None)
            shards += own
        return shards

    async def _look_up(self, name: str, call: Call, *, is_alone: bool) -> Topic | DdqError | None:
        key = f"the record of topic {name!r}"
        if failure := self.breaker.error(key):
            return failure
        version = self._notifier.topics_version
        # A topic that was missing gets little time, because the other topics may have tasks.
        is_missing = not is_alone and self._missing.get(name) == version
        query = ShardQuery.of(call, PATIENCE_S if is_missing else SHARE_S)

        async def load() -> int:
            return await self._topics.load(name, probe_call()) is not None

        def wake(exists: int) -> None:
            if exists:
                self._notifier.notify_all(name)

        probe = Probe(load, lambda: self._notifier.has_waiters(name), wake)
        try:
            topic = await self._topics.find(name, query.call)
        except Unavailable as error:
            if is_missing and query.timed_out_early:
                self.breaker.note(key, None, probe)
                return None
            if query.trips_breaker(error):
                self.breaker.note(key, error, probe)
            return error
        if topic is None:
            _remember(self._missing, name, version)
        return topic

    def node_of(self, shard: TopicShard) -> Node | None:
        """Return the shard's master, as far as it is known."""
        return self._known_node(shard.key)

    def route(self, shard: TopicShard) -> Route:
        """Return the shard's route."""
        return self._known_node(shard.key), shard.level

    def patience_s(self, shards: Iterable[TopicShard]) -> float:
        """Return how long to wait for the shards. A slow route gets longer, or it would starve."""
        latencies_s = (self._latencies_s.get(self.route(shard), 0.0) for shard in shards)
        return min(PATIENCE_S + 2 * max(latencies_s, default=0.0), SHARE_S)

    def note_prompt(self, shards: Iterable[TopicShard]) -> None:
        """Record that the shards have answered within PATIENCE_S."""
        for shard in shards if self._latencies_s else ():
            self._latencies_s.pop(self.route(shard), None)

    def note_silent(self, shard: TopicShard, error: DdqError | None = None) -> None:
        """Mark a shard as ABSENT after an error, or as SUSPECT if a call did not wait for it."""
        notifier, loop = self._notifier, asyncio.get_running_loop()

        async def count_ready() -> int:
            began_s, state = loop.time(), self.breaker.state(shard.name)
            reply = await self.read(shard, probe_call(), None)
            if state is not State.SUSPECT or loop.time() - began_s >= SHARE_S:
                return reply.ready
            self._latencies_s[self.route(shard)] = loop.time() - began_s
            # Calls discard the hints of a SUSPECT shard, so a task that became ready after this
            # read would go unnoticed. Report at least one task, which wakes a call to check.
            return max(reply.ready, 1)

        is_wanted = partial(notifier.has_waiters, shard.topic.name)
        probe = Probe(count_ready, is_wanted, partial(notifier.notify, shard.id))
        self.breaker.note(shard.name, error, probe)

    async def read(self, shard: TopicShard, call: Call, offers: Offers | None) -> Retrieved:
        """Return the shard's number of ready tasks and the request's earlier leases; lease none."""
        offers = offers if call.request_id else None
        return await self.query(shard, call, offers, 0, max_bytes=0, lease_ms=0, recall_only=True)

    async def query(
        self, shard: TopicShard, call: Call, offers: Offers | None, max_tasks: int, **options: Any
    ) -> Retrieved:
        """Call JobStore.retrieve, treating a deleted topic as empty."""
        offer, version, hinted = None, self._notifier.topics_version, shard.hinted
        if offers:
            offers.begin(offer := self._jobs.new_offer(shard.topic, shard.index, max_tasks, call))
        try:
            reply = await self._jobs.retrieve(
                shard.topic, shard.index, max_tasks=max_tasks, call=call, offer=offer, **options
            )
        except TopicNotFound:
            _remember(self._missing, shard.topic.name, version)
            reply = Retrieved([], is_retry=False, ready=0, again_ms=-1)
        except BaseException as error:
            shard.counted = NEVER
            if offers and offer:
                offers.fail(offer, error, is_read=not max_tasks)
            raise
        if offers and offer:
            offers.answer(offer, reply.leases)
        shard.ready = reply.ready + shard.hinted - hinted
        hides_tasks = reply.is_retry or reply.again_ms >= 0
        shard.counted = NEVER if hides_tasks else (version, asyncio.get_running_loop().time())
        if reply.again_ms > 0:
            self._notifier.notify_later(shard.id, reply.again_ms / MS_PER_SECOND)
        return reply


def _remember(table: dict[str, Any], topic: str, value: object) -> None:
    if len(table) >= TOPICS_MAX_COUNT:
        table.clear()
    table[topic] = value
