"""Runs scripts on a topic's shards, and reloads the topic if the cached copy is stale."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Protocol

from ddq.errors import DdqError, NotEnoughReplicas, RollbackDetected, TopicChanged, TopicNotFound
from ddq.store.pipeline.runner import Call, ScriptReply, ScriptRunner, TopicStaleError
from ddq.store.registry.shard_settings import ShardAhead, ShardSettings
from ddq.store.schema.keys import ShardId, shard_id
from ddq.task import Topic

Args = Sequence[str | bytes | int]

ATTEMPTS_MAX_COUNT = 4
"""How often a script is tried while its topic's settings keep changing, before TopicChanged."""


class TopicGoneError(Exception):
    """The topic was deleted. A new topic with the same name may exist."""


class TopicCache(Protocol):
    """The methods of the topic registry that keep a cached topic current."""

    known: Callable[[str], Topic | None]

    async def load(self, name: str, call: Call) -> Topic | None:
        """Reload a topic from the store."""

    async def catch_up(self, topic: Topic, ahead: ShardAhead, call: Call) -> None:
        """Advance a topic's revision past that of a shard which is ahead of the registry."""


class ShardScripts:
    """Runs a script on one shard of a topic, using the topic's current settings.

    Args:
        runner: makes each try of the script.
        topics: reloads a stale topic.
        shard_settings: updates a shard whose settings are older than the registry's.
    """

    def __init__(
        self, runner: ScriptRunner, topics: TopicCache, shard_settings: ShardSettings
    ) -> None:
        self._runner = runner
        self._topics = topics
        self._shard_settings = shard_settings

    async def run_on_shard(
        self,
        topic: Topic,
        index: int,
        script: str,
        args: Args | Callable[[Topic], Args],
        call: Call,
        *,
        while_deleting: bool = False,
        by_name: bool = True,
        confirms_deletion: bool = True,
    ) -> ScriptReply:
        """Run a script on a shard. If the topic is stale, reload it and retry.

        Args:
            args: the script's own arguments, or a function that builds them from the topic. Pass a
                function if they depend on the topic's settings, so that a retry rebuilds them.
            by_name: True runs the script on whichever topic has this name now, as a producer
                expects after the topic was deleted and recreated. Pass False if the script is meant
                for exactly this topic and would harm a recreated topic.
            confirms_deletion: False trusts the master that the topic was deleted, without waiting
                for replicas. If the default durability needs every node, a deletion cannot be
                confirmed while a replica is down.

        Raises:
            TopicGoneError: the topic was deleted, and ``by_name`` is False.
            TopicNotFound: the topic was deleted, or has no such shard.
            TopicChanged: the topic has a different shard count now, or its settings keep changing.
            DdqError: see ScriptRunner.run_checked.
        """
        shard = shard_id(topic.name, index)
        current = self._topics.known(topic.name) or topic
        if not by_name and current.uid != topic.uid:
            current = topic
        if not index < current.shards == topic.shards:
            raise _wrong_shard(topic, index, current)
        for _ in range(ATTEMPTS_MAX_COUNT):
            try:
                own = args(current) if callable(args) else args
                return await self._runner.run_checked(current, shard, script, own, call)
            except (RollbackDetected, NotEnoughReplicas) as error:
                if not await self._is_outdated(current, shard, error, call):
                    raise
            except TopicStaleError:
                pass
            if not confirms_deletion and await self._seems_deleted(topic.name, call):
                raise TopicNotFound(f"topic {topic.name!r} does not exist")
            loaded = await self._topics.load(topic.name, call)
            if not by_name and (loaded is None or loaded.uid != topic.uid):
                raise TopicGoneError
            if loaded is None or (loaded.deleting and not while_deleting):
                raise TopicNotFound(f"topic {topic.name!r} does not exist")
            current = loaded
            # Check before configuring, which would create the shard. Deleting a topic erases only
            # the shards within its count, and a leftover shard would block reuse of the name.
            if not index < current.shards == topic.shards:
                raise _wrong_shard(topic, index, current)
            if (ahead := await self._shard_settings.configure(current, shard, call)) is not None:
                await self._topics.catch_up(current, ahead, call)
        raise TopicChanged(
            f"the settings of topic {topic.name!r} keep changing during this request; try again"
        )

    async def _is_outdated(self, topic: Topic, shard: ShardId, error: DdqError, call: Call) -> bool:
        """Return whether the error concerns only an earlier version of the topic."""
        if isinstance(error, RollbackDetected):
            return await self._runner.is_given_up(topic, shard, call)
        # The script did not run, so it could not notice a change to a weaker durability.
        try:
            seen = await self._topics.load(topic.name, replace(call, durable=False))
        except DdqError:
            return False
        return seen is not None and seen.settings.durability != topic.settings.durability

    async def _seems_deleted(self, name: str, call: Call) -> bool:
        seen = await self._topics.load(name, replace(call, durable=False))
        return seen is None or seen.deleting


def _wrong_shard(asked: Topic, index: int, current: Topic) -> TopicChanged | TopicNotFound:
    if current.shards != asked.shards:
        return TopicChanged(
            f"topic {asked.name!r} was recreated with another number of shards during this request"
        )
    # A scheduler may still refer to a shard of a deleted topic that had the same name.
    return TopicNotFound(f"topic {asked.name!r} has no shard {index}")
