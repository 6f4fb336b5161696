"""The rules for the end of a run: every task has finished, is dead, or was removed by a call."""

from __future__ import annotations

import math
from collections.abc import Iterator

from chaos.checker.end_to_end.findings import Kind, Violation
from chaos.checker.end_to_end.log import Log, Task
from chaos.history.application import Inventory

UPCOMING_MS = 20_000
"""At the end of the run, a series (a recurring task) must have an occurrence enqueued that is due
about this far in the future.

Workers keep a minute of occurrences enqueued, and have had the calm phase to catch up.
"""


def unfinished(log: Log, inventory: Inventory, early_ms: float) -> Iterator[Violation]:
    """Yield the tasks that are stuck in the queue, or are missing from it."""
    for name in set(inventory.pending):
        detail = "was still in the queue when the drain timed out"
        yield Violation(inventory.at_ms, Kind.STUCK, name, detail)
    held, dead = {*inventory.pending, *inventory.exhausted, *inventory.upcoming}, {*inventory.dead}
    for task in log.tasks.values():
        if task.name in inventory.expired:
            yield from _expired_early(task, inventory.expired[task.name], early_ms)
            continue
        if task.successes or task.optional or task.name in held:
            continue
        if task.name in dead and any(end.outcome == "dead" for end in task.ends):
            yield from _left_dead(task)
        elif log.removers(task) or _past_retention(log, task, inventory.at_ms + early_ms):
            continue
        elif task.runs:
            # The run proves that the task was in the queue, even if its enqueue was not confirmed.
            detail = "started, did not succeed, and was not retried"
            yield Violation(task.runs[-1].start.at_ms, Kind.DROPPED, task.name, detail)
        elif task.request is not None and task.acknowledged:
            detail = "was confirmed, never ran, and is not in the queue"
            yield Violation(task.request.answered_ms, Kind.LOST, task.name, detail)
    for series in log.series:
        due_ms = (int(inventory.at_ms + UPCOMING_MS) // series.every_ms) * series.every_ms
        if (name := f"{series.name}@{due_ms}") not in held:
            detail = "is not enqueued, so its series would end"
            yield Violation(inventory.at_ms, Kind.LOST, name, detail)


def _left_dead(task: Task) -> Iterator[Violation]:
    last = task.runs[-1]
    for call in task.reached_by({"redrive", "delete_all_dead"}):
        if call.ok and last.verdict == "dead" and last.settled_ms < call.sent_ms:
            detail = f"was dead before a confirmed {call.op}, and is still dead"
            yield Violation(call.answered_ms, Kind.DROPPED, task.name, detail)
            return


def _expired_early(task: Task, at_ms: float, early_ms: float) -> Iterator[Violation]:
    ahead_ms = task.request.deadline_ms[0] - at_ms if task.request is not None else 0
    if ahead_ms > early_ms:
        when = (
            f"{ahead_ms:.0f} ms before its deadline"
            if ahead_ms < math.inf
            else "without a deadline"
        )
        yield Violation(at_ms, Kind.EXPIRED_EARLY, task.name, f"expired {when}")


def _past_retention(log: Log, task: Task, now_ms: float) -> bool:
    """Return whether a task may have been dead for so long that its topic has purged it."""
    topic = log.topics.get(task.topic)
    if topic is None or not topic.dead_retention_ms or task.request is None:
        return False
    alive_ms = task.runs[-1].start.at_ms if task.runs else task.request.sent_ms
    return log.may_have_died(task) and alive_ms + topic.dead_retention_ms <= now_ms
