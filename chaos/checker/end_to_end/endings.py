"""Counts the ways in which attempts ended, for the gates of a storm."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.end_to_end.log import REVOKING, Log, Run, Task

RETURNED = "attempts that returned"
RAISED = "attempts that raised"
RETRIED = "attempts that raised Retry"
SNOOZED = "attempts that raised Snooze"
DEAD_LETTER = "attempts that raised DeadLetter"
EXHAUSTED = "last attempts that failed"
RAN_AGAIN = "attempts that asked to run again"
SHUTDOWN = "attempts stopped by a shutdown"
OVERRUN = "attempts stopped by max_run"
EXPIRED = "attempts stopped by a lost lease"
REVOKED = "attempts stopped by a revoked lease"
KILLED = "attempts killed with their worker"
ONCE_FAILED = "at_most_once attempts that failed"
ONCE_STOPPED = "at_most_once attempts stopped by a shutdown"
ENDINGS = (
    *(RETURNED, RAISED, RETRIED, SNOOZED, DEAD_LETTER, EXHAUSTED, RAN_AGAIN),
    *(SHUTDOWN, OVERRUN, EXPIRED, REVOKED, KILLED, ONCE_FAILED, ONCE_STOPPED),
)


def endings_of(log: Log, task: Task) -> Iterator[str]:
    """Yield the ending of each run of a task, if its handler and its verdict agree on one."""
    return filter(None, (_ending(log, task, run) for run in task.runs))


def _ending(log: Log, task: Task, run: Run) -> str:
    if run.end is None:
        return KILLED if run.killed_ms < run.settled_ms else ""
    if run.end.outcome == "stopped":
        return _stop(log, task, run)
    return {
        ("ok", "acked"): RAN_AGAIN if run.end.next_id else RETURNED,
        ("failed", "nacked"): RAISED if run.end.delay_ms is None else RETRIED,
        ("failed", "dead"): ONCE_FAILED if task.at_most_once else EXHAUSTED,
        ("snoozed", "snoozed"): SNOOZED,
        ("dead", "dead"): DEAD_LETTER,
    }.get((run.end.outcome, run.verdict), "")


def _stop(log: Log, task: Task, run: Run) -> str:
    if log.was_stopping(run):
        verdict, ending = ("dead", ONCE_STOPPED) if task.at_most_once else ("released", SHUTDOWN)
        return ending if run.verdict == verdict else ""
    if run.verdict == "lost":
        return REVOKED if task.reached_by(REVOKING) else EXPIRED
    has_limit = (topic := log.topics.get(task.topic)) is not None and topic.max_run_ms
    return OVERRUN if has_limit and run.verdict in {"nacked", "dead"} else ""
