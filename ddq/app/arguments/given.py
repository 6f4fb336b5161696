"""Make sure that pydantic reads the given values as their owner does, and loses nothing of them."""

from collections import Counter, OrderedDict, UserList, defaultdict
from collections.abc import ItemsView, Iterable, Iterator, Mapping, ValuesView
from datetime import datetime, time, timedelta
from enum import Enum
from numbers import Integral
from typing import Any

from pydantic import BaseModel

from ddq.app.arguments.members import originals
from ddq.app.arguments.rejections import RejectedError, class_error, is_plain, value_error
from ddq.app.arguments.structure import (
    CONTAINERS,
    SCALARS,
    FrozenDict,
    Replay,
    changed_parts,
    parts,
    rebuilt,
)
from ddq.app.arguments.table_rows import is_table, with_expired_fields

_READ_RIGHTLY = SCALARS | {*CONTAINERS, FrozenDict, OrderedDict, defaultdict, timedelta}


def may_be_misread(kind: type) -> bool:
    """Return whether values of this class need ``readable``."""
    if kind in _READ_RIGHTLY or issubclass(kind, (str, Enum, BaseModel)):
        return is_table(kind)
    return issubclass(kind, (Iterable, Integral, timedelta))


def readable(value: Any) -> Any:
    """Replace the parts of a value that pydantic would misread or use up, or raise RejectedError.

    pydantic reads a container from the storage of its base class, which is empty in Django's
    ErrorList, and a numpy integer through a float. A value without such parts is returned itself.
    """
    own = type(value)
    if issubclass(own, Iterator):
        return Replay(readable(list(value)))
    if not issubclass(own, int) and issubclass(own, Integral):
        return value if float(value) == int(value) else int(value)
    if issubclass(own, timedelta) and _has_months(value):
        raise RejectedError("a timedelta has no months or years; give the duration in days")
    if issubclass(own, Mapping) and own is not dict:
        _reject_repeated_keys(value)
    kind = next((each for each in CONTAINERS if issubclass(own, each)), None)
    if kind not in {None, own} and (shown := _as_shown(kind, value)) is not value:
        return readable(shown)
    plain = value = with_expired_fields(value) if is_table(own) else value
    if kind is None and isinstance(value, Mapping):
        plain = dict(value)
    elif isinstance(value, ValuesView | ItemsView | UserList) or _is_int_array(value):
        plain = list(value)
    if not (changes := changed_parts(plain, readable)):
        return value
    if kind is not None and not is_plain(own) and not hasattr(value, "_make"):
        plain = _copy_as(kind, value)  # a subclass may be immutable, or need other arguments
    return rebuilt(plain, changes)


def _has_months(span: timedelta) -> bool:
    """pendulum equates months and years with fixed days. Its Interval has a start, and is exact."""
    has_months = getattr(span, "months", 0) or getattr(span, "years", 0)
    return bool(has_months) and not hasattr(span, "start")


def _is_int_array(value: Any) -> bool:
    return type(value).__name__ == "ndarray" and value.ndim > 0 and value.dtype.kind in "iu"


def _reject_repeated_keys(form: Any) -> None:
    """Reject a form or headers with several values for a key, of which they show only one."""

    def method(*names: str) -> str:
        return next(filter(lambda name: hasattr(type(form), name), names), "")

    if method("lists"):  # Django and Werkzeug
        counts = {key: len(values) for key, values in form.lists()}
    else:  # Starlette and httpx, Bottle, aiohttp
        counts = Counter(
            key for key, _ in getattr(form, method("multi_items", "allitems", "items"))()
        )
    if max(counts.values(), default=0) > 1:
        flat = f"value.{name}()" if (name := method("dict", "to_dict")) else "dict(value)"
        advice = f"pass {flat} for one value per key"
        if name := method("getlist", "getall", "get_list"):
            advice += f", or {{key: value.{name}(key) for key in value}} for a list per key"
        raise RejectedError(
            f"this {type(form).__name__} has several values for a key, but shows only one; {advice}"
        )


def _as_shown(kind: Any, value: Any) -> Any:
    """Return a plain copy if a subclass shows other items than it stores, else the value itself."""
    shown, kept = list(iter(value)), list(kind.__iter__(value))
    if kind in {dict, set, frozenset}:
        hides_items = set(shown) != set(kept) or hasattr(type(value), "lists")
    else:
        hides_items = list(map(id, shown)) != list(map(id, kept))
    if hides_items:
        return _copy_as(kind, value)
    if kind not in {dict, list, tuple} or type(value).__getitem__ is kind.__getitem__:
        return value
    stored = dict(dict.items(value) if kind is dict else enumerate(value))
    try:
        read = {key: value[key] for key in stored}
    except (LookupError, TypeError):  # the class is indexed by something else
        return value
    changes = {
        key: each for key, each in read.items() if type(each) in SCALARS and each != stored[key]
    }
    if not changes:
        return value
    return stored | changes if kind is dict else kind((stored | changes).values())


def _copy_as(kind: Any, value: Any) -> Any:
    return kind(value.items() if kind is dict else iter(value))


def are_equal(one: object, other: object) -> bool:
    """Return whether ``==`` says so. It may also raise, as for an array."""
    try:
        return one is other or bool(one == other)
    except Exception:  # noqa: BLE001 - the classes are the application's
        return False


def check_conversion(given: Any, validated: Any) -> None:
    """Raise RejectedError if validation has lost data of a value that had the annotated type.

    Converting another type, such as "7" for an int, is what the annotation asks for.
    """
    if are_equal(given, validated):
        return
    if _is_reduced(given, validated) and not may_reduce(given, validated):
        # A subclass that compares like its base class differs only because a validator changed it.
        kinds: tuple[Any, Any] = type(given), type(validated)
        if not (is_plain(kinds[1]) and parts(given) is None and kinds[0].__eq__ is kinds[1].__eq__):
            raise class_error(given, validated)
    if isinstance(given, int) and isinstance(validated, float):
        raise value_error(given)
    given, validated = (
        dict(each) if type(each) is FrozenDict else each for each in (given, validated)
    )
    if isinstance(given, dict) and isinstance(validated, dict):
        if len(validated) < len(given):
            raise RejectedError(
                "this dict would lose keys when the task is stored; pass only the keys that its "
                "annotation declares"
            )
        given = with_keys_of(given, validated)
        check_conversion(list(given), list(validated))
    if isinstance(given, set | frozenset) and isinstance(validated, set | frozenset):
        after = parts(validated - given) or {}
        before = originals(parts(given - validated) or {}, after)
    else:
        before, after = parts(given) or {}, parts(validated) or {}
    for name, part in before.items():
        try:
            check_conversion(part, after.get(name, part))
        except RejectedError as error:
            raise error.within(name) from None


def class_of(value: object) -> type:
    """Return the value's class. freezegun's FakeDatetime and FakeDate count as the real ones."""
    kind = type(value)
    return kind.__bases__[0] if kind.__module__ == "freezegun.api" else kind


def _is_reduced(value: Any, result: Any) -> bool:
    return class_of(value) is not class_of(result) and isinstance(value, type(result))


def may_reduce(value: Any, result: Any) -> bool:
    """Return whether ``result`` is of a plain base class of ``value``, and stands for it fully.

    The caller compares the parts of a container.
    """
    if not (_is_reduced(value, result) and is_plain(type(result))):
        return False
    for kind in CONTAINERS:
        if isinstance(result, kind):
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
