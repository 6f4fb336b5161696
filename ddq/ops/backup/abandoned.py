"""Finds and removes the remains of unfinished restores: reserved topics and temporary keys."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

from redis.exceptions import RedisError

from ddq.errors import PermissionDenied, StoreUnreachable
from ddq.ops.backup.commands import Send, checked, sender, shard_timeout_s
from ddq.ops.backup.identity import marked_document, read_entries
from ddq.store.connection import Command, NotSentError, ReplyLostError
from ddq.store.reply_errors import error_code
from ddq.store.runtime.all_shards import operator_call
from ddq.store.runtime.open import Store
from ddq.store.schema.keys import ROOTS, ShardId
from ddq.store.topology import Node
from ddq.task import Topic

_CLEARING = "clearing"
"""Replaces the id of the restore in a reserved record, so that no restore resumes the topic."""
_SCAN_COUNT = 1_000
_TEMPORARY_KEY = re.compile(rb"ddq:restoring:[0-9a-f]{16}:\w+:(\{[\w.:-]+\})")
# ARGV has the uid and the revision of the reserved topic. The script leaves the same control key as
# erase.lua, which also stops a restore that is still running. It keeps a shard that holds the tasks
# of a lost topic, or that belongs to a later topic.
_ERASE_SCRIPT = """#!lua flags=allow-oom
local uid, format, sequence = unpack(redis.call('HMGET', KEYS[1], 'uid', 'format', 'sequence'))
if uid ~= ARGV[1] then
  if redis.call('HLEN', KEYS[5]) > 0 then return end
  if uid and struct.unpack('>I8', uid) > struct.unpack('>I8', ARGV[1]) then return end
end
redis.call('UNLINK', unpack(KEYS))
redis.call('HSET', KEYS[1], 'uid', ARGV[1], 'settings_revision', ARGV[2], 'erased', 1,
  'format', format or 1, 'sequence', sequence or 0)
"""


@dataclass(frozen=True, slots=True)
class Remains:
    """The reserved topics of unfinished restores, and their temporary keys by shard."""

    reserved: list[Topic]
    keys: dict[ShardId, set[bytes]]

    @property
    def names(self) -> list[str]:
        """The names of the topics that were being restored."""
        return sorted({each.name for each in self.reserved} | {each.topic for each in self.keys})


async def find_remains(store: Store, topics: Sequence[Topic], names: Sequence[str]) -> Remains:
    """Return the remains of unfinished restores, including restores that are still running.

    Args:
        topics: the topics among which to look for reserved names.
        names: the topics whose temporary keys to find; empty for all.
    """
    async with sender(store) as send:
        entries = await read_entries(send, (each.name for each in topics if each.deleting))
    keys: dict[ShardId, set[bytes]] = {}
    for node in await store.pool.topology.masters(operator_call(store).deadline_s):
        async for key in _temporary_keys(store, node):
            found = _TEMPORARY_KEY.fullmatch(key)
            shard = ShardId.parse(found[1].decode()) if found else None
            if shard and (not names or shard.topic in names):
                keys.setdefault(shard, set()).add(key)
    reserved = [each.topic for each in entries.values() if each.topic and each.is_reserved]
    return Remains(reserved, keys)


async def _temporary_keys(store: Store, node: Node) -> AsyncIterator[bytes]:
    connection, cursor = store.pool.topology.connect(node), b"0"
    try:
        while True:
            command = ("SCAN", cursor, "MATCH", "ddq:restoring:*", "COUNT", _SCAN_COUNT)
            (reply,) = await connection.send([command], shard_timeout_s(store))
            if error_code(reply) == "NOPERM":
                raise PermissionDenied(f"{reply}; add +scan to the ACL of the store's user")
            if isinstance(reply, RedisError):
                raise StoreUnreachable(f"{node} rejected the search for temporary keys: {reply}")
            cursor, keys = reply
            for key in keys:
                yield key
            if cursor == b"0":
                return
    except (NotSentError, ReplyLostError) as error:
        raise StoreUnreachable(
            f"the search for temporary keys failed at {node}: {error}; run this command again"
        ) from None
    finally:
        await connection.close()


async def clear(store: Store, remains: Remains) -> None:
    """Remove the remains. After an interruption, find_remains returns the rest.

    Raises:
        RevisionMismatch: a restore has finished since the remains were found; its topic is kept.
    """
    async with sender(store) as send:
        for topic in remains.reserved:
            await _release(store, send, topic)
        for shard, keys in remains.keys.items():
            checked(shard, await send(shard, [("UNLINK", *keys)]))


async def _release(store: Store, send: Send, topic: Topic) -> None:
    registry = store.topics
    if not (record := await registry.record(topic.name, operator_call(store))):
        return
    # The new revision keeps a running restore from activating a topic whose shards are erased.
    document = marked_document(record, "DELETING", _CLEARING)
    await registry.activate(topic, document, operator_call(store))
    fenced = await registry.load(topic.name, operator_call(store))
    if fenced is None or fenced.uid != topic.uid:
        return
    for index in range(topic.shards):
        shard = ShardId(topic.name, index)
        arguments: Command = (*shard.keys, fenced.uid, fenced.revision)
        checked(shard, await send(shard, [("EVAL", _ERASE_SCRIPT, len(ROOTS), *arguments)]))
    await registry.forget(fenced, operator_call(store))
