"""Decide when a value may arrive as its base class, as a rendered template does as a str."""

import dataclasses
import itertools
import sys
from collections import UserList, deque
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from datetime import datetime, time, timedelta
from numbers import Integral
from typing import Any

from ddq.app.arguments.structure import SCALARS, parts, rebuilt
from ddq.app.arguments.table_rows import is_table_row, with_expired_fields

_CONTAINERS = (dict, list, tuple, set, frozenset, deque)

Copies = dict[int, Iterator[Any]]
"""An unread copy of each iterator among the arguments, by the id of the original."""


def class_of(value: object) -> type:
    """Return the value's class. freezegun's FakeDatetime and FakeDate count as the real ones."""
    kind = type(value)
    return kind.__bases__[0] if kind.__module__ == "freezegun.api" else kind


def is_plain(kind: type) -> bool:
    """Return whether a class is a scalar or container of the standard library."""
    package = kind.__module__.partition(".")[0]
    # make_dataclass puts its classes into the module `types`.
    return package in sys.stdlib_module_names and not dataclasses.is_dataclass(kind)


def is_reduced(value: Any, result: Any) -> bool:
    """Return whether ``result`` is of a base class of ``value``."""
    return class_of(value) is not class_of(result) and isinstance(value, type(result))


def may_reduce(value: Any, result: Any) -> bool:
    """Return whether ``result`` is of a plain base class of ``value``, and stands for it fully.

    The caller compares the parts of a container.
    """
    if not (is_reduced(value, result) and is_plain(type(result))) or has_months(value):
        return False
    for kind in _CONTAINERS:
        if isinstance(result, kind):
            # The items of Django's QueryDict, for example, are only the last value of each key.
            return bool(value == _copy_as(kind, value) or value == result)
    # In the hour that daylight saving repeats, times in different zones are never equal.
    return bool(value == result) or (
        isinstance(result, datetime | time) and value.isoformat() == result.isoformat()
    )


def with_keys_of(value: dict[Any, Any], result: dict[Any, Any]) -> dict[Any, Any]:
    """Return ``value`` with each key that ``result`` holds in its plain form replaced by that."""
    twins = {key: key for key in result}
    plain = {key: twins[key] for key in value if key in twins and may_reduce(key, twins[key])}
    return {plain.get(key, key): each for key, each in value.items()} if plain else value


def has_months(value: object) -> bool:
    """Return whether a timedelta counts months or years, which pendulum equates with fixed days."""
    if not isinstance(value, timedelta) or hasattr(value, "start"):  # an Interval is exact
        return False
    return bool(getattr(value, "months", 0) or getattr(value, "years", 0))


def is_multi_dict(value: object) -> bool:
    """Return whether a dict can hold several values per key, as Django's QueryDict does."""
    return isinstance(value, dict) and hasattr(type(value), "lists")


def readable(value: Any, copies: Copies) -> Any:
    """Replace the parts of a value that pydantic would misread by plain ones.

    pydantic reads a container from the storage of its base class, which is empty in Django's
    ErrorList, and a numpy integer through a float. A value without such parts is returned itself.
    """
    if type(value) in SCALARS:
        return value
    if type(value).__module__ in {"builtins", "itertools"} and isinstance(value, Iterator):
        items, copies[id(value)] = itertools.tee(value)
        return (readable(each, copies) for each in items)
    if isinstance(value, Integral) and not issubclass(type(value), int):
        return value if float(value) == int(value) else int(value)
    kind = next((each for each in _CONTAINERS if issubclass(type(value), each)), None)
    plain = value = with_expired_fields(value) if kind is None and is_table_row(value) else value
    if kind is not None and type(value) is not kind and _hides_items(value, kind):
        return readable(_copy_as(kind, value), copies)
    if kind in {dict, list, tuple} and (shown := _as_indexed(kind, value)) is not value:
        return readable(shown, copies)
    if kind is None and isinstance(value, Mapping):
        plain = dict(value)
    elif isinstance(value, ValuesView | ItemsView | UserList) or _is_int_array(value):
        plain = list(value)
    changes = {
        name: changed
        for name, part in (parts(plain) or {}).items()
        if (changed := readable(part, copies)) is not part
    }
    if not changes:
        return value
    if kind is not None and not is_plain(type(value)) and not hasattr(value, "_make"):
        plain = _copy_as(kind, value)  # a subclass may be immutable, or need other arguments
    return rebuilt(plain, changes)


def _is_int_array(value: Any) -> bool:
    return type(value).__name__ == "ndarray" and value.ndim > 0 and value.dtype.kind in "iu"


def _hides_items(value: Any, kind: Any) -> bool:
    shown, stored = list(iter(value)), list(kind.__iter__(value))
    if kind in {dict, set, frozenset}:
        return set(shown) != set(stored)
    return list(map(id, shown)) != list(map(id, stored))


def _as_indexed(kind: Any, value: Any) -> Any:
    """Return a plain copy if ``value[key]`` gives other scalars than are stored, else ``value``."""
    if type(value).__getitem__ is kind.__getitem__ or is_multi_dict(value):
        return value
    stored = dict(dict.items(value) if kind is dict else enumerate(value))
    try:
        shown = {key: value[key] for key in stored}
    except (LookupError, TypeError):  # the class is indexed by something else
        return value
    changes = {
        key: each for key, each in shown.items() if type(each) in SCALARS and each != stored[key]
    }
    if not changes:
        return value
    return stored | changes if kind is dict else kind((stored | changes).values())


def _copy_as(kind: Any, value: Any) -> Any:
    return kind(value.items() if kind is dict else iter(value))
