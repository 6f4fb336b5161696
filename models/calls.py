"""What a shard reads in a payload: which function it calls, and whether a schedule made it.

A *call* is a payload that is a JSON object with the string "function". All other payloads are
opaque. An *occurrence* is a call that workers enqueue again and again until it is due. A *series*
is a call that its worker schedules again after each run.
"""

from __future__ import annotations

import json
import re

_OCCURRENCE = re.compile(rb'\{"function":".*,"arguments":\{\},"occurrence":"[^"]+"\}', re.DOTALL)
_SERIES = re.compile(rb'\{"function":"(?:[^"\\]|\\.)*@series","series":\{.*?\},"arguments":')


def function_of(content: bytes) -> str | None:
    """Return the name of the function that a payload calls, or None if the payload is no call."""
    try:
        call = json.loads(content.decode())
    except ValueError:
        return None
    name = call.get("function") if isinstance(call, dict) else None
    return name if isinstance(name, str) else None


def is_occurrence(content: bytes) -> bool:
    """Return whether a payload is an occurrence, as ddq/app/recurring.py writes it."""
    return _OCCURRENCE.fullmatch(content) is not None


def series_rule(content: bytes) -> bytes | None:
    """Return the function and rule of a series as ddq/app/series.py writes it, or else None.

    The dead letter of a failed run, which has the key "failed", is no series.
    """
    found = _SERIES.search(content)  # the headers come first
    if found is None or (function_of(content) and "failed" in json.loads(content)):
        return None
    return found[0]
