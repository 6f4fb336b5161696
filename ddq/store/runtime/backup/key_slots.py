"""Rebuilds the slots of tasks with a key limit; lua/prelude/key_slots.lua describes the members."""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

WAITING = 2**52
"""Added to the score of a ready task while the task waits for a slot."""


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
