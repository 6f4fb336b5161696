"""Lets only one attempt of a Retrieve lease tasks from several shards (G13).

An attempt that may be a retry first writes a note on a majority of the request's *witnesses*: one
shard on each of three masters, or a single shard if there are fewer masters. Any two majorities
share a witness, so a second attempt finds the note even if it cannot reach the leases.

A declared first attempt writes the notes too, because a proxy may repeat it to another server. It
does not depend on them: without a prompt answer, it leases anyway (G14).
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from functools import partial

from ddq.errors import DdqError, StoreMalformed, StoreUnreachable, TopicNotFound
from ddq.server.delivery.circuit_breaker import is_shard_failure
from ddq.server.delivery.shard_query import PATIENCE_S, ShardQuery, TopicShard, cancel_all
from ddq.store.barrier import strength
from ddq.store.jobstore import JobStore
from ddq.store.pipeline.runner import Call
from ddq.store.topology import Node

WITNESSES_COUNT = 3


def witnesses(
    shards: Sequence[TopicShard], node_of: Callable[[TopicShard], Node | None]
) -> list[TopicShard]:
    """Choose the witnesses. All servers, also of different releases, must choose the same."""
    by_master: dict[Node | None, TopicShard] = {}
    # The weakest durability comes first, so that a lost replica blocks no topic that tolerates it.
    for shard in sorted(shards, key=lambda s: (strength(s.level), s.topic.name, s.index)):
        by_master.setdefault(node_of(shard), shard)
    return [*by_master.values()][: WITNESSES_COUNT if len(by_master) >= WITNESSES_COUNT else 1]


class Claim:
    """One attempt's exclusive right to lease tasks under its request_id."""

    def __init__(self, jobs: JobStore, call: Call) -> None:
        self._jobs = jobs
        self._call = call
        self._owner = b""
        self._noted: Sequence[TopicShard] = ()
        self.is_held = False
        self.was_tried = False

    async def try_acquire(self, shards: Sequence[TopicShard], keep_ms: int, wait_s: float) -> bool:
        """Like acquire, but also return True if the witnesses fail or take over ``wait_s``."""
        self.was_tried = True
        try:
            # A short call keeps most of its time for leasing.
            async with asyncio.timeout(ShardQuery.of(self._call, wait_s, share=0.25).given_s):
                return await self.acquire(shards, keep_ms)
        except (TimeoutError, DdqError):
            return True

    async def acquire(self, shards: Sequence[TopicShard], keep_ms: int) -> bool:
        """Write the notes on the witnesses; return False if another attempt came first."""
        self._owner = self._owner or secrets.token_bytes(8)
        self._noted = shards
        query = ShardQuery.of_write(self._call)
        writes = [asyncio.create_task(self._write(shard, keep_ms, query)) for shard in shards]
        missing_count, failure = len(shards) // 2 + 1, None
        try:
            for write in asyncio.as_completed(writes):
                try:
                    if await write:
                        return False
                except DdqError as error:
                    if not is_shard_failure(error):
                        raise
                    failure = error
                    continue
                if not (missing_count := missing_count - 1):
                    self.is_held = True
                    return True
        finally:
            await cancel_all(writes)
        raise StoreUnreachable(
            f"could not rule out that request {self._call.request_id!r} is a retry, so no task was "
            f"leased; try again: {failure}"
        )

    async def release(self) -> None:
        """Delete the notes of an attempt that leased nothing, so that a retry may lease."""
        if self._noted:
            query = ShardQuery.of(self._call, PATIENCE_S)
            deletions = [self._write(shard, -1, query) for shard in self._noted]
            await asyncio.gather(*deletions, return_exceptions=True)

    async def _write(self, shard: TopicShard, keep_ms: int, query: ShardQuery) -> bool:
        note = partial(self._jobs.note_retrieve, shard.topic, shard.index, keep_ms)
        try:
            return await query.send(partial(note, query.call, self._owner))
        except (StoreMalformed, TopicNotFound):
            # A damaged or deleted witness would otherwise block the other shards for good.
            return False
