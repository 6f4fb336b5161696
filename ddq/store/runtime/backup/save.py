"""Saves topics while they are in use. Each shard is read in one transaction."""

from __future__ import annotations

import zipfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

from ddq.errors import StoreMalformed, TopicNotFound
from ddq.store.connection import Command
from ddq.store.runtime.all_shards import operator_call
from ddq.store.runtime.backup.archive import ArchiveWriter, Dumps, Sizes, new_file
from ddq.store.runtime.backup.commands import Send, checked, sender, size_command
from ddq.store.runtime.open import Store
from ddq.store.schema.keys import ROOTS, ShardId
from ddq.store.schema.records import unpack_topic
from ddq.task import Topic

ID_BYTES = 8
KEY_MAX_BYTES = 512 * 1024 * 1024
"""The store's default proto-max-bulk-len: the largest DUMP that it takes back."""

Progress = Callable[[str, int, int], None]
"""Is called with a phase, the number of shards that have passed it, and the number of all."""


@dataclass(slots=True)
class Report:
    """The outcome of a backup or a restore.

    Attributes:
        tasks: by topic, its scheduled, ready, leased and dead tasks.
    """

    tasks: dict[str, int] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)


async def dump_shard(send: Send, topic: Topic, index: int) -> tuple[Dumps, Sizes] | None:
    """Return the keys of a shard as they are at one moment; None if the topic was deleted."""
    shard = ShardId(topic.name, index)
    commands: list[Command] = [("HMGET", shard.key("control"), "uid", "deleting", "erased")]
    for root, key in zip(ROOTS, shard.keys, strict=True):
        commands += [("DUMP", key), (size_command(root), key)]
    replies = checked(shard, await send(shard, [("MULTI",), *commands, ("EXEC",)]))
    (uid, deleting, erased), *values = checked(shard, replies[-1])
    if erased == b"1" and uid < topic.uid:
        # The topic was recreated, and this shard has not been used since.
        return {}, {}
    if uid not in (None, topic.uid) or b"1" in (deleting, erased):
        return None
    dumps = {root: dump for root, dump in zip(ROOTS, values[::2], strict=True) if dump is not None}
    sizes = dict(zip(ROOTS, values[1::2], strict=True))
    return dumps, {root: sizes[root] for root in dumps}


async def save(
    store: Store, topics: Sequence[Topic], path: Path, progress: Progress, *, overwrite: bool
) -> Report:
    """Write topics to a file, which appears only if the backup is complete.

    A topic that is deleted meanwhile is left out, with a warning.

    Raises:
        DdqError: the store failed, or the file cannot be created.
    """
    report = Report()
    steps, total = count(1), sum(topic.shards for topic in topics)

    async def current_record(topic: Topic) -> bytes:
        """Return the topic's record; empty if the topic is deleted or being deleted."""
        record = await store.topics.record(topic.name, operator_call(store))
        is_active = record.startswith(topic.uid) and not unpack_topic(topic.name, record).deleting
        return record if is_active else b""

    async def save_topic(send: Send, writer: ArchiveWriter, topic: Topic) -> None:
        sizes: list[Sizes] = []
        for index in range(topic.shards):
            shard, dumped = ShardId(topic.name, index), await dump_shard(send, topic, index)
            if dumped is not None:
                writer.add_shard(shard, dumped[0])
                sizes.append(dumped[1])
                report.warnings += _warnings(shard, dumped[0])
            progress("saved", next(steps), total)
        record = await current_record(topic)
        if not record:
            report.warnings.append(f"topic {topic.name!r} is being deleted, and was not saved")
        elif len(sizes) < topic.shards:
            raise StoreMalformed(
                f"backup failed: a shard of topic {topic.name!r} is deleted or belongs to another "
                f"topic of that name; run `ddq stats {topic.name}`, which repairs the shard or "
                "says how to"
            )
        else:
            writer.add_topic(topic.name, record, sizes)
            report.tasks[topic.name] = sum(each.get("payloads", 0) for each in sizes)

    with new_file(path, overwrite=overwrite) as file, zipfile.ZipFile(file, "w") as archive:
        writer = ArchiveWriter(archive, store.entropy.token(ID_BYTES).hex())
        async with sender(store) as send:
            for topic in topics:
                await save_topic(send, writer, topic)
        if not report.tasks:
            # After a loss, a nightly job must not replace the last good backup with an empty one.
            raise TopicNotFound("the store has no topic to save; check --store")
        writer.finish()
    if store.topics.is_lost:
        report.warnings.append(
            "ddq has detected that the store lost confirmed writes; keep your earlier backups"
        )
    return report


def _warnings(shard: ShardId, dumps: Dumps) -> list[str]:
    if not dumps:
        return [f"shard {shard.tag} has no keys, and is saved as empty"]
    return [
        f"to restore {shard.key(root)}, set the store's proto-max-bulk-len and "
        f"client-query-buffer-limit above {len(dump)} bytes"
        for root, dump in dumps.items()
        if len(dump) > KEY_MAX_BYTES
    ]
