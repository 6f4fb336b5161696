"""Writes the entries of a key to the store in pieces, at the pace of its replicas.

A master drops a replica that falls behind by more than client-output-buffer-limit. Well before
that, the confirmations of other topics' writes queue up behind the copied data.
"""

from __future__ import annotations

from collections.abc import Iterable

from ddq.config import MIB
from ddq.ops.backup.commands import Send, checked, damaged
from ddq.ops.backup.entries import ENTRY, GROUP, LAST_ID, Piece
from ddq.ops.backup.replicas import Replicas
from ddq.store.connection import Command
from ddq.store.reply_errors import error_code
from ddq.store.schema.keys import KEY_TYPES, ShardId

KEPT_MS = 86_400_000
"""The temporary keys of a restore that was killed expire after this long."""
BATCH_BYTES = MIB // 4
"""The size at which pieces are sent. The store needs a few milliseconds for them."""
UNCONFIRMED_MAX_BYTES = 4 * MIB
_STRING_OVERHEAD_BYTES = 32


class Transfer:
    """Writes the keys of one restore."""

    def __init__(self, send: Send, replicas: Replicas) -> None:
        self._send = send
        self._replicas = replicas
        self._unconfirmed_bytes = 0

    async def write(self, shard: ShardId, root: str, key: str, pieces: Iterable[Piece]) -> int:
        """Write a new key, which expires after KEPT_MS, and return the number of its entries."""
        batch: list[Command] = []
        count = size_bytes = 0
        for piece in pieces:
            if KEY_TYPES[root] == "stream":
                batch += _stream_commands(key, piece, is_empty=not count)
                count += piece[0] == ENTRY
            else:
                # Reversed, each score comes before its member.
                is_hash = KEY_TYPES[root] == "hash"
                batch.append(("HSET", key, *piece) if is_hash else ("ZADD", key, *reversed(piece)))
                count += len(piece) // 2
            size_bytes += sum(map(len, piece)) + len(piece) * _STRING_OVERHEAD_BYTES
            if size_bytes >= BATCH_BYTES:
                await self._commit(shard, root, key, batch, size_bytes)
                batch, size_bytes = [], 0
        if batch:
            await self._commit(shard, root, key, batch, size_bytes)
        return count

    async def _commit(
        self, shard: ShardId, root: str, key: str, batch: list[Command], size_bytes: int
    ) -> None:
        # In a transaction the key is never without its expiry, and a redirect applies to all of the
        # commands, so that none runs twice.
        commands = [("MULTI",), *batch, ("PEXPIRE", key, KEPT_MS), ("EXEC",)]
        replies = checked(shard, await self._send(shard, commands))[-1]
        for reply in replies:
            # The store has accepted each command as such, so this error is about its arguments.
            if isinstance(reply, Exception) and error_code(reply) == "ERR":
                raise damaged(shard, f"the store rejects an entry of its key {root}: {reply}")
        checked(shard, replies)
        self._unconfirmed_bytes += size_bytes
        if self._unconfirmed_bytes >= UNCONFIRMED_MAX_BYTES:
            await self._replicas.wait(shard)
            self._unconfirmed_bytes = 0


def _stream_commands(key: str, piece: Piece, *, is_empty: bool) -> list[Command]:
    kind, *values = piece
    if kind == ENTRY:
        return [("XADD", key, *values)]
    if kind == LAST_ID:
        create: list[Command] = [("XADD", key, "MAXLEN", 0, "0-1", "", "")] if is_empty else []
        return create if values == [b"0-0"] else [*create, ("XSETID", key, *values)]
    if kind == GROUP:
        return [("XGROUP", "CREATE", key, *values)]
    group, entry_id, consumer, count = values
    return [("XCLAIM", key, group, consumer, 0, entry_id, "RETRYCOUNT", count, "FORCE", "JUSTID")]
