"""Takes the snapshot of a large shard on a replica.

A snapshot blocks its node for several seconds per GB. On a master that stops every topic, and
causes a failover once it lasts for down-after.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence

from redis.exceptions import RedisError

from ddq.config import MIB
from ddq.errors import StoreUnreachable
from ddq.ops.backup.commands import (
    Send,
    checked,
    replica_count,
    shard_timeout_s,
    size_command,
)
from ddq.ops.backup.snapshot import Snapshot, take_snapshot
from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.runtime.all_shards import operator_call
from ddq.store.runtime.open import Store
from ddq.store.schema.errors import NOT_HERE
from ddq.store.schema.keys import ROOTS, ShardId
from ddq.store.topology import Node
from ddq.store.topology.info import INFO_REPLICATION, info_fields
from ddq.task import Topic

LARGE_BYTES = 16 * MIB
"""Reading a smaller shard blocks a node for about a tenth of a second at most."""
CATCH_UP_TIMEOUT_S = 10.0
_POLL_S = 0.02
_SAMPLE_COUNT = 1_000
_ENTRY_BYTES = 100
"""Reading an entry takes about as long as reading this many bytes of a payload."""


class _UnusableError(Exception):
    """A replica cannot provide the snapshot; the message gives the reason."""


async def snapshot_in_use(
    store: Store, send: Send, topic: Topic, index: int, warnings: list[str]
) -> Snapshot | None:
    """Return the keys of a shard, as take_snapshot does, and spare its master if possible.

    Args:
        warnings: gets a line if a large shard had to be read on a master that has replicas.
    """
    shard, topology = ShardId(topic.name, index), store.pool.topology
    if await _estimate_bytes(send, shard) < LARGE_BYTES or not await replica_count(send, shard):
        return await take_snapshot(send, topic, index)
    master = await topology.node_of(shard.keys[0], operator_call(store).deadline_s)
    reason = "no replica is in sync"
    replicas = await topology.replicas(master, operator_call(store).deadline_s)
    # A replica may count as down only because the previous snapshot blocked it.
    for replica in sorted(replicas, key=lambda each: not each.online):
        async with contextlib.aclosing(_Replica(store, replica.node)) as reader:
            try:
                await reader.catch_up(send, shard)
                snapshot, reason = await take_snapshot(reader.send, topic, index), ""
            except _UnusableError as error:
                snapshot, reason = None, f"replica {replica.node}: {error}"
        # A replica of Redis does not know that a slot is moving, and takes a key that has left for
        # one that does not exist. The master answers for all keys only when the move is over.
        await send(shard, [("HLEN", key) for key in shard.keys])
        if master != await topology.node_of(shard.keys[0], operator_call(store).deadline_s):
            return await snapshot_in_use(store, send, topic, index, warnings)
        if not reason:
            return snapshot
    warnings.append(
        f"shard {shard.tag} is large and was read on its master, which can cause a failover "
        f"({reason})"
    )
    return await take_snapshot(send, topic, index)


async def _estimate_bytes(send: Send, shard: ShardId) -> int:
    """Estimate a shard's size from a sample, because MEMORY USAGE needs another permission."""
    commands: list[Command] = [(size_command(root), shard.key(root)) for root in ROOTS]
    payloads = shard.key("payloads")
    commands.append(("HRANDFIELD", payloads, _SAMPLE_COUNT))
    *counts, sample = checked(shard, await send(shard, commands))
    size_bytes: int = sum(counts) * _ENTRY_BYTES
    if sample:
        lengths = checked(shard, await send(shard, [("HSTRLEN", payloads, id_) for id_ in sample]))
        size_bytes += sum(lengths) * counts[ROOTS.index("payloads")] // len(sample)
    return size_bytes


class _Replica:
    """A connection to a replica."""

    def __init__(self, store: Store, node: Node) -> None:
        self._node = node
        self._connection: Connection = store.pool.topology.look_at(node)
        self._timeout_s = shard_timeout_s(store)

    async def catch_up(self, to_master: Send, shard: ShardId) -> None:
        """Wait until the replica serves the shard with every write that the master has now.

        Raises:
            _UnusableError: the replica is unreachable, stays behind, or rejects the reads.
        """
        master = info_fields((await to_master(shard, [INFO_REPLICATION]))[0])
        if "master_replid" not in master:
            raise _UnusableError("the master does not report its replication offset")
        # Only a Cluster needs READONLY; other servers reject it.
        probe: list[Command] = [INFO_REPLICATION, ("READONLY",), ("HLEN", shard.keys[0])]
        try:
            async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
                while True:
                    info, _, read = await self._connection.send(probe, CATCH_UP_TIMEOUT_S)
                    if isinstance(read, RedisError):
                        raise _UnusableError(
                            f"it rejects reads: {read}; in a Cluster, add +readonly to the ACL of "
                            "the store's user"
                        )
                    own = info_fields(info)
                    if own.get("master_replid") == master["master_replid"] and int(
                        own["master_repl_offset"]
                    ) >= int(master["master_repl_offset"]):
                        return
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise _UnusableError(f"it did not catch up in {CATCH_UP_TIMEOUT_S:g} s") from None
        except (NotSentError, ReplyLostError) as error:
            raise _UnusableError(str(error)) from None

    async def send(self, shard: ShardId, commands: Sequence[Command]) -> list[Reply]:
        """Send commands, as a Send does; raise _UnusableError instead of following a redirect."""
        try:
            replies = await self._connection.send(commands, self._timeout_s)
        except (NotSentError, ReplyLostError) as error:
            # No other node is tried: if the snapshot exhausted this node's memory, it would do the
            # same to the next.
            raise StoreUnreachable(
                f"the transfer of shard {shard.tag} failed at {self._node}: {error}"
            ) from None
        if any(isinstance(reply, NOT_HERE) for reply in replies):
            raise _UnusableError("the shard's slot is moving")
        return replies

    async def aclose(self) -> None:
        """Close the connection."""
        await self._connection.close()
