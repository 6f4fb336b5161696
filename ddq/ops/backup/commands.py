"""Plain commands on the master of a shard, for keys that are too large to pass through a script."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager

from redis import exceptions

from ddq.config import MS_PER_SECOND
from ddq.errors import (
    DdqError,
    InvalidArgument,
    PermissionDenied,
    StoreFull,
    StoreMalformed,
    StoreUnreachable,
)
from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.pipeline.pool import MIGRATION_PAUSE_S
from ddq.store.reply_errors import error_code
from ddq.store.runtime.open import Store
from ddq.store.schema.errors import NOT_HERE
from ddq.store.schema.keys import KEY_TYPES, ShardId
from ddq.store.topology import Node
from ddq.store.topology.info import INFO_REPLICATION, info_fields

SHARD_TIMEOUT_S = 120.0
"""The least time that a transfer of one shard gets."""
PERMISSIONS = "+multi +exec +dump +rename +pexpire +persist"
"""What backup and restore need beyond the ACL rules of a server."""
_SIZE_COMMANDS = {"hash": "HLEN", "zset": "ZCARD", "stream": "XLEN"}

Send = Callable[[ShardId, Sequence[Command]], Awaitable[list[Reply]]]
"""Sends commands to a shard's master, and returns their replies with errors in place."""


def size_command(root: str) -> str:
    """Return the command that counts the entries of a shard's key."""
    return _SIZE_COMMANDS[KEY_TYPES[root]]


def checked(shard: ShardId, replies: list[Reply]) -> list[Reply]:
    """Return the replies, or raise the first error among them as a DdqError."""
    for reply in replies:
        if isinstance(reply, exceptions.RedisError):
            raise _error(shard, reply)
    return replies


def _error(shard: ShardId, reply: exceptions.RedisError) -> DdqError:
    if error_code(reply) == "NOPERM":
        return PermissionDenied(f"{reply}; add {PERMISSIONS} to the ACL of the store's user")
    if error_code(reply) == "OOM":
        return StoreFull(f"the store has no room for shard {shard.tag}; raise its maxmemory")
    if error_code(reply) == "WRONGTYPE":
        return StoreMalformed(f"a key of shard {shard.tag} has the wrong type; remove or repair it")
    return StoreUnreachable(f"the store rejected a command for shard {shard.tag}: {reply}")


def damaged(shard: ShardId, detail: str) -> InvalidArgument:
    """Return the error for a saved shard that cannot be right."""
    return InvalidArgument(
        f"shard {shard.tag} is damaged in the backup ({detail}); use another backup"
    )


async def replica_count(send: Send, shard: ShardId) -> int:
    """Return the number of replicas of a shard's master, including those that are still syncing."""
    info, role = await send(shard, [INFO_REPLICATION, ("ROLE",)])
    if count := info_fields(info).get("connected_slaves"):
        return int(count)
    return len(role[2]) if isinstance(role, list) and role[0] == b"master" else 0


def shard_timeout_s(store: Store) -> float:
    """Return the timeout for the transfer of one shard."""
    return max(SHARD_TIMEOUT_S, store.settings.store_timeout_ms / MS_PER_SECOND)


@asynccontextmanager
async def sender(store: Store) -> AsyncIterator[Send]:
    """Yield a Send that follows a Cluster's redirects; its commands must be safe to send twice."""
    topology, loop = store.pool.topology, asyncio.get_running_loop()
    timeout_s = shard_timeout_s(store)
    connections: dict[Node, Connection] = {}

    async def send(shard: ShardId, commands: Sequence[Command]) -> list[Reply]:
        deadline_s = loop.time() + timeout_s
        while True:
            node = await topology.node_of(shard.keys[0], deadline_s)
            if node not in connections:
                connections[node] = topology.connect(node)
            try:
                replies = await connections[node].send(commands, timeout_s)
            except (NotSentError, ReplyLostError) as error:
                raise StoreUnreachable(
                    f"the transfer of shard {shard.tag} failed at {node}: {error}; run this "
                    "command again"
                ) from None
            redirect = next((reply for reply in replies if isinstance(reply, NOT_HERE)), None)
            if redirect is None or loop.time() >= deadline_s:
                return replies
            topology.redirected(node, redirect)
            await asyncio.sleep(MIGRATION_PAUSE_S)

    try:
        yield send
    finally:
        for connection in connections.values():
            await connection.close()
