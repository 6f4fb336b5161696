"""Tables for people, JSON for programs."""

from __future__ import annotations

__lazy_modules__ = ["ddq.ops.tables", "rich.console", "rich.text"]

import base64
import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields, is_dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import Any

from rich.console import Console
from rich.text import Text

from ddq.base.durations import exact_span_text, span_text
from ddq.base.visible import replace_hidden
from ddq.cli.common.exits import one_line
from ddq.client import Task
from ddq.ops.diagnosis.summaries import summarize
from ddq.ops.tables import GAP, table_lines

CELL_MAX_CHARS = 60
"""The most that a cell of a table shows of an error or a payload."""


def console() -> Console:
    """On stdout as it is now."""
    return Console(file=sys.stdout, highlight=False)


def say(text: str) -> None:
    """One line on stdout."""
    sys.stdout.write(f"{one_line(text)}\n")
    sys.stdout.flush()


def emit(document: Any) -> None:
    """One line of JSON on stdout, in ASCII, so that no locale can spoil it."""
    sys.stdout.write(json.dumps(document) + "\n")
    sys.stdout.flush()


def table(
    columns: Sequence[str], rows: Iterable[Sequence[str | int | None]], *, width_chars: int = 0
) -> None:
    """A table on stdout; a column whose name ends in ``>`` holds numbers.

    No value is cropped: a terminal that is too narrow gets a few lines for each row.

    Args:
        width_chars: the width that the table may take even if the terminal is narrower.
    """
    limit_chars = max(console().width, width_chars) if sys.stdout.isatty() else None
    _print(table_lines(columns, [[*map(_cell, row)] for row in rows], limit_chars))


def facts(pairs: Iterable[tuple[str, Any]]) -> None:
    """One fact a line on stdout."""
    rows = [(_cell(name), _cell(value)) for name, value in pairs]
    width_chars = max((name.cell_len for name, _ in rows), default=0)
    _print(
        Text.assemble((name.plain, "bold"), " " * (width_chars - name.cell_len), GAP, value)
        for name, value in rows
    )


def _cell(value: object) -> Text:
    # As Text: brackets in an id are not markup.
    return Text("" if value is None else escaped(str(value)))


def _print(lines: Iterable[Text]) -> None:
    """Print whole lines. The terminal wraps a long one, which can then still be copied."""
    output = console()
    for line in lines:
        output.print(line, soft_wrap=True)


def plain(value: Any) -> Any:
    """Any value of the client as JSON: times in ISO 8601, spans in seconds, enums by name."""
    if is_dataclass(value) and not isinstance(value, type):
        return {
            _key(spec.name, found): plain(found)
            for spec in fields(value)
            if not isinstance(found := getattr(value, spec.name), bytes)
        }
    if isinstance(value, datetime):
        return value.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, Mapping):
        return {key: plain(found) for key, found in value.items()}
    if isinstance(value, list | tuple):
        return [plain(found) for found in value]
    return value


def _key(name: str, value: Any) -> str:
    return f"{name}_s" if isinstance(value, timedelta) else name


def payload_fields(payload: bytes | None, *, utf8: bool, name: str = "payload") -> dict[str, str]:
    """A payload or result in a JSON object: ``NAME_base64``, or ``NAME`` where it is text."""
    if payload is None:
        return {}
    if utf8:
        try:
            return {name: payload.decode()}
        except UnicodeDecodeError:
            pass
    return {f"{name}_base64": base64.b64encode(payload).decode()}


def task_document(task: Task, *, utf8: bool) -> dict[str, Any]:
    """A task as JSON, without the fields of its result, which lists do not have."""
    document: dict[str, Any] = plain(task)
    for name in ("payload", "result", "result_status", "drop_cause"):
        document.pop(name, None)
    if task.payload and b'"series"' in task.payload:
        document["schedule"] = summarize(task.payload).schedule or None
    return document | payload_fields(task.payload, utf8=utf8)


def when(time: datetime | None) -> str:
    """A time for people, in their zone, with its offset and how far away it is.

    Without the offset it could not be compared with another machine's, and is two moments in the
    hour that the clocks are set back over.
    """
    if time is None:
        return "-"
    away = time - datetime.now(UTC)
    distance = f"in {span_text(away)}" if away > timedelta(0) else f"{span_text(-away)} ago"
    return f"{time.astimezone().isoformat(sep=' ', timespec='seconds')} ({distance})"


def setting_text(span: timedelta) -> str:
    """Return a duration that somebody has set, with nothing rounded away."""
    is_short = span < timedelta(seconds=10)
    return span_text(span) if is_short else exact_span_text(span // timedelta(milliseconds=1))


def tasks_text(count: int) -> str:
    """``1 task``, ``2 tasks``."""
    return f"{count} task" if count == 1 else f"{count} tasks"


def shortened(text: str) -> str:
    """The beginning of a text, for a cell of a table."""
    return text if len(text) <= CELL_MAX_CHARS else f"{text[:CELL_MAX_CHARS]}…"


def preview(payload: bytes | None) -> str:
    """The beginning of a payload for people."""
    if payload is None:
        return ""
    return shortened(payload_text(payload[: 4 * (CELL_MAX_CHARS + 1)]))


def payload_text(payload: bytes) -> str:
    """Return a payload as one line, with escapes for unprintable characters and invalid UTF-8."""
    return escaped(payload.decode(errors="backslashreplace"))


def escaped(text: str) -> str:
    """Return a text with escapes for its unprintable characters."""
    return replace_hidden(text, lambda char: ascii(char)[1:-1])
