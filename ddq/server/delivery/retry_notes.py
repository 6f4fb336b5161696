"""Recognizes the retry of a Retrieve while the shard that has its leases does not answer (G13).

The record of a Retrieve is on the shard that granted its leases. In a Cluster, a note on a second
node says that such a record exists. Notes do not wait for replicas: a note is needed only when a
node other than its own fails.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextvars import Context
from dataclasses import replace

from ddq.errors import DdqError
from ddq.server.delivery.shard_query import SHARE_S, ShardQuery, TopicShard, is_broken_connection
from ddq.store.jobstore import JobStore
from ddq.store.pipeline.runner import Call
from ddq.store.topology import Node


class RetryNotes:
    """Writes and reads the notes of Retrieves that span several nodes.

    Args:
        node_of: returns the master of a shard, as far as it is known.
    """

    def __init__(self, jobs: JobStore, node_of: Callable[[TopicShard], Node | None]) -> None:
        self._jobs = jobs
        self._node_of = node_of
        self._writes: set[asyncio.Task[bool]] = set()

    def write(
        self,
        leased_at: Sequence[TopicShard],
        others: Iterable[TopicShard],
        call: Call,
        lease_ms: int | None,
    ) -> None:
        """Leave a note on one of ``others`` that is on a second node, in the background."""
        node = self._node_of(leased_at[0])
        second = next((shard for shard in others if self._node_of(shard) != node), None)
        if second is None:
            return
        keep_ms = lease_ms or max(shard.topic.settings.lease_ms for shard in leased_at)
        own_call = call.until(asyncio.get_running_loop().time() + SHARE_S)
        # Without the context of the request, which ends first.
        task = asyncio.create_task(
            self._ask(second, own_call, keep_ms), name="ddq retry note", context=Context()
        )
        self._writes.add(task)
        task.add_done_callback(self._writes.discard)

    async def is_retry(
        self,
        shards: Sequence[TopicShard],
        answered: Sequence[TopicShard],
        call: Call,
        *,
        if_unknown: bool = False,
    ) -> bool:
        """Return whether a node of the ``answered`` shards has a note or leases for the request.

        Silent shards on these nodes are asked too, because they may only be waiting for replicas.

        Args:
            if_unknown: the answer that is assumed for a shard that fails or times out. If the
                connection to its node breaks, the request always counts as a retry.
        """
        nodes = {self._node_of(shard) for shard in answered}
        own_call = ShardQuery.of(call, SHARE_S, share=0.5).call
        asks = [
            self._ask(shard, own_call, 0, if_unknown=if_unknown)
            for shard in shards
            if self._node_of(shard) in nodes
        ]
        return any(await asyncio.gather(*asks))

    async def close(self) -> None:
        """Wait for the notes in flight, which takes SHARE_S at most."""
        await asyncio.gather(*self._writes, return_exceptions=True)

    async def _ask(
        self, shard: TopicShard, call: Call, keep_ms: int, *, if_unknown: bool = False
    ) -> bool:
        try:
            return await self._jobs.note_retrieve(
                shard.topic, shard.index, keep_ms, replace(call, durable=False)
            )
        except DdqError as error:
            # A lasting fault of one shard must not keep callers from the shards that answer. A
            # broken connection delays only this call: the next call skips a node that stays down.
            return if_unknown or is_broken_connection(error, call)
