"""Compares the store with the backup that a new one would replace.

A store that lost its disk while its servers restarted shows no sign of the loss, but it has a new
id. Revisions and sequence numbers reveal an older copy of the same store. They are compared only
after an id, a uid or a recorded restore has shown that they belong to the same history.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from ddq.errors import InvalidArgument
from ddq.ops.backup.archive import SavedTopic, open_backup, renamed_id
from ddq.ops.backup.commands import Send, checked
from ddq.ops.backup.files import is_stream
from ddq.ops.backup.identity import Entry, changes_count, read_entries, store_id
from ddq.store.schema.keys import ShardId
from ddq.task import Topic


def saved_topics(path: Path) -> list[SavedTopic]:
    """Return the topics in an existing backup; none if the file is anything else."""
    if not is_stream(path) and path.is_file():
        with contextlib.suppress(InvalidArgument), open_backup(path) as backup:
            return backup.topics
    return []


async def reasons_to_keep(
    send: Send, earlier: Sequence[SavedTopic], sequences: Mapping[str, Sequence[int]]
) -> list[str]:
    """Return the reasons why an existing backup may hold tasks that the store has lost.

    Args:
        earlier: the topics of the existing backup.
        sequences: the sequence number of each shard that was saved now, by topic. A topic that was
            left out has an empty list.
    """
    if not earlier:
        return []
    entries = await read_entries(send, [*sequences, *(each.topic.name for each in earlier)])
    uids = {each.topic.name: await _last_uid(send, each.topic.name, entries) for each in earlier}
    if earlier[0].store_id:
        is_same_store = earlier[0].store_id == await store_id(send)
    else:
        # A uid has random bytes, so a common topic identifies the store of a backup without an id.
        is_same_store = any(uids[each.topic.name] == each.topic.uid for each in earlier)
    restored = [entries[name] for name in sequences if sequences[name] and entries[name].origins]
    copies: dict[str, list[Entry]] = {}
    for entry in restored:
        for origin in entry.origins:
            copies.setdefault(origin.uid, []).append(entry)
    reasons, comparable = [*_unfinished_restores(earlier, entries)], []
    for saved in earlier:
        name = saved.topic.name
        if uids[name] == saved.topic.uid or (is_same_store and uids[name]):
            comparable.append(saved)
        elif heir := _heir(saved, [entries[name], *copies.get(saved.topic.uid.hex(), ())]):
            if heir.topic and heir.origins:
                # A restore keeps the sequence numbers, so they reveal a later loss of a shard.
                comparable.append(replace(saved, topic=heir.topic))
        elif is_same_store:
            reasons.append(_later_state(name))
        else:
            source = "comes" if saved.store_id else "may come"
            reasons.append(
                f"the existing backup {source} from another store, or from before this store lost "
                "its data, and the new backup has no topic that was restored from its topic "
                f"{name!r}"
            )
    topics = [each.topic for each in entries.values() if each.topic]
    return [*reasons, *regressions(comparable, topics, sequences, await changes_count(send))]


async def _last_uid(send: Send, name: str, entries: Mapping[str, Entry]) -> bytes:
    """Return the uid of the current or deleted topic with a name; empty if there is neither."""
    if topic := entries[name].topic:
        return topic.uid
    shard = ShardId(name, 0)
    command = ("HMGET", shard.key("control"), "uid", "erased")
    ((uid, erased),) = checked(shard, await send(shard, [command]))
    return bytes(uid) if uid and erased == b"1" else b""


def _heir(saved: SavedTopic, candidates: Sequence[Entry]) -> Entry | None:
    """Return the entry to which the saved state of a topic, or a later state, was restored."""
    state = saved.origins[0]
    for entry in candidates:
        # A topic that was restored in format 3 has only the restore's id.
        if entry.restore_id == state.backup or any(
            origin.includes(state) for origin in entry.restoration.origins
        ):
            return entry
    return None


def _unfinished_restores(
    earlier: Sequence[SavedTopic], entries: Mapping[str, Entry]
) -> Iterator[str]:
    backup_id = earlier[0].origins[0].backup
    ids = {backup_id, *(renamed_id(backup_id, each.topic.name) for each in earlier)}
    for name, entry in entries.items():
        if entry.is_reserved and entry.restore_id in ids:
            yield f"the restore of topic {name!r} from the existing backup has not finished"


def _later_state(name: str) -> str:
    return f"the existing backup has a later state of topic {name!r} than the store"


def regressions(
    earlier: Sequence[SavedTopic],
    topics: Sequence[Topic],
    sequences: Mapping[str, Sequence[int]],
    changes_count: int,
) -> Iterator[str]:
    """Yield a reason for each earlier topic that the store cannot have moved on from.

    Args:
        earlier: saved topics that belong to this store's history.
        sequences: the sequence number of each shard that was saved now, by topic.
        changes_count: the registry's counter, from which uids and revisions come.
    """
    current = {topic.name: topic for topic in topics}
    for saved in earlier:
        before, now = saved.topic, current.get(saved.topic.name)
        if now is None:
            is_behind = changes_count < before.revision
        elif now.uid != before.uid:
            # Deleting the topic and creating it again are two further changes.
            is_behind = int.from_bytes(now.uid[:8]) <= before.revision
        else:
            pairs = zip(sequences.get(now.name, ()), saved.sequences, strict=False)
            is_behind = any(number < earlier_number for number, earlier_number in pairs)
        if is_behind:
            yield _later_state(before.name)
