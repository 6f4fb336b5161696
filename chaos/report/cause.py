"""Collects the errors of calls and the log lines around an anomaly, on the history's clock."""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from chaos.checker.crashes import ON_PURPOSE
from chaos.checker.facts.availability import served
from chaos.checker.judge import Judgement
from chaos.checker.view import MS, RunView, seconds
from chaos.history.callers import caller_of
from chaos.history.logs import LogLine, printable
from chaos.history.reader import Op
from chaos.report.failure import anomalies_in_order

BEFORE_NS, AFTER_NS = 3_000 * MS, 1_000 * MS
REPORT_MAX_COUNT, TERMINAL_MAX_COUNT = 150, 12
_SIDE_MAX_COUNT = 2_000
"""Only this many clues on each side of an anomaly are ranked, in case a process floods its log."""
_TEXT_MAX_LENGTH = 400
_TERMINAL_MAX_LENGTH = 180
_STAMP = re.compile(r"^(\d{4}-\d\d-\d\d[T ]\S+|\d+:[A-Z] \d\d \w{3} \d{4} \S+) ")
_TASK = re.compile(r" [\w-]+/[\w-]+(?=: )")
"""The same error of another task is no further clue."""
_GRAVE = re.compile(r"ERROR |CRITICAL |harness: |# \+(sdown|odown|switch-master)|INFO ddq\.node")
_ROUTINE = re.compile(r"INFO |DEBUG |[*.-] |\s|.*on purpose|.* failed in attempt |Traceback ")

INVOLVED, GRAVE, NOTABLE, ROUTINE = range(4)
"""The ranks of clues. If there are too many clues, the lower ranks are kept."""


class Clue(NamedTuple):
    """The error of a call, or a line of a log."""

    at_ns: int
    source: str
    text: str
    rank: int


class Clues:
    """All clues of a run."""

    def __init__(self, view: RunView) -> None:
        self._view = view
        self._by_event: dict[int, list[Op]] = {}
        for op in view.history.ops:
            for event in (op.index, op.end):
                self._by_event.setdefault(event, []).append(op)
        unserved = (_of_call(op, NOTABLE) for op in view.history.ops if served(op) is False)
        self._every = sorted([*unserved, *_of_logs(view)], key=_time_ns)

    def around(self, anomaly: Mapping[str, Any], at_ns: int, count: int) -> list[Clue]:
        """Return at most ``count`` clues of an anomaly by time, and each repeated text once."""
        view = self._view
        witnesses = [op for event in anomaly["events"] for op in self._by_event.get(event, ())]
        case = view.grouped.cases.get((anomaly["topic"], anomaly["task"]))
        calls = (*witnesses, *(case.all_ops() if case else ()))
        own = [_of_call(op, INVOLVED) for op in calls if op.error]
        own += self._of_application(anomaly["task"])
        until_ns = at_ns
        if anomaly["lost_lineage"]:
            # The evidence of a lost write can precede the failover that loses it.
            later = (each for each in view.timeline.failovers_ns if each >= at_ns)
            until_ns = next(later, at_ns)
        since_ns = min([at_ns, *(op.begin_ns for op in witnesses)])
        first = bisect_left(self._every, since_ns - BEFORE_NS, key=_time_ns)
        last = bisect_right(self._every, until_ns + AFTER_NS, key=_time_ns)
        middle = bisect_left(self._every, at_ns, key=_time_ns)
        first, last = max(first, middle - _SIDE_MAX_COUNT), min(last, middle + _SIDE_MAX_COUNT)
        near = sorted(self._every[first:last], key=lambda c: (c.rank, abs(c.at_ns - at_ns)))
        kept = [*_distinct(own)][: count // 2]
        return sorted([*_distinct([*kept, *near])][:count], key=_time_ns)

    def _of_application(self, task: str) -> Iterator[Clue]:
        view = self._view
        for at_ms, process, text in view.application.troubles[task] if view.application else ():
            yield Clue(round((at_ms - view.run.wall_ms) * MS), process, text, INVOLVED)


def first_clues(judgement: Judgement) -> list[str]:
    """Return lines for the terminal about the first anomaly; none if there is no clue."""
    for at_ns, anomaly in anomalies_in_order(judgement)[:1]:
        if clues := Clues(judgement.view).around(anomaly, at_ns, TERMINAL_MAX_COUNT):
            lines = (f"  {seconds(each.at_ns):>9} {each.source}: {each.text}" for each in clues)
            shown = (printable(line[:_TERMINAL_MAX_LENGTH]) for line in lines)
            return ["errors and log lines around it:", *shown]
    return []


def _time_ns(clue: Clue) -> int:
    return clue.at_ns


def _of_call(op: Op, rank: int) -> Clue:
    how = "has an unknown outcome" if op.outcome == "info" else "was rejected"
    text = ": ".join(filter(None, (f"{op.op} {how}", op.error, op.message)))
    return Clue(op.closed_ns, caller_of(op.process), text, rank)


def _of_logs(view: RunView) -> Iterator[Clue]:
    for lines in view.logs.values():
        for line in _without_planned_errors(lines):
            if line.at_ns is not None:
                text = _STAMP.sub("", line.text[:_TEXT_MAX_LENGTH])
                rank = GRAVE if _GRAVE.match(text) else ROUTINE if _ROUTINE.match(text) else NOTABLE
                yield Clue(line.at_ns, line.process, text, rank)


def _without_planned_errors(lines: Iterable[LogLine]) -> list[LogLine]:
    """Leave out the tracebacks of the handlers that fail on purpose."""
    kept: list[LogLine] = []
    for line in lines:
        if ON_PURPOSE.match(line.text):
            while kept and kept[-1].text.startswith((" ", "Traceback ")):
                kept.pop()
        else:
            kept.append(line)
    return kept


def _distinct(clues: Iterable[Clue]) -> Iterator[Clue]:
    """Yield the first clue of each text, so that a repeated error does not crowd out the others."""
    seen = set()
    for clue in clues:
        if (text := _TASK.sub("", clue.text)) not in seen:
            seen.add(text)
            yield clue
