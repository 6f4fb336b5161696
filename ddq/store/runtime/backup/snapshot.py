"""Reads all keys of a shard as they are at one moment."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from ddq.store.connection import Command, Reply
from ddq.store.reply_errors import error_code
from ddq.store.runtime.backup.archive import Sizes
from ddq.store.runtime.backup.commands import Send, checked, size_command
from ddq.store.runtime.backup.dumps import pieces_of
from ddq.store.runtime.backup.entries import encode, split
from ddq.store.runtime.backup.journal import JournalReader
from ddq.store.runtime.backup.reindex import HELD_INDEXES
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
