"""Durations and moments as people type and read them: 90s, 1h30m, 250ms; 2030-01-31T08:00:00Z."""

from __future__ import annotations

import contextlib
import re
from datetime import UTC, datetime, timedelta

_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))
_SPELLINGS = {
    604_800_000: "w wk wks week weeks",
    86_400_000: "d day days",
    3_600_000: "h hr hrs hour hours",
    60_000: "m min mins minute minutes",
    1_000: "s sec secs second seconds",
    1: "ms msec msecs millis millisecond milliseconds",
}
_UNITS_MS = {name: size_ms for size_ms, names in _SPELLINGS.items() for name in names.split()}
_CALENDAR_UNIT = re.compile(r"mo|mos|mon|mth|months?|y|yrs?|years?")
_PART = r"(\d+(?:\.\d+)?|\.\d+)\s*([A-Za-z]+)"
_DURATION = re.compile(rf"{_PART}(?:(?:,?\s+(?:and\s+)?|,)?{_PART})*")


def parse_duration(text: str) -> timedelta:
    """Return a duration such as ``90s``, ``5min``, ``1h 30m``, ``2H``, ``1w`` or ``90 seconds``.

    Raises:
        ValueError: the text is not a duration, is ambiguous, or is too long.
    """
    if text.strip() == "0":
        return timedelta(0)
    parts = re.findall(_PART, text) if _DURATION.fullmatch(text.strip()) else []
    units = [unit.lower() for _, unit in parts]
    if any(map(_CALENDAR_UNIT.fullmatch, units)):
        raise ValueError(
            f"invalid duration {text!r}: months and years vary in length; give days, such as 30d"
        )
    if not parts or not all(unit in _UNITS_MS for unit in units):
        raise ValueError(
            f"invalid duration {text!r}; expected a number with a unit, for example 250ms, 90s, "
            "1h30m or 2d"
        )
    # An M directly after hours, as in 1H30M, can only mean minutes.
    for (_, unit), before in zip(parts, ["", *units], strict=False):
        if unit == "M" and not before.startswith("h"):
            raise ValueError(
                f"ambiguous duration {text!r}: M may mean minutes or months; write min for "
                "minutes, or give days, such as 30d"
            )
    try:
        return timedelta(
            milliseconds=sum(float(number) * _UNITS_MS[unit.lower()] for number, unit in parts)
        )
    except OverflowError:
        raise ValueError(f"duration {text!r} is too long; give a shorter one") from None


def parse_ms(text: str) -> int:
    """Return the milliseconds in a whole number of them, or in a duration with a unit.

    Raises:
        ValueError: the text is neither.
    """
    with contextlib.suppress(ValueError):
        return int(text)
    total_ms, rest = divmod(parse_duration(text), timedelta(milliseconds=1))
    if rest:
        raise ValueError(f"duration {text!r} is not a whole number of ms; round it")
    return total_ms


def span_text(span: timedelta) -> str:
    """``1h30m``, to the millisecond below ten seconds and to the second above."""
    total_ms = round(span.total_seconds() * 1_000)
    if total_ms < 0:
        return f"-{span_text(-span)}"
    if total_ms < 1_000:
        return f"{total_ms}ms"
    if total_ms < 10_000:
        return f"{total_ms / 1_000:g}s"
    left_s = total_ms // 1_000
    parts = []
    for unit, size_s in (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)):
        count, left_s = divmod(left_s, size_s)
        if count:
            parts.append(f"{count}{unit}")
    # Two parts say enough: 3d4h, not 3d4h12m55s.
    return "".join(parts[:2])


def exact_span_text(span_ms: int) -> str:
    """``1h30m250ms``: nothing left out, so that it can be typed again; ``0s`` for nothing."""
    if span_ms < 0:
        return f"-{exact_span_text(-span_ms)}"
    parts = []
    for unit, size_ms in _UNITS:
        count, span_ms = divmod(span_ms, size_ms)
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts) or "0s"


def moment_text(ms: int) -> str:
    """Milliseconds since 1970 in ISO 8601, in UTC; as they are where no calendar has them."""
    try:
        moment = datetime.fromtimestamp(ms / 1_000, UTC)
    except (OverflowError, ValueError, OSError):
        return f"{ms} ms since 1970"
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
