"""The workers that this process has seen, and the loop that writes them to the store."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from time import monotonic
from typing import Any, TypeVar
from urllib.parse import unquote

from ddq.config import MS_PER_SECOND
from ddq.errors import DdqError
from ddq.server.throttled_log import ThrottledLog
from ddq.server.workers.anonymous import AnonymousClient, HasRoom
from ddq.store.runtime.open import Store
from ddq.store.schema.types import Changed, Leased
from ddq.store.sightings import GONE_AFTER_S, Sighting, Sightings, latest
from ddq.store.worker_directory import WRITE_COMMANDS_COUNT, WorkerDirectory
from ddq.task import Outcome

log = logging.getLogger(__name__)

WORKERS_MAX_COUNT = 1_000
"""A process tracks this many workers that report, and as many connections that do not."""
INTERVAL_MIN_S = 2.0
INTERVAL_MAX_S = 8.0
COMMANDS_PER_SECOND = 40
"""With many processes each writes less often, so that all together stay within this rate."""

V = TypeVar("V")

current_peer: ContextVar[str] = ContextVar("current_peer", default="")
"""The client's end of the current call's connection, as gRPC names it."""


def current_address() -> str:
    """Return the address of the current call's client, such as 10.0.0.7:41234."""
    return unquote(current_peer.get()).removeprefix("ipv4:").removeprefix("ipv6:")


def write_interval_s(processes_count: int) -> float:
    """Return the pause between two writes of one process."""
    share_s = processes_count * WRITE_COMMANDS_COUNT / COMMANDS_PER_SECOND
    return min(INTERVAL_MAX_S, max(INTERVAL_MIN_S, share_s))


class WorkerTracker:
    """Notes workers in memory. Only ``run`` and ``of_topic`` use the store."""

    def __init__(self, store: Store) -> None:
        self._directory = WorkerDirectory(store.pool.topology)
        # In the order of their last reports and calls.
        self._reported: dict[str, Sighting] = {}
        self._anonymous: dict[str, AnonymousClient] = {}
        self._truncated_until_s = -math.inf
        self._open_calls_count = 0
        self._changed = asyncio.Event()
        self._log = ThrottledLog(log)

    # Noting

    def report(self, sighting: Sighting) -> None:
        """Replace a worker's previous report, unless that was its last."""
        previous = self._reported.pop(sighting.id, None)
        self._make_room(self._reported, lambda each: [each])
        self._reported[sighting.id] = previous if previous and previous.stopped else sighting
        self._changed.set()

    @contextmanager
    def leasing(
        self, worker_id: str, topics: Sequence[str], has_room: HasRoom = lambda: True
    ) -> Iterator[None]:
        """Count the current client as a worker of the topics during a call, unless it reports."""
        if worker_id:
            yield
            return
        peer, now_s = current_peer.get(), monotonic()
        client = self._anonymous.pop(peer, None) or AnonymousClient(current_address())
        self._make_room(self._anonymous, lambda each: [*each.sightings(now_s)])
        self._anonymous[peer] = client
        subscription = client.subscription(tuple(topics), now_s)
        subscription.calls.append(has_room)
        self._open_calls_count += 1
        self._changed.set()
        try:
            yield
        finally:
            subscription.calls.remove(has_room)
            subscription.seen_s = monotonic()
            self._open_calls_count -= 1
            self._changed.set()

    def retrieved(self, leases: Sequence[Leased]) -> None:
        """Note the reply to a Retrieve of the current client."""
        if leases and (client := self._anonymous.get(current_peer.get())):
            now_s, left_ms = monotonic(), leases[0].expiry_ms - leases[0].receipt.store_ms
            client.retrieved(len(leases), now_s + left_ms / MS_PER_SECOND, now_s)

    def extended(
        self, topic: str, items: Sequence[Any], outcomes: Sequence[Outcome[Changed]]
    ) -> None:
        """Note the current client's extensions; each item has the ``id`` of its task."""
        if client := self._anonymous.get(current_peer.get()):
            now_s = monotonic()
            client.seen(topic, now_s)
            for item, outcome in zip(items, outcomes, strict=True):
                if outcome.value is not None and outcome.receipt is not None:
                    left_s = (outcome.value.at_ms - outcome.receipt.store_ms) / MS_PER_SECOND
                    client.extend(topic, item.id, now_s + left_s, now_s)
            self._changed.set()

    def settled(self, topic: str, items: Sequence[Any]) -> None:
        """Note that the current client ends leases; each item has the ``id`` of its task."""
        if client := self._anonymous.get(current_peer.get()):
            client.settled(topic, len(items), monotonic())
            if client.extended:
                for item in items:
                    client.extended.pop((topic, item.id), None)
            self._changed.set()

    def _make_room(self, table: dict[str, V], sightings: Callable[[V], list[Sighting]]) -> None:
        """Remove the oldest entry from a full table."""
        if len(table) >= WORKERS_MAX_COUNT:
            now_s, oldest = monotonic(), table.pop(next(iter(table)))
            if any(each.is_live(now_s) for each in sightings(oldest)):
                self._truncated_until_s = now_s + GONE_AFTER_S

    # Sharing

    async def of_topic(self, topic: str) -> Sightings:
        """Return the latest sighting of each of a topic's workers, by any process.

        Raises:
            StoreUnreachable: the sightings of the other processes cannot be read.
        """
        others = await self._directory.read()
        own = self._sightings(topic)
        found = [each for each in (*others.items, *own.items) if topic in each.topics]
        return Sightings(latest(found, monotonic()), others.truncated or own.truncated)

    async def topics(self) -> list[str]:
        """Return the names for which of_topic finds a worker, in order.

        Raises:
            StoreUnreachable: the sightings of the other processes cannot be read.
        """
        others = await self._directory.read()
        by_topic: dict[str, list[Sighting]] = {}
        for each in (*others.items, *self._sightings().items):
            for topic in each.topics:
                by_topic.setdefault(topic, []).append(each)
        return sorted(topic for topic, found in by_topic.items() if latest(found, monotonic()))

    async def run(self) -> None:
        """Write the sightings every few seconds while they change, until cancelled."""
        interval_s = INTERVAL_MIN_S
        while True:
            if not self._open_calls_count:
                await self._changed.wait()
            self._changed.clear()
            self._forget_old()
            try:
                interval_s = write_interval_s(await self._directory.write(self._sightings()))
            except DdqError as error:
                self._changed.set()
                self._log.warning(
                    "write",
                    "other servers may list this server's workers as gone; tasks are not "
                    "affected: %(error)s",
                    {"error": error},
                )
            await asyncio.sleep(interval_s)

    async def close(self) -> None:
        """Close the connection to the store."""
        await self._directory.close()

    def _sightings(self, topic: str | None = None) -> Sightings:
        """Return this process's sightings; with a topic, some of other topics are left out."""
        now_s, items = monotonic(), [*self._reported.values()]
        for client in self._anonymous.values():
            if topic is None or client.leases_from(topic):
                items += client.sightings(now_s)
        kept = [each for each in items if each.is_kept(now_s)]
        return Sightings(kept, now_s < self._truncated_until_s)

    def _forget_old(self) -> None:
        now_s = monotonic()
        self._reported = {key: each for key, each in self._reported.items() if each.is_kept(now_s)}
        kept = [(peer, each) for peer, each in self._anonymous.items() if each.prune(now_s)]
        # A stream may be older than all other calls, and must not be the first to be removed.
        self._anonymous = dict(sorted(kept, key=lambda pair: pair[1].has_open_call))
