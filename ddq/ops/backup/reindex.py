"""Rebuilds the indexes of a staged shard from its records.

Without its index entry a task is counted and can be read, but is never delivered.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import NamedTuple

from ddq.base.task_options import KEY, KEY_LIMIT
from ddq.ops.backup.commands import Send, checked
from ddq.store.connection import Command, Reply
from ddq.store.schema.keys import SUCCESSOR_PREFIX, ShardId
from ddq.store.schema.records import (
    counted_bytes,
    first_due_ms,
    has_successor,
    options_and_deadline,
    state_and_times,
)
from ddq.task import TaskState

HELD_INDEXES = {
    "tasks": "n:scheduled",
    "ready": "n:ready",
    "leases": "n:leased",
    "dead": "n:dead",
}
"""The indexes of the tasks that have a payload, each with its counter in the control key."""
OPTION_INDEXES = ("deadlines", "by_key")
"""The indexes of the tasks that have options."""
_INDEXES = {
    TaskState.SCHEDULED: "tasks",
    TaskState.READY: "ready",
    TaskState.LEASED: "leases",
    TaskState.DEAD: "dead",
}
PAGE_COUNT = 200

Places = dict[bytes, tuple[str, int]]
"""By task id, the root of its index and its score there."""

WAITING = 2**52
"""Added to the score of a ready task while the task waits for a slot."""


class _Keys:
    """Reads and writes the staged keys of one shard, a page at a time."""

    def __init__(self, send: Send, shard: ShardId, keys: dict[str, str]) -> None:
        self._send = send
        self._shard = shard
        self._keys = keys

    async def run(self, name: str, root: str, *arguments: str | bytes | int) -> Reply:
        command = (name, self._keys[root], *arguments)
        return checked(self._shard, await self._send(self._shard, [command]))[0]

    async def scan(self, name: str, root: str) -> AsyncIterator[tuple[bytes, bytes]]:
        cursor = b"0"
        while True:
            cursor, entries = await self.run(name, root, cursor, "COUNT", PAGE_COUNT)
            for pair in zip(entries[::2], entries[1::2], strict=True):
                yield pair
            if cursor == b"0":
                return

    async def write(self, name: str, root: str, entries: list[Command]) -> None:
        for at in range(0, len(entries), PAGE_COUNT):
            page = entries[at : at + PAGE_COUNT]
            await self.run(name, root, *(value for entry in page for value in entry))


async def reindex(
    send: Send, shard: ShardId, keys: dict[str, str], counted: int
) -> tuple[int, int]:
    """Make the indexes and counters of a staged shard agree with its records.

    Args:
        keys: the staged keys by root.
        counted: the tasks that the shard holds according to its counters.

    Returns:
        The number of index entries that were added, and of tasks that have no payload. Those are
        removed, and counted as quarantined.
    """
    staged = _Keys(send, shard, keys)
    await _schedule_orphaned_successors(staged)
    places = await _places(staged)
    indexes = {
        root: {task_id: score for task_id, (index, score) in places.items() if index == root}
        for root in (*HELD_INDEXES, "finished")
    }
    indexes |= await _option_indexes(staged, places)
    slot_members, slot_scores = await _slots(staged, places)
    indexes["by_key"] |= dict.fromkeys(slot_members, 0)
    added = 0
    for root, scores in indexes.items():
        present = {member async for member, _ in staged.scan("ZSCAN", root)}
        missing = scores.keys() - present
        await staged.write("ZREM", root, [(member,) for member in present - scores.keys()])
        await staged.write("ZADD", root, [(scores[member], member) for member in missing])
        added += len(missing)
    await staged.write("ZADD", "ready", [(score, member) for member, score in slot_scores.items()])
    held = Counter(index for index, _ in places.values() if index in HELD_INDEXES)
    await staged.write("HSET", "control", [(n, held[root]) for root, n in HELD_INDEXES.items()])
    incomplete = counted - held.total()
    quarantined = int(await staged.run("HGET", "control", "n:set_aside") or 0)
    await staged.run("HSET", "control", "n:set_aside", max(0, quarantined + incomplete))
    if not held:
        await staged.run("HDEL", "control", "n:bytes")
    # A request record without its expiry would never be removed.
    if not (await staged.run("HLEN", "requests") and await staged.run("ZCARD", "request_expiry")):
        await staged.run("UNLINK", "requests")
        await staged.run("UNLINK", "request_expiry")
    return added, max(0, incomplete)


async def _schedule_orphaned_successors(staged: _Keys) -> None:
    """Put each successor in the place of its leased task, if that task has lost a record.

    The lease of such a task never ends in a script, so nothing else would schedule the successor.
    """
    if not await staged.run("HGET", "control", "has_successors"):
        return
    scan = staged.scan("HSCAN", "payloads")
    for field in {field async for field, _ in scan if field.startswith(SUCCESSOR_PREFIX)}:
        task_id = field.removeprefix(SUCCESSOR_PREFIX)
        replaced = await staged.run("HGET", "payloads", task_id)
        if replaced and has_successor(await staged.run("HGET", "states", task_id) or b""):
            continue
        await staged.run("HSET", "payloads", task_id, await staged.run("HGET", "payloads", field))
        await staged.run("HDEL", "payloads", field)
        await staged.run("HDEL", "states", task_id)
        await _count_replacement(staged, replaced or b"")


async def _count_replacement(staged: _Keys, replaced: bytes) -> None:
    """Count a new task that has cancelled the task with this payload record."""
    names = ("n:enqueued", "n:cancelled", "n:bytes", "bytes_from")
    values = await staged.run("HMGET", "control", *names)
    enqueued, cancelled, held_bytes, bytes_from = (int(value or 0) for value in values)
    held_bytes = max(0, held_bytes - counted_bytes(replaced, bytes_from))
    counters = {"n:enqueued": enqueued + 1, "n:cancelled": cancelled + 1, "n:bytes": held_bytes}
    await staged.write("HSET", "control", list(counters.items()))


async def _places(staged: _Keys) -> Places:
    """Return where each task belongs, and remove the state of a held task without a payload."""
    # A task without a state record is scheduled. A scheduler deals with an unreadable record.
    places: Places = {
        task_id: ("tasks", first_due_ms(record) or 0)
        async for task_id, record in staged.scan("HSCAN", "payloads")
        if not task_id.startswith(SUCCESSOR_PREFIX)
    }
    without_payload: list[Command] = []
    async for task_id, record in staged.scan("HSCAN", "states"):
        head = state_and_times(record)
        if head is None:
            continue
        state, due_ms, updated_ms = head
        root = _INDEXES.get(state, "finished")
        if root != "finished" and task_id not in places:
            without_payload.append((task_id,))
        else:
            # A lease gets the time of its last change as its expiry, so it has expired.
            places[task_id] = root, due_ms if root in {"tasks", "ready"} else updated_ms
    await staged.write("HDEL", "states", without_payload)
    return places


async def _option_indexes(staged: _Keys, places: Places) -> dict[str, dict[bytes, int]]:
    """Return the members of each of OPTION_INDEXES, with their scores."""
    indexes: dict[str, dict[bytes, int]] = {root: {} for root in OPTION_INDEXES}
    if not await staged.run("HGET", "control", "has_options"):
        return indexes
    states = {task_id: record async for task_id, record in staged.scan("HSCAN", "states")}
    async for task_id, record in staged.scan("HSCAN", "payloads"):
        options, deadline_ms = options_and_deadline(record, states.get(task_id))
        if key := options.get(KEY):
            indexes["by_key"][f"{key}\0".encode() + task_id.removeprefix(SUCCESSOR_PREFIX)] = 0
        if deadline_ms and task_id in places and places[task_id][0] in {"tasks", "ready"}:
            indexes["deadlines"][task_id] = deadline_ms
    return indexes


async def _slots(staged: _Keys, places: Places) -> tuple[list[bytes], dict[bytes, int]]:
    """Return the result of assign_slots for the shard's tasks."""
    if not await staged.run("HGET", "control", "has_key_limits"):
        return [], {}
    tasks = set()  # A scan may return an entry twice.
    async for task_id, record in staged.scan("HSCAN", "payloads"):
        root, due_ms = places.get(task_id, ("", 0))
        options, _ = options_and_deadline(record, None)
        if root in {"ready", "leases"} and KEY in options and KEY_LIMIT in options:
            key, limit = str(options[KEY]).encode(), max(1, int(options[KEY_LIMIT]))
            tasks.add(LimitedTask(due_ms, limit, task_id, key, is_leased=root == "leases"))
    saved = {task_id: float(score) async for task_id, score in staged.scan("ZSCAN", "ready")}
    return assign_slots(tasks, saved)


