"""The first anomaly of a run and the faults around it, in seconds since the run began."""

from __future__ import annotations

import re
from typing import Any

from chaos.checker.clock_step import evidence_time
from chaos.checker.facts.timeline import MS, Window
from chaos.checker.judge import Judgement
from chaos.checker.view import RunView, seconds

_UNIX_MS = re.compile(r"(?<= )(\d{13})(?: ms|(?= and \d{13} ms))")


def on_run_scale(view: RunView, summary: str) -> str:
    """Replace readings of the store's clock with seconds since the run began."""
    first = _UNIX_MS.search(summary)
    if first is None or view.journal_alone:
        return summary
    # One offset for all readings keeps their differences exact.
    offset_ns = view.store_ns(int(first[1])) - int(first[1]) * MS
    return _UNIX_MS.sub(lambda found: seconds(int(found[1]) * MS + offset_ns), summary)


def anomalies_in_order(judgement: Judgement) -> list[tuple[int, dict[str, Any]]]:
    """Return each listed anomaly with the time at which its evidence was complete, by time."""
    view = judgement.view
    anomalies = [each for promise in judgement.results.promises for each in promise.anomalies]
    if not anomalies:
        return []
    time_ns = evidence_time(view)
    timed = [(time_ns(a["events"], a["entries"], a.get("at_ns", 0)), a) for a in anomalies]
    return sorted(timed, key=lambda pair: pair[0])


def first_anomaly(judgement: Judgement) -> list[str]:
    """Describe the first anomaly and the faults around it; empty if there is none."""
    ordered = anomalies_in_order(judgement)
    if not ordered:
        return []
    at_ns, first = ordered[0]
    view, windows = judgement.view, judgement.view.timeline.windows
    begun = [window for window in windows if window.begin_ns <= at_ns]
    active = [window for window in begun if window.end_ns >= at_ns]
    before = active or sorted(begun, key=lambda window: window.end_ns)[-1:]
    # The deliberate loss of data follows the history, so its anomalies have no witness there.
    is_of_loss = view.final and view.final.loss and not (first["task"] or first["events"])
    if is_of_loss and at_ns == view.history.end_ns:
        return [f"first anomaly, after the drain: {first['summary']}", "fault before it: data-loss"]
    lines = [
        f"first anomaly, at {seconds(at_ns)}: {on_run_scale(view, first['summary'])}",
        f"fault before it: {'; '.join(map(_describe, before)) or 'none'}",
    ]
    stops = [note for note in view.history.notes if note.op == "stop" and note.time_ns <= at_ns]
    lines += [f"stop before it: {n.value.signal} {n.process}, {seconds(n.time_ns)}" for n in stops]
    if not active and len(begun) < len(windows):
        # The last evidence of a lost write is its receipt, which precedes the fault.
        lines.append(f"fault after it: {_describe(windows[len(begun)])}")
    return lines


def _describe(window: Window) -> str:
    when = f"{seconds(window.begin_ns)} to {seconds(window.end_ns)}"
    return f"{window.kind} {window.target}, {when}{', then left in place' if window.stays else ''}"
