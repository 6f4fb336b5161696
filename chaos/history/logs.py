"""Reads the logs of a run's processes, and puts their lines on the history's clock.

A log's own times do not suffice: a worker logs none, and a fault can shift a process's clock. So
the harness notes the size of each log ten times a second (chaos/runner/monitors/logs.py). A line's
own time counts only if it agrees with those notes.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from datetime import datetime
from typing import NamedTuple

import msgspec

from chaos.history.operations import Value
from chaos.history.reader import BadHistoryError, decoded_lines
from chaos.history.run_folder import Run

_MS = 1_000_000
_STAMP_MAX_LENGTH = 48
_MINUTE_MS = 60_000
_IN_MINUTE = re.compile(r"\d\d:\d\d:(\d\d)[.,](\d{3})")
_UTC = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z")


class Growth(Value):
    """The sizes of the logs that have grown between two readings of the machine's wall clock."""

    since_ms: int
    until_ms: int
    sizes: dict[str, int]


class LogLine(NamedTuple):
    """One line.

    Attributes:
        at_ns: the history's time; None if it is unknown.
        file: the log's path within the run's folder.
        number: the line's number in that file.
    """

    at_ns: int | None
    file: str
    number: int
    text: str

    @property
    def process(self) -> str:
        """Return the name of the process that wrote the line."""
        return self.file.rpartition("/")[2].removesuffix(".log")


Logs = dict[str, list[LogLine]]
"""The lines of each log, by the log's path within the run's folder."""


def printable(text: str) -> str:
    """Return a log's text without the characters that would control a terminal."""
    return "".join(char if char.isprintable() else " " for char in text)


def missing_logs(run: Run) -> list[str]:
    """Return a problem for each log that is shorter than the harness last saw it."""
    sizes = run.log_sizes()
    noted = {name: size for each in _growths(run) for name, size in each.sizes.items()}
    return [
        f"{name} is missing or cut short, and may hide a crash; copy the whole folder again"
        for name, size in noted.items()
        if sizes.get(name, 0) < size
    ]


def _growths(run: Run) -> list[Growth]:
    if not run.log_times.exists():
        return []
    return [each for _, each in decoded_lines(run.log_times, msgspec.json.Decoder(Growth), [])]


def read_logs(run: Run, wall_ms: int) -> Logs:
    """Read the logs of ddq's processes, of the store and of the application.

    Args:
        wall_ms: the wall clock at the start of the history.

    Raises:
        BadHistoryError: a file cannot be read.
    """
    growths, logs = _growths(run), {}
    for name in sorted(run.log_sizes()):
        try:
            content = (run.folder / name).read_bytes()
        except OSError as error:
            raise BadHistoryError(f"{run.folder / name}: {error.strerror}") from None
        own = [each for each in growths if name in each.sizes]
        logs[name] = list(_lines(name, content, own, wall_ms))
    return logs


def _lines(name: str, content: bytes, growths: list[Growth], wall_ms: int) -> Iterator[LogLine]:
    sizes, offset = [each.sizes[name] for each in growths], 0
    at_ms: int | None = None
    for number, raw in enumerate(content.split(b"\n"), 1):
        text = raw.decode(errors="replace").rstrip()
        if (position := bisect_right(sizes, offset)) < len(growths):
            at_ms = _within(growths[position], text, at_ms)
        elif stamp := _UTC.search(text, 0, _STAMP_MAX_LENGTH):
            at_ms = _utc_ms(stamp[0]) or at_ms
        offset += len(raw) + 1
        if text:
            yield LogLine(None if at_ms is None else (at_ms - wall_ms) * _MS, name, number, text)


def _within(growth: Growth, text: str, previous_ms: int | None) -> int:
    """Return the time of a line that was written during a growth, never before the last line's."""
    since_ms = max(growth.since_ms, previous_ms or 0)
    if stamp := _IN_MINUTE.search(text, 0, _STAMP_MAX_LENGTH):
        # The seconds of a time are the same in every time zone.
        own_ms = growth.until_ms - (growth.until_ms - int(stamp[1] + stamp[2])) % _MINUTE_MS
        return max(since_ms, own_ms)
    return since_ms


def _utc_ms(stamp: str) -> int | None:
    try:
        return int(datetime.fromisoformat(stamp).timestamp() * 1_000)
    except ValueError:
        return None
