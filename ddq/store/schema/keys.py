"""Key names and packed task ids. The keys of a shard share a hash tag, and so a Cluster slot."""

from __future__ import annotations

import functools
import hashlib
import re
from collections.abc import Iterable
from dataclasses import dataclass

TOPICS = "ddq:topics"
"""HASH: topic name -> uid, revision, JSON document; "#" -> number of topics ever made."""

TOPICS_CONFIRMED = f"ddq:confirmed:{{{TOPICS}}}"
"""HASH: p:process -> calls that it was confirmed, and when; recovery; version_tag -> random bytes
of the last change of TOPICS; store_id -> random bytes; restored:topic -> the origins of a restored
topic. In the slot of TOPICS."""

WORKERS = f"ddq:workers:{{{TOPICS}}}"
"""HASH that expires: "<process> <ms of the write>" -> the workers that this server process has
seen. In the slot of TOPICS."""

STARTS = "ddq:starts"
"""STRING: JSON list of the store's starts from one node's data; in database 0. Only `ddq node`
uses it."""

TERM = "ddq:term"
"""HASH: the stamp of the store's term (see term.py); in database 0."""

HINTS = "ddq:hints"
"""Channel of the wake-up hints.

"due <tag> <ms>", "free <tag> <ms>", "ready <tag> <count>", "topic <name> 0".
"""

KEY_TYPES = {
    "control": "hash",
    "tasks": "zset",
    "ready": "zset",
    "leases": "zset",
    "payloads": "hash",
    "states": "hash",
    "dead": "zset",
    "finished": "zset",
    "requests": "hash",
    "request_expiry": "zset",
    "journal": "stream",
    "deadlines": "zset",
    "by_key": "zset",
}
"""Every key of a shard, with its type. Scripts declare these keys, and a backup saves them."""

ROOTS = tuple(KEY_TYPES)
"""The keys of a shard in the order in which every script declares them."""

SUCCESSOR_PREFIX = b"\x01>"
"""Followed by a packed id, the field of ``payloads`` that holds the successor of that task."""

KNOWN_SHARDS_MAX_COUNT = 10_000


@functools.lru_cache(KNOWN_SHARDS_MAX_COUNT)
def shard_keys(topic: str, index: int) -> tuple[str, ...]:
    """Return all keys of a shard, in the order of ROOTS."""
    tag = ShardId(topic, index).tag
    return tuple(f"ddq:{root}:{tag}" for root in ROOTS)


@dataclass(frozen=True, slots=True)
class ShardId:
    """One shard of a topic, the unit of atomicity, order and leadership."""

    topic: str
    index: int

    @property
    def tag(self) -> str:
        """Return the hash tag: {topic}, and {topic:k} from the second shard on."""
        return f"{{{self.topic}}}" if self.index == 0 else f"{{{self.topic}:{self.index}}}"

    @property
    def keys(self) -> tuple[str, ...]:
        """Return all keys of the shard, in the order of ROOTS."""
        return shard_keys(self.topic, self.index)

    def key(self, root: str) -> str:
        """Return one key of the shard; ``root`` is one of ROOTS."""
        if root not in ROOTS:
            raise ValueError(f"invalid key root {root!r}; expected one of {', '.join(ROOTS)}")
        return f"ddq:{root}:{self.tag}"

    @staticmethod
    def parse(tag: str) -> ShardId | None:
        """Return the shard that a hash tag names, or None."""
        if not (tag.startswith("{") and tag.endswith("}")):
            return None
        topic, _, index = tag[1:-1].partition(":")
        if not topic or (index and not index.isdecimal()):
            return None
        return ShardId(topic, int(index or 0))


shard_id = functools.lru_cache(KNOWN_SHARDS_MAX_COUNT)(ShardId)
"""Return a cached ShardId."""


def shard_of(task_id: str, shards: int) -> int:
    """Return a task's shard: the first 8 bytes of SHA-256(id), modulo ``shards``."""
    if shards == 1:
        return 0
    return int.from_bytes(hashlib.sha256(task_id.encode()).digest()[:8], "big") % shards


def heartbeat_key(key: str) -> str:
    """Return the dummy key that servers before 1.0 wrote beside ``key``; old backups have it."""
    start, end = key.find("{"), key.find("}")
    tag = key[start + 1 : end] if 0 <= start < end else key
    return f"ddq:heartbeat:{{{tag}}}"


_ESCAPE = "\x01"
_MARKS = ("\x01", "\x02")
_UUID_CHARS, _PACKED_BYTES = 36, 17
_is_uuid = re.compile("[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}").fullmatch


def pack_ids(ids: Iterable[str]) -> list[str | bytes]:
    """Pack ids as prelude/ids.lua reads them. A lowercase UUID becomes the byte 2 and its 16 bytes.
    Any other id stays text, escaped by the byte 1 if it starts with 1 or 2."""
    return [
        b"\x02" + bytes.fromhex(task_id.replace("-", ""))
        if len(task_id) == _UUID_CHARS and _is_uuid(task_id)
        else _ESCAPE + task_id
        if task_id[:1] in _MARKS
        else task_id
        for task_id in ids
    ]


def pack_id(task_id: str) -> str | bytes:
    """Pack one id."""
    return pack_ids((task_id,))[0]


def unpack_id(packed: bytes) -> str:
    """Decode an id from a script's reply, in either form; bytes that are not UTF-8 are escaped."""
    first = packed[:1]
    if first == b"\x02" and len(packed) == _PACKED_BYTES:
        digits = packed.hex()
        return f"{digits[2:10]}-{digits[10:14]}-{digits[14:18]}-{digits[18:22]}-{digits[22:]}"
    return (packed[1:] if first == b"\x01" else packed).decode(errors="backslashreplace")