class LimitedTask(NamedTuple):
    """A ready or leased task with a key limit. Waiting tasks get slots in sorted order."""

    due_ms: int
    limit: int
    id: bytes
    key: bytes
    is_leased: bool


def assign_slots(
    tasks: Iterable[LimitedTask], saved_scores: Mapping[bytes, float]
) -> tuple[list[bytes], dict[bytes, int]]:
    """Return the tasks' members of by_key, and the scores of the ready tasks.

    Leased tasks keep their slots, as do tasks that were deliverable. Other tasks fill the rest.
    lua/prelude/key_slots.lua describes the members.

    Args:
        saved_scores: the ready index of the backup, which may lack entries.
    """

    def had_slot(task: LimitedTask) -> bool:
        return task.is_leased or 0 <= saved_scores.get(task.id, WAITING) < WAITING

    members: list[bytes] = []
    scores: dict[bytes, int] = {}
    taken: Counter[bytes] = Counter()
    full_keys: set[bytes] = set()
    for task in sorted(tasks, key=lambda task: (not had_slot(task), task)):
        if had_slot(task) or (task.key not in full_keys and taken[task.key] < task.limit):
            taken[task.key] += 1
            members.append(b"\2" + task.key + b"\0" + task.id)
            members.append(b"\3" + struct.pack(">H", len(task.id)) + task.id + task.key)
            if not task.is_leased:
                scores[task.id] = int(saved_scores[task.id]) if had_slot(task) else task.due_ms
        else:
            full_keys.add(task.key)
            order = struct.pack(">QH", task.due_ms, task.limit)
            members.append(b"\1" + task.key + b"\0" + order + task.id)
            scores[task.id] = WAITING + task.due_ms
    return members, scores
