"""Sets aside the findings that a step of the machine's own clock may have caused.

When a machine resumes from a suspension or a snapshot, its wall clock jumps ahead of the history's
monotonic clock. The checks convert between the two, and would then blame ddq for impossible orders
and late tasks. The run is UNKNOWN instead. Earlier findings and lost writes still count.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import MS, RunView, seconds

CLOCK_STEP = "wall_clock_step_ms"
"""A metric of the harness, noted at each step of more than ``STEP_MIN_MS``."""
STEP_MIN_MS = 250

EvidenceTime = Callable[[Sequence[int], Sequence[int], int], int]


class ClockStep:
    """The first step of the wall clock in a run, if there was one."""

    def __init__(self, view: RunView) -> None:
        self._view = view
        notes = view.history.notes
        steps = (note for note in notes if note.op == "metric" and note.value.name == CLOCK_STEP)
        self._note = next(steps, None)

    @property
    def problems(self) -> list[str]:
        """Return the reason why the run cannot be VALID; empty without a step."""
        if (note := self._note) is None:
            return []
        jump = f"{note.value.value / 1_000:+.1f} s at {seconds(note.time_ns)}"
        return [f"this machine's clock jumped by {jump}, as after a suspension; repeat the run"]

    def affects(self, at_ns: int) -> bool:
        """Return whether a finding at this time may be due to the step.

        A finding about a wait has the time at which the wait began, which can precede the step.
        """
        margin_ns = self._view.bounds.recovery_limit_ms * MS
        return self._note is not None and at_ns >= self._note.time_ns - margin_ns

    def set_aside(self, found: Found) -> None:
        """Replace the anomalies that the step may have caused by a reason for UNKNOWN."""
        if self._note is None:
            return
        time_ns, every = evidence_time(self._view), found.anomalies
        found.anomalies, doubted = [], list[Anomaly]()
        for each in every:
            is_doubted = self.affects(time_ns(each.events, each.entries, each.at_ns))
            (doubted if is_doubted and not each.lost_lineage else found.anomalies).append(each)
        found.unknown += doubts([each.summary for each in doubted])


def doubts(summaries: Sequence[str]) -> list[str]:
    """Return the line that stands for the findings that were set aside, if there are any."""
    count = len(summaries)
    return [f"{count} finding(s) may be due to the clock's jump: {each}" for each in summaries[:1]]


def evidence_time(view: RunView) -> EvidenceTime:
    """Return a function from an anomaly's events, entries and ``at_ns`` to the anomaly's time.

    That is when its evidence was complete, or the end of the run if it has none.
    """
    events_ns = {note.index: note.time_ns for note in view.history.notes}
    for op in view.history.ops:
        events_ns |= {op.index: op.begin_ns, op.end: op.closed_ns}

    def time_ns(events: Sequence[int], entries: Sequence[int], at_ns: int) -> int:
        times = [events_ns[index] for index in events if index in events_ns]
        if view.journal is not None:
            times += [view.store_ns(view.journal.entries[n].at_ms) for n in entries]
        return at_ns or max(times, default=view.history.end_ns)

    return time_ns
