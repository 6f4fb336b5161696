"""Saves topics while they are in use. Each shard is read in one transaction."""

from __future__ import annotations

import zipfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path

from ddq.errors import FailedPrecondition, StoreMalformed, TopicNotFound
from ddq.ops.backup.archive import ArchiveWriter
from ddq.ops.backup.commands import Send, sender
from ddq.ops.backup.files import (
    cut_off_if_cancelled,
    is_stream,
    last_chance_to_cancel,
    output,
)
from ddq.ops.backup.identity import Entry, read_entries, store_id
from ddq.ops.backup.offload import snapshot_in_use
from ddq.ops.backup.predecessor import reasons_to_keep, saved_topics
from ddq.ops.backup.snapshot import LOSS_DETECTED, Snapshot
from ddq.store.runtime.all_shards import operator_call
from ddq.store.runtime.open import Store
from ddq.store.schema.keys import ShardId
from ddq.store.schema.records import unpack_topic
from ddq.task import Topic

ID_BYTES = 8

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


def require_no_better_copy(path: Path, doubts: Sequence[str]) -> None:
    """Raise FailedPrecondition if a backup that may lack tasks would replace a file."""
    if doubts and not is_stream(path) and path.is_file():
        raise FailedPrecondition(
            f"{doubts[0]}, so {path} may hold the only copy of some tasks and was not replaced; "
            "save to a new file name, or move that file away"
        )


async def save(
    store: Store, topics: Sequence[Topic], path: Path, progress: Progress, *, overwrite: bool
) -> Report:
    """Write topics to a pipe, or to a file that appears only if the backup is complete.

    A topic that is deleted meanwhile is left out, with a warning.

    Raises:
        FailedPrecondition: the store shows signs of lost tasks, and ``path`` is an existing file,
            which is kept, or a pipe, which has received the whole backup.
        DdqError: the store failed, or the file cannot be created.
    """
    report = Report()
    doubts: list[str] = []
    sequences: dict[str, list[int]] = {topic.name: [] for topic in topics}
    earlier = saved_topics(path) if overwrite else []
    steps, total = count(1), sum(topic.shards for topic in topics)

    async def current_record(topic: Topic) -> bytes:
        """Return the topic's record; empty if the topic is deleted or being deleted."""
        record = await store.topics.record(topic.name, operator_call(store))
        is_active = record.startswith(topic.uid) and not unpack_topic(topic.name, record).deleting
        return record if is_active else b""

    async def save_shard(
        send: Send, writer: ArchiveWriter, topic: Topic, index: int
    ) -> Snapshot | None:
        """Write a shard, and return its snapshot without the keys."""
        if (snapshot := await snapshot_in_use(store, send, topic, index, report.warnings)) is None:
            return None
        writer.add_shard(ShardId(topic.name, index), snapshot.keys)
        return replace(snapshot, keys={})

    async def save_topic(send: Send, writer: ArchiveWriter, topic: Topic, entry: Entry) -> None:
        saved: list[Snapshot] = []
        for index in range(topic.shards):
            if snapshot := await save_shard(send, writer, topic, index):
                saved.append(snapshot)
            progress("saved", next(steps), total)
        record = await current_record(topic)
        if not record and entry.is_reserved:
            report.warnings.append(
                f"topic {topic.name!r} was not saved, because its restore has not finished; "
                "resume the restore, or run `ddq store clear-restore`"
            )
        elif not record:
            report.warnings.append(f"topic {topic.name!r} is being deleted, and was not saved")
        elif len(saved) < topic.shards:
            raise StoreMalformed(
                f"backup failed: a shard of topic {topic.name!r} is deleted or belongs to another "
                f"topic of that name; run `ddq stats {topic.name}`, which repairs the shard or "
                "says how to"
            )
        else:
            numbers = sequences[topic.name] = [each.sequence for each in saved]
            sizes = [each.sizes for each in saved]
            writer.add_topic(topic.name, record, sizes, numbers, entry.origins)
            report.tasks[topic.name] = sum(each.sizes.get("payloads", 0) for each in saved)
            doubts.extend(each.doubt for each in saved if each.doubt)

    with (
        output(path, overwrite=overwrite) as file,
        zipfile.ZipFile(file, "w") as archive,
        cut_off_if_cancelled(file),
    ):
        async with sender(store) as send:
            source = await store_id(send, proposed=store.entropy.token(ID_BYTES) if topics else b"")
            writer = ArchiveWriter(archive, store.entropy.token(ID_BYTES).hex(), source)
            entries = await read_entries(send, sequences)
            for topic in topics:
                await save_topic(send, writer, topic, entries[topic.name])
            doubts += await reasons_to_keep(send, earlier, sequences)
        if not report.tasks:
            # After a loss, a nightly job must not replace the last good backup with an empty one.
            raise TopicNotFound(
                "the store has no topic to save; check --store, and whether it has lost its data"
            )
        if store.topics.is_lost:
            doubts.insert(0, LOSS_DETECTED)
        require_no_better_copy(path, doubts)
        writer.finish()
        archive.close()
        await last_chance_to_cancel(file)
    if doubts and is_stream(path):
        # Only the exit status keeps the reader of a pipe from replacing its last good copy.
        raise FailedPrecondition(
            f"{doubts[0]}; the backup was written, but keep your earlier backups"
        )
    report.warnings += [f"{doubt}; keep your earlier backups" for doubt in doubts]
    return report
