"""The parts of waiting for a result: when to read the task, and what its state means."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator

from ddq.client.codec.arguments import seconds
from ddq.client.types import Task
from ddq.errors import ResultDropped, ResultMissing, TaskCancelled, TaskDead, TaskPending
from ddq.task import DropCause, ResultStatus, TaskState

PAUSE_MIN_S = 0.02
PAUSE_MAX_S = 1.0
PAUSE_SHARE = 0.5
"""A pause lasts this share of the time that the caller has already waited."""

PENDING = frozenset({TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED})
"""The states of a task that may still get a result."""

_DROP_TEXTS = {
    DropCause.TOO_LARGE: "it exceeded 64 KiB; store the data elsewhere, and return a reference",
    DropCause.NOT_ENCODED: "the worker could not encode the value; its log names the problem",
    DropCause.OVER_BUDGET: "the budget for results was used up; raise the servers' "
    "--result-budget-bytes, or shorten the topic's tombstone_retention",
    DropCause.REJECTED: "the ack was rejected with it; raise the proxy's limit for the size of a "
    "request",
    None: "it exceeded 64 KiB or the server's --result-budget-bytes, or could not be encoded; see "
    "the worker's log",
}

# The shared generator belongs to the application, which may have seeded it.
_JITTER = random.SystemRandom()


class Polling:
    """The schedule of one wait, which starts now. It does not sleep, so any caller can use it.

    Args:
        clock: returns monotonic seconds.

    Raises:
        TypeError, ValueError: ``timeout_s`` is not a finite number of at least 0.
    """

    def __init__(self, timeout_s: float, clock: Callable[[], float] | None = None) -> None:
        span_s = seconds("timeout_s", timeout_s)
        if span_s < 0:
            raise ValueError(f"timeout_s is {span_s}; give a positive number, or 0 to read once")
        self._clock = clock or time.monotonic
        self._began_s = self._clock()
        self._deadline_s = self._began_s + span_s

    @property
    def remaining_s(self) -> float:
        """The time until the timeout, or 0 after it."""
        return max(0.0, self._deadline_s - self._clock())

    def pauses(self) -> Iterator[float]:
        """Yield the seconds to sleep before each read. The last read is at the timeout."""
        yield 0.0
        while pause_s := self.pause_s():
            yield pause_s

    def pause_s(self) -> float:
        """Return the length of a pause that begins now, or 0 after the timeout."""
        grown_s = min(PAUSE_MAX_S, (self._clock() - self._began_s) * PAUSE_SHARE)
        return min(self.remaining_s, max(PAUSE_MIN_S, grown_s * _JITTER.uniform(0.8, 1)))


def drop_text(cause: DropCause | None) -> str:
    """Return why a result was dropped, and what to do."""
    return _DROP_TEXTS[cause]


def result_of(task: Task) -> bytes:
    """Return the result of a task that was read with its payload.

    Raises:
        NoResult: the subclass says why the task has no result.
    """
    if task.result is not None:
        return task.result
    name, state = f"{task.topic}/{task.id}", task.state.name.lower()
    if task.state in PENDING:
        raise TaskPending(f"{name} is still pending ({state}); wait again later", task=task)
    if task.state is TaskState.DEAD:
        summary, _, details = task.last_error.strip().partition("\n")
        dead = TaskDead(f"{name} is dead: {summary or 'no error was given'}", task=task)
        if details:
            dead.add_note(details)
        raise dead
    if task.state is not TaskState.SUCCEEDED:
        raise TaskCancelled(f"{name} was {state}, so it has no result", task=task)
    if task.result_status is ResultStatus.DROPPED:
        why = drop_text(task.drop_cause)
        raise ResultDropped(f"{name} succeeded, but its result was dropped: {why}", task=task)
    raise ResultMissing(
        f"{name} succeeded without a result; check that its handler keeps one", task=task
    )
