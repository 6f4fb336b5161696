"""The identity of a store, and the backups from which its topics were restored.

Both are fields of the registry's second key. They are lost together with the topics, and survive a
change of a topic's settings by any version of ddq.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass

from pydantic import BaseModel, ValidationError

from ddq.errors import StoreMalformed
from ddq.ops.backup.archive import Origin, SavedTopic
from ddq.ops.backup.commands import Send, checked
from ddq.store.registry.directory import READ_MAX_COUNT
from ddq.store.schema.keys import TOPICS, TOPICS_CONFIRMED, ShardId
from ddq.store.schema.records import UID_BYTES, unpack_topic
from ddq.task import Topic

ORIGINS_MAX_COUNT = 8
"""The number of consecutive restores that a topic remembers."""
_DOCUMENT_AT = UID_BYTES + 8
REGISTRY = ShardId(TOPICS, 0)
"""Has the registry's hash tag, so that a Send finds the registry's node."""


class Restoration(BaseModel):
    """The last completed restore to a topic name.

    Attributes:
        uid: the uid that the restored topic got, in hexadecimal.
        origins: the state that was restored, followed by the origins of that state.
    """

    uid: str = ""
    origins: list[Origin] = []

    @classmethod
    def of(cls, saved: SavedTopic, restored: Topic) -> Restoration:
        """Return the record of restoring ``saved`` as ``restored``."""
        return cls(uid=restored.uid.hex(), origins=list(saved.origins[:ORIGINS_MAX_COUNT]))


@dataclass(frozen=True, slots=True)
class Entry:
    """The registry's knowledge of a topic name.

    Attributes:
        topic: the topic with that name; None if it is missing or unreadable.
        restore_id: the id of the restore that wrote the topic's record; empty for none.
    """

    topic: Topic | None
    restore_id: str
    restoration: Restoration

    @property
    def origins(self) -> list[Origin]:
        """The origins of the current topic; empty if no restore created the topic."""
        is_current = self.topic is not None and self.topic.uid.hex() == self.restoration.uid
        return self.restoration.origins if is_current else []

    @property
    def is_reserved(self) -> bool:
        """Whether an unfinished restore holds the name."""
        return bool(self.topic and self.topic.deleting and self.restore_id)


def restore_id_of(record: bytes) -> str:
    """Return the id of the restore that wrote a readable record; empty for none."""
    return str(json.loads(record[_DOCUMENT_AT:]).get("backup", ""))


def marked_document(record: bytes, state: str, restore_id: str) -> bytes:
    """Return the document of a record, with another state and the id of a restore."""
    document = json.loads(record[_DOCUMENT_AT:]) | {"state": state, "backup": restore_id}
    return json.dumps(document, separators=(",", ":"), sort_keys=True).encode()


async def store_id(send: Send, *, proposed: bytes = b"") -> str:
    """Return the store's id in hexadecimal; empty if the store has none.

    Args:
        proposed: the id for a store that has none, as stores of formats 1 to 3 may.
    """
    (found,) = await _fields(send, TOPICS_CONFIRMED, ["store_id"])
    if not found and proposed:
        # A rejection is ignored: a full store, or a user who may not write, still gets a backup.
        await send(REGISTRY, [("HSETNX", TOPICS_CONFIRMED, "store_id", proposed)])
        return await store_id(send)
    return found.hex()


async def changes_count(send: Send) -> int:
    """Return the registry's counter, from which uids and revisions come."""
    (count,) = await _fields(send, TOPICS, ["#"])
    return int(count) if count.isdigit() else 0


async def read_entries(send: Send, names: Iterable[str]) -> dict[str, Entry]:
    """Return the entry of each name, without writing to the store."""
    unique = sorted({*names})
    records = await _fields(send, TOPICS, unique)
    restorations = await _fields(send, TOPICS_CONFIRMED, [f"restored:{name}" for name in unique])
    return dict(zip(unique, map(_entry, unique, records, restorations), strict=True))


def _entry(name: str, record: bytes, restored: bytes) -> Entry:
    # A damaged field counts as missing, which can only keep an earlier backup from being replaced.
    try:
        restoration = Restoration.model_validate_json(restored or b"{}")
    except ValidationError:
        restoration = Restoration()
    try:
        return Entry(unpack_topic(name, record), restore_id_of(record), restoration)
    except StoreMalformed:
        return Entry(None, "", restoration)


async def _fields(send: Send, key: str, names: list[str]) -> list[bytes]:
    values: list[bytes] = []
    for at in range(0, len(names), READ_MAX_COUNT):
        command = ("HMGET", key, *names[at : at + READ_MAX_COUNT])
        (page,) = checked(REGISTRY, await send(REGISTRY, [command]))
        values += [value or b"" for value in page]
    return values
