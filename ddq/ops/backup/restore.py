"""Restores topics into a store that may be in use.

Every shard is first checked in temporary keys. Then each topic's name is reserved, its shards are
renamed into place, and the topic is activated. A reserved topic has the state DELETING: servers
and schedulers leave it alone, and `ddq store clear-restore` removes an abandoned one.

A restored topic has a new uid, so no process mistakes its older state for a rollback. Its shards
keep the backup's format until their first use migrates them.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from ddq.errors import DdqError, FailedPrecondition, StoreUnreachable, TopicExists
from ddq.ops.backup.archive import Backup, SavedTopic
from ddq.ops.backup.commands import SHARD_TIMEOUT_S, Send, checked, sender
from ddq.ops.backup.identity import REGISTRY, Restoration, marked_document, restore_id_of
from ddq.ops.backup.replicas import Replicas
from ddq.ops.backup.save import Progress, Report
from ddq.ops.backup.staging import StagedShard, Staging
from ddq.ops.backup.transfer import Transfer
from ddq.store.barrier import FAST, DurabilityLevel
from ddq.store.pipeline.runner import Call
from ddq.store.runtime.all_shards import operator_call
from ddq.store.runtime.open import Store
from ddq.store.schema.keys import ShardId
from ddq.store.schema.records import unpack_topic
from ddq.store.schema.scripts import default_scripts


@dataclass(frozen=True, slots=True)
class RestoreOptions:
    """How to restore.

    Attributes:
        check_only: stop after the checks.
        skip_incomplete: restore a shard although the backup lacks the payloads of some tasks.
        discard_leftovers: replace the tasks of a shard whose topic is not in the registry.
    """

    check_only: bool = False
    skip_incomplete: bool = False
    discard_leftovers: bool = False


def installation_error(shard: ShardId, status: bytes) -> DdqError | None:
    """Return the error for a status of the script ``restore``; None if the shard is in place."""
    if status == b"LEFTOVERS":
        return FailedPrecondition(
            f"shard {shard.tag} still holds tasks of a topic that is missing from the topic "
            "registry, and these tasks may be newer than the backup; give "
            "--discard-leftover-tasks to replace them"
        )
    if status == b"DELETED":
        return FailedPrecondition(
            f"topic {shard.topic!r} is being deleted; finish that with "
            f"`ddq topics delete {shard.topic}`"
        )
    if status == b"INCOMPLETE":
        return StoreUnreachable(
            f"the store lost the temporary keys of shard {shard.tag} during the restore"
        )
    return None


async def restore(
    store: Store,
    backup: Backup,
    topics: Sequence[SavedTopic],
    options: RestoreOptions,
    progress: Progress,
) -> Report:
    """Restore topics of a backup, or resume an interrupted restore of them.

    Raises:
        TopicExists: the store has one of the topics.
        NotEnoughReplicas: a replica or a disk does not follow.
        DdqError: a check or the store failed. No topic changes before all checks have passed.
    """
    report = Report()
    async with sender(store) as send:
        replicas = Replicas(store, send, report.warnings)
        transfer, skip = Transfer(send, replicas), options.skip_incomplete
        staging = Staging(send, transfer, backup, report.warnings, skip_incomplete=skip)
        async with staging.cleaned_up():
            job = _Restore(store, send, staging, replicas, backup.id, options, progress)
            await job.run(topics, report)
    return report


@contextlib.contextmanager
def _advising(advice: str) -> Iterator[None]:
    try:
        yield
    except DdqError as error:
        raise type(error)(f"{error}; {advice}") from None


@dataclass(slots=True)
class _Restore:
    store: Store
    send: Send
    staging: Staging
    replicas: Replicas
    backup_id: str
    options: RestoreOptions
    progress: Progress

    async def run(self, topics: Sequence[SavedTopic], report: Report) -> None:
        shards = [ShardId(s.topic.name, index) for s in topics for index in range(s.topic.shards)]
        shards.append(REGISTRY)
        pending = []
        for saved in topics:
            if await self._is_pending(saved):
                pending.append(saved)
            else:
                report.warnings.append(f"topic {saved.topic.name!r} was restored by an earlier run")
        if topics and not pending:
            await self._confirm(shards)
            raise TopicExists(f"topic {topics[0].topic.name!r} exists: it was already restored")
        has_replicas = await self.replicas.are_attached(shards)
        staged: dict[str, list[StagedShard]] = {saved.topic.name: [] for saved in pending}
        done, total = 0, sum(saved.topic.shards for saved in pending)
        for saved in pending:
            for index in range(saved.topic.shards):
                staged[saved.topic.name].append(await self.staging.stage(saved, index))
                done += 1
                self.progress("checked", done, total)
        for name, parts in staged.items():
            report.tasks[name] = sum(each.sizes["payloads"] for each in parts)
        if self.options.check_only:
            return
        if has_replicas:
            # A replica that cannot follow is found while no topic has changed yet.
            with _advising("then run this command again"):
                await self.replicas.wait_for_disks(shards)
        done = 0
        for saved in pending:
            with _advising("then run this command again to resume"):
                await self._install(saved, staged[saved.topic.name])
            done += saved.topic.shards
            self.progress("restored", done, total)
        await self._confirm(shards)
        if self.store.topics.is_lost:
            report.warnings.append(
                "ddq has detected that the store lost confirmed writes; run `ddq store "
                "accept-rollback` to resume service"
            )

    async def _confirm(self, shards: Sequence[ShardId]) -> None:
        with _advising(
            "the topics are in use, but a failure could lose them until this command says that "
            "they were already restored, so run it again"
        ):
            await self.replicas.wait_for_disks(shards)

    def _require_own(self, name: str, record: bytes) -> None:
        """Raise TopicExists unless a restore of this backup wrote the record."""
        topic, restore_id = unpack_topic(name, record), restore_id_of(record)
        if restore_id == self.backup_id:
            return
        if topic.deleting and restore_id:
            raise TopicExists(
                f"topic {name!r} is reserved by another restore, which has not finished; if that "
                f"restore was abandoned, run `ddq store clear-restore --topic {name}`"
            )
        raise TopicExists(
            f"topic {name!r} exists, and a restore never replaces a topic; choose a free name with "
            "--as, choose other topics with --topic, or stop its producers and run "
            f"`ddq topics delete {name}`"
        )

    async def _is_pending(self, saved: SavedTopic) -> bool:
        """Check the store's side of a topic; return False if an earlier run has restored it."""
        name = saved.topic.name
        record = await self.store.topics.record(name, operator_call(self.store))
        if record:
            self._require_own(name, record)
            return unpack_topic(name, record).deleting
        for index in range(0 if self.options.discard_leftovers else saved.topic.shards):
            shard = ShardId(name, index)
            (held,) = checked(shard, await self.send(shard, [("HLEN", shard.key("payloads"))]))
            if held and (error := installation_error(shard, b"LEFTOVERS")):
                raise error
        return True

    def _call(self) -> Call:
        """Return a call that is confirmed as a server's is, if the data nodes are declared."""
        call = operator_call(self.store)
        deadline_s = max(call.deadline_s, asyncio.get_running_loop().time() + SHARD_TIMEOUT_S)
        durable = bool(self.store.settings.data_nodes.strip())
        return replace(call, deadline_s=deadline_s, durable=durable)

    async def _install(self, saved: SavedTopic, shards: Sequence[StagedShard]) -> None:
        registry, name = self.store.topics, saved.topic.name
        document = marked_document(saved.record, "DELETING", self.backup_id)
        record = await registry.reserve(saved.topic, document, self._call())
        self._require_own(name, record)
        reserved = unpack_topic(name, record)
        if not reserved.deleting:
            # Another run of the same restore was quicker.
            return
        level = DurabilityLevel.of(reserved.settings) if self._call().durable else FAST
        for each in shards:
            keys, arguments = each.installation(
                reserved.uid, reserved.revision, discard_leftovers=self.options.discard_leftovers
            )
            committed = await self.store.scripts.route(
                default_scripts()["restore"], keys, arguments, self._call(), level
            )
            if error := installation_error(each.shard, committed.reply[0]):
                current = await registry.record(name, self._call())
                if current and unpack_topic(name, current).uid != reserved.uid:
                    raise TopicExists(
                        f"the restore of topic {name!r} was cleared or lost, and another topic has "
                        "taken the name; choose a free name with --as"
                    )
                raise error
        for each in shards:
            await self.replicas.wait(each.shard)
            # After a failover, the wait was for the new master, which may lack the shard.
            command = ("HGET", each.shard.key("control"), "uid")
            if checked(each.shard, await self.send(each.shard, [command])) != [reserved.uid]:
                raise StoreUnreachable(f"the store lost shard {each.shard.tag} during the restore")
        document = marked_document(saved.record, "ACTIVE", self.backup_id)
        restoration = Restoration.of(saved, reserved).model_dump_json()
        await registry.activate(reserved, document, self._call(), restoration=restoration)
