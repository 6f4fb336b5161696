"""Brings a saved shard into temporary keys of the store, which no process uses, and checks it."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass

from ddq.errors import DdqError, FailedPrecondition, InvalidArgument, StoreUnreachable
from ddq.ops.backup.archive import Backup, SavedTopic, Sizes
from ddq.ops.backup.commands import Send, checked, damaged, size_command
from ddq.ops.backup.reindex import HELD_INDEXES, OPTION_INDEXES, reindex
from ddq.ops.backup.transfer import KEPT_MS, Transfer
from ddq.store.connection import Command
from ddq.store.schema.keys import ROOTS, ShardId
from ddq.store.schema.records import FORMAT


@dataclass(frozen=True, slots=True)
class StagedShard:
    """A shard in its temporary keys, by root, with the checked size of each."""

    shard: ShardId
    keys: dict[str, str]
    sizes: Sizes

    def installation(
        self, uid: bytes, revision: int, *, discard_leftovers: bool
    ) -> tuple[list[str], list[str | bytes | int]]:
        """Return the keys and the arguments of the script ``restore``."""
        arguments: list[str | bytes | int] = [uid, revision, int(discard_leftovers)]
        for root in ROOTS:
            arguments += [size_command(root), self.sizes[root]]
        return [*self.shard.keys, *self.keys.values()], arguments


class Staging:
    """The temporary keys of one restore.

    Args:
        warnings: gets a line for each thing that is repaired or skipped.
    """

    def __init__(
        self,
        send: Send,
        transfer: Transfer,
        backup: Backup,
        warnings: list[str],
        *,
        skip_incomplete: bool,
    ) -> None:
        self._send = send
        self._transfer = transfer
        self._backup = backup
        self._warnings = warnings
        self._skip_incomplete = skip_incomplete
        self._keys: dict[ShardId, dict[str, str]] = {}

    @contextlib.asynccontextmanager
    async def cleaned_up(self) -> AsyncIterator[None]:
        """Remove the remaining temporary keys at the end of the block."""
        try:
            yield
        finally:
            # If the store is unreachable they expire, and the restore's own error is reported.
            with contextlib.suppress(DdqError):
                for shard, keys in self._keys.items():
                    await self._send(shard, [("UNLINK", *keys.values())])

    async def stage(self, saved: SavedTopic, index: int) -> StagedShard:
        """Load a shard, compare its counts, and rebuild the indexes that it lacks.

        Raises:
            InvalidArgument: the shard is damaged, or this ddq cannot read it.
            FailedPrecondition: the backup lacks the payloads of some tasks.
            DdqError: the store failed.
        """
        shard = ShardId(saved.topic.name, index)
        if saved.topic.deleting:
            raise InvalidArgument(
                f"topic {shard.topic!r} was saved during its deletion; use an earlier backup"
            )
        keys = {root: f"ddq:restoring:{self._backup.id}:{root}:{shard.tag}" for root in ROOTS}
        self._keys[shard] = keys
        checked(shard, await self._send(shard, [("UNLINK", *keys.values())]))
        written = {
            root: await self._transfer.write(shard, root, keys[root], pieces)
            for root, pieces in self._backup.read(shard).items()
        }
        if saved.sizes is not None and saved.sizes[index] != written:
            raise damaged(shard, "its keys' entry counts differ from the backup's manifest")
        roots, sizes = list(written), await _sizes(self._send, shard, keys)
        if sizes != dict.fromkeys(ROOTS, 0) | written:
            raise StoreUnreachable(
                f"the store lost temporary keys of shard {shard.tag} during the restore, in a "
                "failover or to another restore of this backup; run this command again"
            )
        if not roots:
            self._warnings.append(f"the backup has no keys of shard {shard.tag}: it starts empty")
            return StagedShard(shard, keys, sizes)
        counters = await self._control(saved, shard, keys["control"], roots)
        may_lack_keys = await self._may_lack_keys(saved, shard, keys["control"], roots)
        if may_lack_keys or not _adds_up(counters, sizes):
            await self._repair(shard, keys, sum(counters.values()))
            sizes = await _sizes(self._send, shard, keys)
        return StagedShard(shard, keys, sizes)

    async def _may_lack_keys(
        self, saved: SavedTopic, shard: ShardId, control: str, roots: list[str]
    ) -> bool:
        (has_options,) = checked(shard, await self._send(shard, [("HGET", control, "has_options")]))
        if saved.sizes is None:
            # A JSON backup can lack a key that was created while it was written.
            return {*roots, "journal", *(() if has_options else OPTION_INDEXES)} != {*ROOTS}
        # An archive whose writer knew only format 2 has tasks with options, but not their indexes.
        return bool(has_options) and {*OPTION_INDEXES}.isdisjoint(roots)

    async def _control(
        self, saved: SavedTopic, shard: ShardId, key: str, roots: list[str]
    ) -> Sizes:
        """Check the control hash, and return the number of tasks that it counts in each index."""
        command = ("HMGET", key, "uid", "format", *HELD_INDEXES.values())
        ((uid, *numbers),) = checked(shard, await self._send(shard, [command]))
        # Accepting a loss leaves a control key without a uid on a shard that has no other keys.
        if uid != saved.topic.uid and (uid is not None or roots != ["control"]):
            raise damaged(shard, "its control key is missing or belongs to another topic")
        if not all(number is None or number.isdigit() for number in numbers):
            raise damaged(shard, "a counter is not a whole number")
        shard_format, *counters = (int(number or 0) for number in numbers)
        if shard_format > FORMAT:
            raise InvalidArgument(
                f"shard {shard.tag} of the backup has format {shard_format}; restore it with a "
                "newer ddq"
            )
        return dict(zip(HELD_INDEXES, counters, strict=True))

    async def _repair(self, shard: ShardId, keys: dict[str, str], counted: int) -> None:
        reindexed, incomplete = await reindex(self._send, shard, keys, counted)
        checked(shard, await self._send(shard, [("PEXPIRE", k, KEPT_MS) for k in keys.values()]))
        if reindexed:
            self._warnings.append(
                f"shard {shard.tag}: rebuilt {reindexed} index entries that the backup lacks"
            )
        if incomplete:
            lack = f"the backup lacks the payloads of {incomplete} tasks of shard {shard.tag}"
            if not self._skip_incomplete:
                raise FailedPrecondition(
                    f"{lack}; use another backup, or restore the rest with "
                    "`ddq store restore --skip-incomplete-tasks`"
                )
            self._warnings.append(f"{lack}: they are skipped")


async def _sizes(send: Send, shard: ShardId, keys: dict[str, str]) -> Sizes:
    commands: list[Command] = [(size_command(root), key) for root, key in keys.items()]
    return dict(zip(keys, checked(shard, await send(shard, commands)), strict=True))


def _adds_up(counters: Sizes, sizes: Sizes) -> bool:
    """Return whether the counters match the indexes, and there are enough records for those."""
    with_state = sum(sizes[root] for root in ("ready", "leases", "dead", "finished"))
    return (
        all(sizes[root] == count for root, count in counters.items())
        and sizes["payloads"] >= sum(counters.values())
        and sizes["states"] >= with_state
    )
