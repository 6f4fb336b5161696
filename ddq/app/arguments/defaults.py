"""Leave out an argument that is its parameter's default, if the call is rejected with it."""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from datetime import date, timedelta
from decimal import Decimal
from typing import Any


def is_default(value: Any, default: Any) -> bool:
    """Return whether a value is the default itself, or a copy of a default of a standard type."""
    # Not a plain ==, for which 0 is False, and which fails for an array or loads a lazy object.
    kind = type(default)
    if value is default or type(value) is not kind:
        return value is default
    if kind in {float, Decimal}:
        return repr(value) == repr(default)  # NaN does not equal itself
    if kind in {list, tuple}:
        return len(value) == len(default) and all(map(is_default, value, default))
    if kind in {dict, set, frozenset}:
        return not value and not default
    return kind in {int, str, bytes, date, timedelta} and bool(value == default)


def without_rejected[R](
    convert: Callable[[dict[str, Any]], R], arguments: Mapping[str, Any], defaults: Sequence[str]
) -> R:
    """Convert the arguments without those of the named defaults for which ``convert`` raises."""

    def without(names: set[str]) -> R:
        return convert({name: each for name, each in arguments.items() if name not in names})

    omitted = set(defaults)
    result = without(omitted)
    # A valid default stays, as in any other call: a deploy may change it before the task runs.
    for name in defaults:
        with contextlib.suppress(Exception):  # a validator may raise anything for None
            result = without(omitted - {name})
            omitted.remove(name)
    return result
