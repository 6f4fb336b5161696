"""Reads all keys of a shard as they are at one moment."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from ddq.ops.backup.archive import Sizes
from ddq.ops.backup.commands import Send, checked, size_command
from ddq.ops.backup.dumps import pieces_of
from ddq.ops.backup.entries import ENTRY, GROUP, LAST_ID, PENDING, encode, split
from ddq.ops.backup.reindex import HELD_INDEXES
from ddq.store.connection import Command, Reply
from ddq.store.reply_errors import error_code
from ddq.store.schema.keys import KEY_TYPES, ROOTS, ShardId
from ddq.task import Topic

LOSS_DETECTED = "ddq has detected that the store lost confirmed writes"
_CONTROL_FIELDS = (
    "uid",
    "deleting",
    "erased",
    "lost",
    "recovery",
    "sequence",
    *HELD_INDEXES.values(),
)
# ARGV has the size command of each key, then the control fields.
_DUMP_SCRIPT = """#!lua flags=no-writes
local replies = { redis.pcall('HMGET', KEYS[1], unpack(ARGV, #KEYS + 1)) }
for i, key in ipairs(KEYS) do
  replies[2 * i], replies[2 * i + 1] = redis.pcall('DUMP', key), redis.pcall(ARGV[i], key)
end
return replies
"""

JOURNAL_PAGE_COUNT = 1_000


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The keys of a shard.

    Attributes:
        keys: the encoded pieces of each key that exists, by its root. They can be read once.
        doubt: the reason why the snapshot may lack tasks; empty if there is none.
    """

    keys: Mapping[str, Iterable[bytes]] = field(default_factory=dict)
    sizes: Sizes = field(default_factory=dict)
    doubt: str = ""
    sequence: int = 0


async def take_snapshot(send: Send, topic: Topic, index: int) -> Snapshot | None:
    """Return the keys of a shard; None if the topic was deleted. Blocks the node meanwhile."""
    shard = ShardId(topic.name, index)
    (uid, deleting, erased, lost, recovery, sequence, *counters), sizes, keys = await _read(
        send, shard
    )
    if erased == b"1" and uid < topic.uid:
        # The topic was recreated, and this shard has not been used since.
        return Snapshot()
    if uid not in (None, topic.uid) or b"1" in (deleting, erased):
        return None
    # As find_rollback() in prelude/control.lua reads the field.
    needed, _, lost_uid = (lost or b"").partition(b" ")
    doubt = ""
    if lost_uid == topic.uid and _number(recovery) < _number(needed):
        doubt = f"{LOSS_DETECTED} of shard {shard.tag}"
    elif not keys:
        doubt = f"shard {shard.tag} has no keys"
    elif uid is None and keys.keys() != {"control"}:
        doubt = f"shard {shard.tag} has lost its control key, and cannot be restored"
    elif sizes["payloads"] < sum(map(_number, counters)):
        doubt = f"shard {shard.tag} lacks the payloads of some tasks"
    return Snapshot(keys, {root: sizes[root] for root in keys}, doubt, _number(sequence))


def _number(value: bytes | None) -> int:
    return int(value) if value and value.isdigit() else 0


type _Shard = tuple[list[Reply], Sizes, dict[str, Iterable[bytes]]]
"""The control fields, the size of every key, and the encoded pieces of the keys that exist."""


async def _read(send: Send, shard: ShardId) -> _Shard:
    roots = [root for root in ROOTS if root != "journal"]
    commands: list[Command] = [("HMGET", shard.key("control"), *_CONTROL_FIELDS)]
    for root in roots:
        key, is_hash = shard.key(root), KEY_TYPES[root] == "hash"
        commands.append(("HGETALL", key) if is_hash else ("ZRANGE", key, 0, -1, "WITHSCORES"))
    commands.append(("XLEN", shard.key("journal")))
    journal = JournalReader(send, shard)
    await journal.read_ahead()
    while True:
        replies = await send(shard, [("MULTI",), *commands, *journal.commands(), ("EXEC",)])
        if "OOM" in map(error_code, replies):
            return await _read_full_store(send, shard)
        replies = checked(shard, replies)[-1]
        control, *values, journal_count = checked(shard, replies[: len(commands)])
        if (journal_pieces := await journal.finish(replies[len(commands) :])) is not None:
            break
    pairs = dict(zip(roots, values, strict=True))
    sizes = {root: len(pairs[root]) // 2 for root in roots} | {"journal": journal_count}
    keys: dict[str, Iterable[bytes]] = {r: map(encode, split(pairs[r])) for r in roots if pairs[r]}
    if journal_pieces:
        keys["journal"] = journal_pieces
    return control, sizes, keys


async def _read_full_store(send: Send, shard: ShardId) -> _Shard:
    """Read a shard of a full Redis 7.0, which rejects even reads in a transaction.

    A script that returned the entries would block the node for several times as long as DUMP does.
    """
    arguments = (*shard.keys, *map(size_command, ROOTS), *_CONTROL_FIELDS)
    (reply,) = checked(shard, await send(shard, [("EVAL", _DUMP_SCRIPT, len(ROOTS), *arguments)]))
    control, *values = checked(shard, reply)
    keys: dict[str, Iterable[bytes]] = {
        root: map(encode, pieces_of(dump, KEY_TYPES[root], lambda _size_bytes: None))
        for root, dump in zip(ROOTS, values[::2], strict=True)
        if dump is not None
    }
    return control, dict(zip(ROOTS, values[1::2], strict=True)), keys


class JournalReader:
    """Reads a journal as it is at the moment of a snapshot, without blocking the node for it.

    A journal grows only at its end and is trimmed only at its start. So it is read in pages first,
    and the snapshot's transaction adds the rest.
    """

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
            command = ("XRANGE", self._key, start, "+", "COUNT", JOURNAL_PAGE_COUNT)
            (page,) = checked(self._shard, await self._send(self._shard, [command]))
            self._earlier += map(_encoded, page)
            self._last_id = page[-1][0] if page else self._last_id
            if len(page) < JOURNAL_PAGE_COUNT:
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
            command = ("XPENDING", self._key, group, start, "+", JOURNAL_PAGE_COUNT)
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
