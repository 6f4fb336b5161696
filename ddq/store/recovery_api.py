"""Lets an operator accept a loss of confirmed writes, and reset a shard's clock mark."""

from __future__ import annotations

from dataclasses import dataclass

from ddq.base.entropy import Clock
from ddq.store.pipeline.runner import Call, ScriptRunner
from ddq.store.registry.topics import TopicRegistry
from ddq.store.schema.keys import ShardId
from ddq.task import Topic


@dataclass(frozen=True, slots=True)
class MarkReset:
    """A shard's clock mark before and after; ms since 1970."""

    shard: ShardId
    before_ms: int
    after_ms: int


class RecoveryApi:
    """Runs the scripts that no server runs by itself.

    Args:
        clock: the operator's clock, whose time numbers each accepted loss.
    """

    def __init__(self, topics: TopicRegistry, scripts: ScriptRunner, clock: Clock) -> None:
        self._topics = topics
        self._scripts = scripts
        self._clock = clock

    async def accept_rollback(self, topic: Topic, call: Call) -> None:
        """Let a topic's shards continue although they lost confirmed writes."""
        for index in range(topic.shards):
            await self.accept_rollback_of_shard(topic, index, call)

    async def accept_rollback_of_shard(self, topic: Topic, index: int, call: Call) -> None:
        """Let one shard continue although it lost confirmed writes."""
        await self._scripts.run_on_shard(
            topic, index, "accept_rollback", [self._clock.now_ms()], call, while_deleting=True
        )

    async def accept_rollback_of_registry(self, call: Call) -> None:
        """Let the registry continue, and give up the topics that it has lost."""
        await self._topics.accept_rollback(self._clock.now_ms(), call)

    async def reset_clock(self, topic: Topic, call: Call) -> list[MarkReset]:
        """Set the mark of each of a topic's shards to the store's clock.

        Raises:
            ClockUnsafe: the store's clock and this process's differ by too much.
        """
        return [await self.reset_clock_of_shard(topic, at, call) for at in range(topic.shards)]

    async def reset_clock_of_shard(self, topic: Topic, index: int, call: Call) -> MarkReset:
        """Set one shard's mark to the store's clock."""
        reply = await self._scripts.run_on_shard(
            topic, index, "reset_clock", [], call, while_deleting=True
        )
        _, before_ms, after_ms = reply.body[0]
        return MarkReset(ShardId(topic.name, index), before_ms, after_ms)
