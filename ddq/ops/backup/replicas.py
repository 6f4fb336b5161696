"""Waits until the replicas and the disks have what a restore has written."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from ddq.config import MS_PER_SECOND
from ddq.errors import NotEnoughReplicas
from ddq.ops.backup.commands import Send, checked, replica_count
from ddq.store.connection import Command, Reply
from ddq.store.reply_errors import error_code, is_blocked
from ddq.store.runtime.all_shards import operator_call
from ddq.store.runtime.open import Store
from ddq.store.schema.keys import ShardId
from ddq.store.topology import Node

TIMEOUT_S = 30.0
_PAUSE_WITHOUT_WAIT_S = 0.2
# WAIT covers only the writes up to its connection's last one.
_WRITE_SCRIPT = """#!lua flags=allow-oom
redis.call('HSET', KEYS[1], 'written', 1)
redis.call('UNLINK', KEYS[1])
"""


class Replicas:
    """The replicas that the store's masters have had during one restore.

    A master drops a replica that stalls for long enough, so one that has left still counts.

    Args:
        warnings: gets a line for each wait that the store does not allow.
    """

    def __init__(self, store: Store, send: Send, warnings: list[str]) -> None:
        self._store = store
        self._send = send
        self._warnings = warnings
        self._counts: dict[Node, int] = {}

    async def are_attached(self, shards: Iterable[ShardId]) -> bool:
        """Count the replicas of the shards' masters, and return whether there are any."""
        masters = await self._masters(shards)
        return sum([await self._count(shard) for shard in masters.values()]) > 0

    async def _count(self, shard: ShardId) -> int:
        """Return the most replicas that a shard's master has had, including now."""
        master, attached = await self._master(shard), await replica_count(self._send, shard)
        self._counts[master] = max(attached, self._counts.get(master, 0))
        return self._counts[master]

    async def wait(self, shard: ShardId) -> None:
        """Wait until the replicas of a shard's master have all of its writes.

        Raises:
            NotEnoughReplicas: a replica does not follow.
        """
        if not (needed := await self._count(shard)):
            return
        confirmed = await self._after_a_write(shard, "WAIT", needed)
        if is_blocked(confirmed):
            # Some managed stores have no WAIT.
            self._warn(f"no replica has confirmed the restore, because WAIT failed: {confirmed}")
            await asyncio.sleep(_PAUSE_WITHOUT_WAIT_S)
        elif checked(shard, [confirmed])[0] < needed:
            raise NotEnoughReplicas(
                f"only {confirmed} of the {needed} replicas of {await self._master(shard)} have "
                f"followed the restore within {TIMEOUT_S:g} s; wait until `INFO replication` there "
                "lists each replica as online with no lag, or stop the replica that is behind"
            )

    async def wait_for_disks(self, shards: Iterable[ShardId]) -> None:
        """Wait for the replicas of the shards' masters, and then for their append-only files.

        Raises:
            NotEnoughReplicas: a replica or a disk does not follow.
        """
        for master, shard in (await self._masters(shards)).items():
            await self.wait(shard)
            (policy,) = await self._send(shard, [("CONFIG", "GET", "appendfsync")])
            if policy == [b"appendfsync", b"no"]:
                continue  # WAITAOF would never return.
            needed = await self._count(shard)
            synced = await self._after_a_write(shard, "WAITAOF", 1, needed)
            if error_code(synced) == "NOPERM":
                self._warn("no disk has confirmed the restore; add +waitaof to the user's ACL")
            elif error_code(synced) == "ERR":
                pass  # The server has no WAITAOF, or no append-only file.
            elif not checked(shard, [synced])[0][0] or synced[1] < needed:
                raise NotEnoughReplicas(
                    f"of {master} and its {needed} replicas, only {sum(synced)} have written the "
                    f"restore to disk within {TIMEOUT_S:g} s; check each node's disk, and give "
                    "each node `appendonly yes` and `appendfsync always`"
                )

    async def _after_a_write(self, shard: ShardId, name: str, *counts: int) -> Reply:
        write: Command = ("EVAL", _WRITE_SCRIPT, 1, f"ddq:restoring:{shard.tag}")
        wait: Command = (name, *counts, int(TIMEOUT_S * MS_PER_SECOND))
        written, reply = await self._send(shard, [write, wait])
        checked(shard, [written])
        return reply

    async def _masters(self, shards: Iterable[ShardId]) -> dict[Node, ShardId]:
        """Return the masters of the shards, each with one of its shards."""
        return {await self._master(shard): shard for shard in shards}

    async def _master(self, shard: ShardId) -> Node:
        deadline_s = operator_call(self._store).deadline_s
        return await self._store.pool.topology.node_of(shard.keys[0], deadline_s)

    def _warn(self, warning: str) -> None:
        if warning not in self._warnings:
            self._warnings.append(warning)
