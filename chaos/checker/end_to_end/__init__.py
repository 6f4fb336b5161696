"""Checks a queue by what its application saw: results of requests, and runs of handlers.

The check uses neither ddq's journal nor its types, so it applies to any at-least-once delay queue.
Its input is the application's log (chaos/history/application.py). A rule that needs an optional
line or field is skipped for logs that lack it.

    log.py      groups the lines by task
    safety.py   rules that hold at all times
    series.py   rules for tasks that run again and again
    drain.py    rules for the queue's contents at the end of the run
    calm.py     rules for the calm phase, in which no fault excuses a delay or a duplicate
    endings.py  counts the ways in which attempts ended
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from chaos.checker.end_to_end import calm as calm_rules
from chaos.checker.end_to_end import drain, safety, series
from chaos.checker.end_to_end.endings import endings_of
from chaos.checker.end_to_end.findings import Calm, Findings, Kind, Violation
from chaos.checker.end_to_end.log import Log, Task
from chaos.checker.facts.spans import Spans
from chaos.history.application import Event

ID = "E2E"
NAME = "end to end"
SENTENCE = (
    "An application's confirmed task runs, not before it is due, until its handler succeeds, "
    "its attempts are used up or it is cancelled. No other task runs. Without faults it starts on "
    "time, keeps its lease and runs once."
)
ROUNDING_MS = 5.0
"""How early a task may appear to start because clocks are read in whole milliseconds."""


def check(
    events: Iterable[Event],
    early_ms: float = ROUNDING_MS,
    calm: Calm | None = None,
    shifted_ms: Spans | None = None,
    *,
    old_release: bool = False,
) -> Findings:
    """Check the log of an application.

    Args:
        early_ms: how long before its due time a task may start.
        calm: the run's calm phase, or None if it had none.
        shifted_ms: when a clock was wrong. If given, ``early_ms`` applies only to the runs of
            tasks that existed then.
        old_release: whether 0.10.0 runs too, which retries a task that was cancelled in a run.
    """
    log = Log(events, calm)
    found = Findings(counts=log.counts, complete=log.inventory is not None)
    for task in log.tasks.values():
        found.counts.update(_counts(task))
        found.counts.update(endings_of(log, task))
        is_exact = shifted_ms is not None and not _existed_during(task, shifted_ms)
        found.violations += safety.wrong_runs(log, task, ROUNDING_MS if is_exact else early_ms)
    found.violations += safety.wrong_orders(log)
    found.violations += safety.missed_by_key(log)
    found.violations += series.violations(log, early_ms)
    if not old_release:
        found.violations += safety.retried_after_cancel(log, early_ms)
    if log.inventory is not None:
        found.violations += drain.unfinished(log, log.inventory, early_ms)
    if calm is not None:
        found.violations += safety.unstopped_handlers(log, calm)
        found.violations += calm_rules.violations(log, calm)
    found.violations.sort()
    for name in {each.task for each in found.violations} & log.tasks.keys():
        found.troubles[name] += _troubles(log.tasks[name])
    return found


def _troubles(task: Task) -> Iterator[tuple[float, str, str]]:
    for call in (task.request, *task.calls):
        if call is not None and (result := call.result) is not None and not call.ok:
            op = "enqueue" if call.op.isupper() else call.op
            yield result.at_ms, result.process, f"{op} of {task.name}: {result.error}"
    for number, run in enumerate(task.runs, 1):
        ending = f"ended as {run.end.outcome}" if run.end else "never ended"
        text = f"run {number} of {task.name} {ending}; verdict: {run.verdict or 'none'}"
        yield run.end.at_ms if run.end else run.start.at_ms, run.start.process, text


def _existed_during(task: Task, spans_ms: Spans) -> bool:
    if task.request is None or not task.runs:
        return True
    times_ms = (task.request.sent_ms, *(run.start.at_ms for run in task.runs))
    return spans_ms.covered(int(min(times_ms)), int(max(times_ms)) + 1) > 0


def _counts(task: Task) -> dict[str, int]:
    return {
        "tasks acknowledged": int(task.acknowledged),
        "tasks handled": min(1, task.successes),
        "tasks cancelled": int(any(each.op == "cancel" and each.ok for each in task.calls)),
        "handlers failed": sum(end.outcome == "failed" for end in task.ends),
        "handlers stopped": sum(end.outcome == "stopped" for end in task.ends),
        "handlers interrupted": len(task.runs) - len(task.ends),
        "duplicate runs": max(0, task.successes - 1),
    }


__all__ = [
    "ID",
    "NAME",
    "ROUNDING_MS",
    "SENTENCE",
    "Calm",
    "Findings",
    "Kind",
    "Violation",
    "check",
]
