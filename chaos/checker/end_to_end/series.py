"""The rules for a series: one task that runs again and again, until its cancel.

Each series is cancelled in the end, and the answer shows whether it had lasted until then.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.end_to_end.findings import Kind, Violation
from chaos.checker.end_to_end.log import Log, Request


def violations(log: Log, early_ms: float) -> Iterator[Violation]:
    """Yield the series that ended, went on after their cancel, or repeated an occurrence."""
    for (_, name), calls in log.requests.items():
        if any(call.op == "start_series" and call.ok for call in calls):
            yield from _ended(name, [call for call in calls if call.op == "cancel"])
    incarnations: dict[tuple[str, float], int] = {}
    for run in log.occurrences:
        if incarnations.setdefault((run.task, run.time_ms), run.incarnation) != run.incarnation:
            detail = f"ran for {run.time_ms:.0f} ms, although that occurrence had finished"
            yield Violation(run.at_ms, Kind.DUPLICATE, run.task, detail)
        # An attempt that was leased before the cancel may still start, but it was due by then.
        if any(
            call.op == "cancel"
            and (call.ok or call.marks)
            and call.answered_ms + early_ms < run.due_ms
            for call in log.requests.get((run.topic, run.task), ())
        ):
            yield Violation(run.at_ms, Kind.AFTER_CANCEL, run.task, "went on after its cancel")


def _ended(name: str, cancels: list[Request]) -> Iterator[Violation]:
    # After a cancel that may have had an effect, the queue may rightly have forgotten the id.
    for cancel in cancels:
        if not cancel.failed:
            return
        if cancel.result is not None and cancel.result.error in {"TaskFinished", "TaskNotFound"}:
            detail = f"is a series that had ended before its cancel: {cancel.result.error}"
            yield Violation(cancel.answered_ms, Kind.LOST, name, detail)
            return
