"""Finds the exits and tracebacks in a run's logs that no fault explains.

A restart hides a crash from every other check, because ddq is built to survive one. Only these are
explained:

- an exit at a failpoint, and a guard's exit on the harness's SIGKILL;
- a process that gives up its start during or soon after a fault, because the store or the server is
  away, or because the fault has given the store an unsafe setting;
- the known crash of a Sentinel (chaos/sentinel_crash.py), during or soon after a fault that takes
  a data node away. Without such a fault, ddq's guards and procedures must prevent that crash;
- the error of a handler that fails on purpose;
- gRPC's late report to the event loop of a worker that has stopped (ddq/client/rpc/channel.py).
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from chaos.checker.facts.timeline import Timeline
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import MS, RunView
from chaos.history.logs import LogLine, Logs, printable
from chaos.log_notes import NO_GUARD
from chaos.sentinel_crash import TAKES_A_NODE_AWAY, is_known_crash

ID = "CRASH"
NAME = "no crash"
SENTENCE = (
    "No server, scheduler, guard or worker exits or logs a traceback, unless a fault explains it."
)

_EXIT = re.compile(
    r"^harness: the process exited with status (?P<own>-?\d+)"
    r"|the guard of this data node exited with status (?P<guard>-?\d+)"
    r"|(ended with exit status (?P<child>\d+)|was killed by [\w ]+); starting a replacement"
    r"|was killed by SIG(SEGV|ABRT|BUS|ILL|FPE)"
)
"""The harness writes the first form, a guard's keeper the second, and a parent process the rest."""
_TRACEBACK = "Traceback (most recent call last):"
_FATAL = re.compile(
    rf"^Fatal Python error: .*|^{NO_GUARD}|\w+ [\d.]+ crashed by signal.*|=== ASSERTION FAILED ==="
)
_FATAL_WORDS = ("Fatal Python", NO_GUARD, "crashed by", "ASSERTION")
"""A search for these words is much quicker than the pattern."""
ON_PURPOSE = re.compile(r"^\w+Error: (.* fails on purpose|asked to stop)$")
_LOOP_CLOSED = "RuntimeError: Event loop is closed"
_OF_GRPC = "handle: <Handle PollerCompletionQueue._handle_events("
_NO_STORE = re.compile(r"the store at .* (cannot be used|could lose confirmed writes)")
_OF_DATA_NODES = re.compile(r"(master|replica)(-host)?|all-hosts")
_UNAVAILABLE_STATUS = "5"
_MARGIN = " |+"
"""An exception group draws these characters in front of its tracebacks."""
_FRAME = ('File "', "[Previous line")
_LAST_WORDS_COUNT = 20
_TEXT_MAX_LENGTH = 300


def check(view: RunView) -> Found:
    """Return an anomaly for each distinct crash of each process."""
    found = list(crashes_in(view.logs, view.timeline, view.bounds.recovery_limit_ms))
    return Found(found, looked_at=len(view.logs))


def crashes_in(logs: Logs, timeline: Timeline, recovery_ms: int = 0) -> Iterator[Anomaly]:
    """Yield the crashes that the faults of a timeline do not explain.

    Args:
        recovery_ms: for how long after a fault the store may be away.
    """
    for lines in logs.values():
        crashes: dict[str, list[LogLine]] = {}
        for line, what in (*_tracebacks(lines), *_exits(lines, timeline, recovery_ms)):
            if not _has_lost_old_master(lines, line, timeline, recovery_ms):
                crashes.setdefault(printable(what[:_TEXT_MAX_LENGTH]), []).append(line)
        for what, (first, *others) in crashes.items():
            again = f", {len(others) + 1} times" if others else ""
            summary = f"{first.process} {what} ({first.file}, line {first.number}){again}"
            yield Anomaly(ID, summary, at_ns=first.at_ns or 0)


def _has_lost_old_master(
    lines: Sequence[LogLine], line: LogLine, timeline: Timeline, recovery_ms: int
) -> bool:
    """Return whether a line reports a Sentinel's known crash, and a fault explains that crash."""
    if line.at_ns is None or "crashed by signal" not in line.text:
        return False
    faults = [
        window
        for window in timeline.windows
        if window.kind in TAKES_A_NODE_AWAY and _OF_DATA_NODES.fullmatch(window.target)
    ]
    near_faults = replace(timeline, windows=faults).quiet(recovery_ms * MS)
    report = (each.text for each in lines if each.number > line.number)
    return near_faults.troubled(line.at_ns, line.at_ns) and is_known_crash(report)


def _tracebacks(lines: Sequence[LogLine]) -> Iterator[tuple[LogLine, str]]:
    for position, line in enumerate(lines):
        if any(word in line.text for word in _FATAL_WORDS) and (fatal := _FATAL.search(line.text)):
            yield line, f"logged: {fatal[0]}"
        elif _TRACEBACK in line.text and line.text.startswith("{"):
            yield from _tracebacks(_unpacked(line))
        elif line.text.endswith(_TRACEBACK):
            error = _error(lines, position)
            before = lines[position - 1].text if position else ""
            is_late_report = error == _LOOP_CLOSED and before.startswith(_OF_GRPC)
            if not (is_late_report or ON_PURPOSE.match(error)):
                yield line, f"logged a traceback: {error}"


def _unpacked(line: LogLine) -> list[LogLine]:
    """Return the lines of the texts in an event of a JSON log."""
    try:
        texts = [each for each in json.loads(line.text).values() if isinstance(each, str)]
    except ValueError:
        texts = [_TRACEBACK]
    return [line._replace(text=each) for text in texts for each in text.splitlines() if each]


def _error(lines: Sequence[LogLine], position: int) -> str:
    """Return the line that names the exception of the traceback at this position."""
    header = lines[position].text
    indent = len(header) - len(header.lstrip(_MARGIN))
    for following in range(position + 1, len(lines)):
        whole = lines[following].text
        text = whole.lstrip(_MARGIN)
        if len(whole) - len(text) <= indent and not text.startswith(_FRAME):
            return text
    return "its end is missing"


def _exits(
    lines: Sequence[LogLine], timeline: Timeline, recovery_ms: int
) -> Iterator[tuple[LogLine, str]]:
    near_faults = timeline.quiet(recovery_ms * MS)
    killed_guards = Counter(
        re.findall(r"node (\w+), signal SIGKILL", " ".join(w.detail for w in timeline.windows))
    )
    start = 0
    for position, line in enumerate(lines):
        if "exit" not in line.text and "killed" not in line.text:
            continue
        if (found := _EXIT.search(line.text)) is None:
            continue
        last_words = lines[max(start, position - _LAST_WORDS_COUNT) : position]
        start = position + 1
        if found["guard"]:
            killed_guards[line.process] -= found["guard"] == "-9"
            if found["guard"] != "-9" or killed_guards[line.process] < 0:
                yield line, f"lost its guard, which exited with status {found['guard']}"
            continue
        if last_words and last_words[-1].text.startswith("FAILPOINT "):
            continue
        has_given_up = found["child"] == _UNAVAILABLE_STATUS or (
            found["own"] == _UNAVAILABLE_STATUS
            and any(_NO_STORE.search(each.text) for each in last_words)
        )
        if has_given_up and (line.at_ns is None or near_faults.troubled(line.at_ns, line.at_ns)):
            continue
        child = f"lost a child, which {found[0].partition(';')[0]}"
        yield line, f"exited with status {found['own']}" if found["own"] else child
