"""Reads a shard's journal as it is at the moment of a snapshot, without blocking the node for it.

A journal grows only at its end and is trimmed only at its start. So it is read in pages first, and
the snapshot's transaction adds the rest.
"""

from __future__ import annotations

from ddq.store.connection import Command, Reply
from ddq.store.reply_errors import error_code
from ddq.store.runtime.backup.commands import Send, checked
from ddq.store.runtime.backup.entries import ENTRY, GROUP, LAST_ID, PENDING, encode
from ddq.store.schema.keys import ShardId

PAGE_COUNT = 1_000


class JournalReader:
    """Reads the journal for one snapshot."""

    def __init__(self, send: Send, shard: ShardId) -> None:
        self._send = send
        self._shard = shard
        self._key = shard.key("journal")
        # Encoded at once, because a million entries as lists would take a gigabyte.
        self._earlier: list[bytes] = []
        self._last_id = b""

    async def read_ahead(self) -> None:
        """Read the entries that the journal has by now."""
        while True:
            start = b"(" + self._last_id if self._last_id else b"-"
            command = ("XRANGE", self._key, start, "+", "COUNT", PAGE_COUNT)
            (page,) = checked(self._shard, await self._send(self._shard, [command]))
            self._earlier += map(_encoded, page)
            self._last_id = page[-1][0] if page else self._last_id
            if len(page) < PAGE_COUNT:
                return

    def commands(self) -> list[Command]:
        """Return the commands for the snapshot's transaction."""
        return [
            ("TYPE", self._key),
            ("XRANGE", self._key, self._last_id or b"-", "+"),
            ("XINFO", "STREAM", self._key),
            ("XINFO", "GROUPS", self._key),
        ]

    async def finish(self, replies: list[Reply]) -> list[bytes] | None:
        """Return the encoded pieces, given the replies to ``commands``.

        Returns:
            No pieces if there is no journal. None if the entries that were read ahead no longer
            fit, as after an XDEL or a failover; the next transaction then reads all entries.
        """
        if replies[0] == b"none":
            return []
        _, rest, stream, groups = checked(self._shard, replies)
        facts, pieces = _by_name(stream), [*map(_encoded, rest)]
        if pieces[:1] == self._earlier[-1:]:
            pieces[:1] = self._earlier
        self._earlier, self._last_id = [], b""
        trimmed_count = len(pieces) - facts[b"length"]
        first = facts[b"first-entry"]
        if trimmed_count < 0 or (first and pieces[trimmed_count] != _encoded(first)):
            return None
        del pieces[:trimmed_count]
        pieces.append(encode([LAST_ID, facts[b"last-generated-id"]]))
        for group in map(_by_name, groups):
            pieces.append(encode([GROUP, group[b"name"], group[b"last-delivered-id"]]))
            pieces += await self._pending(group[b"name"])
        return pieces

    async def _pending(self, group: bytes) -> list[bytes]:
        pieces: list[bytes] = []
        start = b"-"
        while True:
            command = ("XPENDING", self._key, group, start, "+", PAGE_COUNT)
            (page,) = await self._send(self._shard, [command])
            if error_code(page) == "NOGROUP" or not checked(self._shard, [page])[0]:
                return pieces
            for entry_id, consumer, _idle_ms, count in page:
                pieces.append(encode([PENDING, group, entry_id, consumer, b"%d" % count]))
            start = b"(" + page[-1][0]


def _encoded(entry: Reply) -> bytes:
    return encode([ENTRY, entry[0], *entry[1]])


def _by_name(values: list[Reply]) -> dict[bytes, Reply]:
    return dict(zip(values[::2], values[1::2], strict=True))
