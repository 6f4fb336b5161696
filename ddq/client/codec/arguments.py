"""Arguments of the wrong type are rejected here, by their names, before anything is sent."""

from __future__ import annotations

import reprlib
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import TypeVar

T = TypeVar("T")

SECONDS_MAX = 1_000_000_000
"""Later moments cannot be put into a request."""


def wrong_type(name: str, value: object, wanted: str) -> TypeError:
    """Build the error for an argument of the wrong type.

    Args:
        wanted: what to give instead of it, for example ``a timedelta``.
    """
    # A value may be as long as a payload.
    return TypeError(f"{name} is {reprlib.repr(value)}; give {wanted}")


def check_spans(spans: Mapping[str, timedelta | None], *, optional: bool = False) -> None:
    """Reject durations that are not timedeltas.

    Args:
        spans: by the names of the arguments.
        optional: whether None is allowed.

    Raises:
        TypeError: one of them is not a timedelta.
    """
    for name, span in spans.items():
        if not (isinstance(span, timedelta) or (optional and span is None)):
            raise wrong_type(name, span, "a timedelta")


def seconds(name: str, value: float) -> float:
    """Validate a number of seconds.

    Raises:
        TypeError: it is something else, for example a timedelta.
        ValueError: it is infinite, for example: a request has to say when it ends.
    """
    if not hasattr(value, "__float__"):
        raise wrong_type(name, value, "a number of seconds")
    number = float(value)
    if not abs(number) < SECONDS_MAX:
        raise ValueError(f"{name} is {number}; give less than {SECONDS_MAX:,} seconds")
    return number


def listed(name: str, value: str | Iterable[str]) -> list[str]:
    """Return one string or several as a list.

    Raises:
        TypeError: it is neither.
    """
    if isinstance(value, str):
        return [value]
    if not isinstance(value, Iterable):
        raise wrong_type(name, value, "a str or a list of str")
    return list(value)


def by_task_id(name: str, value: Mapping[str, T] | None) -> Mapping[str, T]:
    """Return a batch's values for single tasks.

    Raises:
        TypeError: it is no mapping.
    """
    if not isinstance(value, Mapping | None):
        raise wrong_type(name, value, "a dict with task ids as keys")
    return value or {}
