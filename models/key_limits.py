"""The limit per key (G16): which READY tasks a worker may lease.

A task with a limit that becomes READY *waits* until it gets one of its key's *slots*. The task
keeps the slot while it is READY or LEASED. The model derives the slots from the tasks, so a slot
cannot leak here; the store keeps them in an index, which tests/stateful compares with the tasks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from typing import TYPE_CHECKING

from models.operations import State

if TYPE_CHECKING:
    from models.queue import Shard, Task

WAITING_MS = 1 << 52
"""Added to the score of a waiting task, which therefore follows all other READY tasks."""


def is_waiting(task: Task) -> bool:
    """Return whether a task is READY, but waits for a slot of its key."""
    return task.state == State.READY and task.at_ms >= WAITING_MS


def has_slot(task: Task) -> bool:
    """Return whether a task takes up a slot of its key."""
    if task.keeps_turn:
        return True
    return task.key_limit > 0 and task.state in {State.READY, State.LEASED} and not is_waiting(task)


def inherits_turn(old: Task | None, new: Task, now_ms: int) -> bool:
    """Return whether a debounce past its limit has replaced a task whose turn had come.

    The new task keeps the slot, and its promotion places it by its due time. Behind other tasks,
    the task would be replaced again before any worker reached it.
    """
    if old is None or new.due_ms >= now_ms or not new.key_limit or new.key != old.key:
        return False
    return has_slot(old) and new.key_limit >= old.key_limit


def fill_slots(shard: Shard, now_ms: int) -> Shard:
    """Give each key's free slots to its first waiting tasks. Every call ends with this.

    Such a task joins the end of the deliverable tasks, so keys take turns. Its revision stays. No
    task overtakes an earlier task of its key, or higher limits would starve the lower ones.
    """
    waiting = [task for task in shard.tasks.values() if is_waiting(task)]
    if not waiting:
        return shard
    tasks, full_keys = dict(shard.tasks), set()
    taken = Counter(task.key for task in tasks.values() if has_slot(task))
    for task in sorted(waiting, key=lambda task: (task.at_ms, task.key_limit, task.id.encode())):
        if task.key in full_keys or taken[task.key] >= task.key_limit:
            full_keys.add(task.key)
        else:
            taken[task.key] += 1
            tasks[task.id] = task._replace(at_ms=now_ms)
    return shard._replace(tasks=tasks)


def within_limits(tasks: Collection[Task]) -> bool:
    """Return whether G16 holds, whichever of the tasks that have a slot are leased."""
    holders = [task for task in tasks if has_slot(task)]
    return all(
        sum(other.key == task.key and other.key_limit <= task.key_limit for other in holders)
        <= task.key_limit
        for task in holders
    )
