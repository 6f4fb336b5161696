"""Values as the pages show them.

What comes from tasks is hostile: it is bounded and made visible here, and escaped by the templates.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from ddq.base.durations import exact_span_text, span_text
from ddq.base.visible import replace_hidden
from ddq.client.results import drop_text
from ddq.ops.console.series import Sample, rates
from ddq.ops.diagnosis.summaries import has_expired, latest_note

PAYLOAD_SHOWN_MAX_BYTES = 8_192
JSON_SHOWN_MAX_CHARS = 65_536
"""JSON that would be longer with a line for each value is shown as it was sent: lists in lists can
make 7 MB of 8 KiB."""
TEXT_SHOWN_MAX_CHARS = 2_048
_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|\[\s*\]|\{\s*\}|[^\s"\[\]{},:]+|\S')
_HEX_SHOWN_MAX_BYTES = 1_024
_HEX_LINE_BYTES = 16
_SPARK_WIDTH, _SPARK_HEIGHT = 96, 20
_SPARK_SPAN_MIN_S = 300.0


def visible(text: str, *, multiline: bool = False) -> str:
    """Return text with an escape for each character that could hide or reorder a part of it."""
    kept = "\n\t" if multiline else ""
    return replace_hidden(text, lambda char: f"\\u{{{ord(char):x}}}", kept=kept)


def shortened(text: str, most_chars: int = TEXT_SHOWN_MAX_CHARS) -> str:
    """The beginning of a text, on one line, with an ellipsis if there is more."""
    return visible(text[:most_chars]) + ("…" if len(text) > most_chars else "")


@dataclass(frozen=True, slots=True)
class Payload:
    """The part of a payload that is shown.

    Attributes:
        form: JSON, text or binary.
    """

    form: str
    text: str
    shown_bytes: int
    size_bytes: int


def payload(data: bytes) -> Payload:
    """A payload as text where it is some, else in hexadecimal; at most 8 KiB of it."""
    head = data[:PAYLOAD_SHOWN_MAX_BYTES]
    try:
        # The cut may go through a character; what comes before it decides.
        text = head.decode() if len(head) == len(data) else head.decode(errors="strict")
    except UnicodeDecodeError as error:
        if len(head) == len(data) or error.start < len(head) - 3:
            head = data[:_HEX_SHOWN_MAX_BYTES]
            return Payload("binary", _hex(head), len(head), len(data))
        head = head[: error.start]
        text = head.decode()
    if len(head) == len(data) and text.lstrip()[:1] in {"{", "["}:
        try:
            text = _indented(text)
        except (ValueError, RecursionError):
            pass
        else:
            return Payload("JSON", visible(text, multiline=True), len(head), len(data))
    return Payload("text", visible(text, multiline=True), len(head), len(data))


def _indented(text: str) -> str:
    """Put each JSON value on its own line, unless that gets too long.

    Only white space changes: parsing and writing would round numbers and drop duplicate keys.

    Raises:
        ValueError, RecursionError: it is not JSON, or is nested too deeply.
    """
    json.loads(text, parse_int=str)
    parts, size_chars, depth = [], 0, 0
    for piece in _JSON_TOKEN.findall(text):
        if piece in {"]", "}"}:
            depth -= 1
            part = "\n" + "  " * depth + piece
        elif piece in {"[", "{", ","}:
            depth += piece != ","
            part = piece + "\n" + "  " * depth
        else:
            part = ": " if piece == ":" else piece
        parts.append(part)
        size_chars += len(part)
        if size_chars > JSON_SHOWN_MAX_CHARS:
            return text
    return "".join(parts)


def _hex(data: bytes) -> str:
    lines = []
    for at in range(0, len(data), _HEX_LINE_BYTES):
        part = data[at : at + _HEX_LINE_BYTES]
        shown = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in part)
        lines.append(f"{at:06x}  {part.hex(' '):<{3 * _HEX_LINE_BYTES}} {shown}")
    return "\n".join(lines)


def count(value: int) -> str:
    """1,234,567."""
    return f"{value:,}"


def size(value: int) -> str:
    """Bytes, in the unit that has one to three digits."""
    number = float(value)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if number < 1_024 or unit == "GiB":
            return f"{number:,.0f} {unit}" if unit == "B" else f"{number:,.1f} {unit}"
        number /= 1_024
    raise AssertionError("unreachable")


def moment(value: datetime | None) -> str:
    """Return a time to the second, with its zone."""
    return "" if value is None else f"{value.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def relative(value: datetime | None) -> str:
    """``in 5m3s`` or ``5m3s ago``."""
    if value is None:
        return ""
    left = value - datetime.now(UTC)
    if abs(left) < timedelta(seconds=1):
        return "now"
    return f"in {span(left)}" if left > timedelta() else f"{span(-left)} ago"


def span(value: timedelta | None) -> str:
    """A duration without the fractions that change too fast to be read."""
    if value is None:
        return ""
    if value >= timedelta(seconds=10):
        value = timedelta(seconds=round(value.total_seconds()))
    elif value >= timedelta(seconds=1):
        value = timedelta(seconds=round(value.total_seconds(), 1))
    return span_text(value)


def exact_span(value: timedelta) -> str:
    """Return a duration that somebody has set, with nothing rounded away."""
    return exact_span_text(value // timedelta(milliseconds=1))


def spark(samples: Sequence[Sample]) -> str:
    """The points of a line of ready tasks over the last hour; empty: there is nothing to draw."""
    top = max((sample.ready for sample in samples), default=0)
    if len(samples) < 2 or not top:
        return ""
    end_s = samples[-1].at_s
    span_s = max(end_s - samples[0].at_s, _SPARK_SPAN_MIN_S)
    return " ".join(
        f"{_SPARK_WIDTH * (1 - (end_s - sample.at_s) / span_s):.1f},"
        f"{(_SPARK_HEIGHT - 2) * (1 - sample.ready / top) + 1:.1f}"
        for sample in samples
    )


def chart_data(samples: Sequence[Sample]) -> str:
    """Return the columns of the charts as JSON.

    They are time, scheduled, ready, leased, dead, lateness, and the rates of Sample.totals.
    """
    columns: list[list[Any]] = [
        [round(sample.at_s, 1) for sample in samples],
        [sample.scheduled for sample in samples],
        [sample.ready for sample in samples],
        [sample.leased for sample in samples],
        [sample.dead for sample in samples],
        [sample.late_s for sample in samples],
        *(rates(samples, total) for total in range(3)),
    ]
    return json.dumps(columns, separators=(",", ":"))


FILTERS = {
    function.__name__: function
    for function in (
        visible, shortened, count, size, moment, relative, span, exact_span,
        spark, chart_data, has_expired, latest_note, drop_text,
    )
}  # fmt: skip
