"""Maintains each shard's copy of its topic's settings.

A shard stores the topic's uid, shard count and settings revision, and every script compares them
with the caller's values. A shard's copy is never replaced by an older revision.
"""

from __future__ import annotations

from typing import NamedTuple

from ddq.errors import StoreMalformed
from ddq.store.pipeline.runner import Call, ScriptRunner
from ddq.store.pipeline.steps import Steps
from ddq.store.schema.keys import ShardId
from ddq.store.schema.records import pack_topic_policy
from ddq.task import Topic

MICROSECONDS = 1_000_000


class ShardAhead(NamedTuple):
    """The topic uid and settings revision of a shard whose settings are newer than the caller's."""

    uid: bytes
    revision: int


class ShardSettings:
    """Copies a topic's settings to its shards."""

    def __init__(self, runner: ScriptRunner) -> None:
        self._runner = runner

    async def configure_all(self, topic: Topic, call: Call, *, after: str = "") -> None:
        """Copy the topic's settings to every shard.

        Args:
            after: describes the change that has already taken effect, for the error message; empty
                if there is none.

        Raises:
            WriteOutcomeUnknown: the change was applied only in part.
            DdqError: see ``configure``.
        """
        steps = Steps(after or f"the configuration of topic {topic.name!r}", began=bool(after))
        await steps.take_all(
            self.configure(topic, ShardId(topic.name, index), call) for index in range(topic.shards)
        )

    async def configure(self, topic: Topic, shard: ShardId, call: Call) -> ShardAhead | None:
        """Copy the topic's settings to one shard, unless the shard has newer settings.

        Returns:
            The shard's uid and revision if its settings are newer, otherwise None. A shard that was
            erased in format 1 may have no revision, and then also gives None.

        Raises:
            StoreMalformed: the shard's keys are left over from an earlier topic of the same name.
        """
        settings = topic.settings
        # Split the capacity evenly and round up, so that the shares add up to at least the setting.
        share = -(-settings.max_tasks // topic.shards)
        share_bytes = -(-settings.max_bytes // topic.shards)
        # Delivery limits protect the systems that workers call, so the shards' shares must never
        # add up to more than the setting.
        share_leased = (settings.max_leased + topic.shards - 1 - shard.index) // topic.shards
        per_second = settings.max_leases_per_second
        interval_us = -(-MICROSECONDS * topic.shards // per_second) if per_second else 0
        reply = await self._runner.run_checked(
            topic,
            shard,
            "configure",
            [
                int(topic.paused),
                int(topic.deleting),
                share,
                settings.tombstone_retention_ms,
                int(settings.journal),
                settings.journal_max_entries,
                pack_topic_policy(settings.retry_policy),
                share_bytes,
                share_leased,
                interval_us,
                settings.dead_retention_ms,
            ],
            call,
        )
        status, *ahead = reply.body[0]
        if status == b"OTHER_TOPIC":
            raise StoreMalformed(
                f"{shard.key('control')} belongs to an earlier topic of this name that was not "
                "deleted with DeleteTopic; remove the keys that end in " + shard.tag
            )
        if status == b"NEWER" and ahead[1]:
            return ShardAhead(*ahead)
        return None
