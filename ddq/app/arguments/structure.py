"""Take containers, dataclasses and models apart, and rebuild them with other parts.

Functions that take a list of values leave the loop over it to ``map`` and ``itertools``, which are
several times as fast as a Python call for each value.
"""

import builtins
import copy
import dataclasses
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from datetime import datetime, time
from itertools import chain, islice, repeat
from operator import attrgetter
from typing import Any
from uuid import UUID

from pydantic import BaseModel

from ddq.app.arguments.rejections import RejectedError, has_fields

SCALARS = frozenset({type(None), bool, int, float, str, bytes, UUID})
CONTAINERS = (dict, list, tuple, set, frozenset, deque)
FrozenDict: Any = getattr(builtins, "frozendict", dict)  # new in Python 3.15

_MAX_DEPTH = 256  # pydantic gives up earlier

flatten = chain.from_iterable


def parts(value: Any) -> dict[str, Any] | None:
    """Return the parts of a value by name or position, or None if the value is not composite.

    Stored details use these names. The positions of a set's members are the same in every process.
    """
    if type(value) in SCALARS:
        return None
    if isinstance(value, BaseModel):
        fields = {name: vars(value).get(name) for name in type(value).model_fields}
        return fields | (value.model_extra or {}) | (value.__pydantic_private__ or {})
    if dataclasses.is_dataclass(type(value)):
        return {each.name: getattr(value, each.name, None) for each in dataclasses.fields(value)}
    if isinstance(value, dict):
        if _has_names(value):
            return dict(value)
        value = [*flatten(value.items())]
    elif isinstance(value, set | frozenset):
        value = sorted(value, key=_sort_key)
    if isinstance(value, list | tuple | deque):
        return {str(position): each for position, each in enumerate(value)}
    return None


def all_fields(values: list[Any]) -> tuple[list[Collection[str]], list[Any]]:
    """Return the names of the ``parts`` of models or dataclasses of one class, and all parts."""
    kind = type(values[0])
    read: Callable[..., Any] = getattr
    if not issubclass(kind, BaseModel):
        names = tuple(each.name for each in dataclasses.fields(kind))
    elif kind.__private_attributes__ or any(map(attrgetter("__pydantic_extra__"), values)):
        rows = [parts(each) or {} for each in values]
        return [*map(tuple, rows)], [*flatten(map(dict.values, rows))]
    else:
        names, values, read = tuple(kind.model_fields), [*map(vars, values)], dict.get
    found = [None] * len(names) * len(values)
    for at, name in enumerate(names):
        found[at :: len(names)] = map(read, values, repeat(name), repeat(None))
    return [names] * len(values), found


def classes_in(values: list[Any], most: int | None = None) -> set[type]:
    """Return the classes of the values and of all that they contain.

    Raises:
        OverflowError: they contain more than ``most`` values, or contain themselves.
    """
    found: set[type] = set()
    for _ in range(_MAX_DEPTH):
        kinds = set(map(type, values))
        found |= kinds
        inner = [
            _contents(values if len(kinds) == 1 else [v for v in values if type(v) is kind])
            for kind in kinds - SCALARS
            if issubclass(kind, (*CONTAINERS, FrozenDict)) or has_fields(kind)
        ]
        if not inner:
            return found
        values = [*islice(flatten(inner), most)]
        if most is not None and (most := most - len(values)) == 0:
            break
    raise OverflowError("the arguments have too many parts, or too many levels; pass an id instead")


def _contents(values: list[Any]) -> Iterable[Any]:
    kind = type(values[0])
    if has_fields(kind):
        return all_fields(values)[1]
    if issubclass(kind, (dict, FrozenDict)):
        return chain(flatten(values), flatten(map(kind.values, values)))
    return flatten(values)


def rebuilt(value: Any, changes: Mapping[str, Any]) -> Any:
    """Return a copy of a composite value with some of its ``parts`` replaced, unvalidated."""
    if not changes:
        return value
    if isinstance(value, BaseModel):
        value = copy.copy(value)
        for holder in (vars(value), value.model_extra or {}, value.__pydantic_private__ or {}):
            holder.update({name: changes[name] for name in changes.keys() & holder.keys()})
        return value
    if dataclasses.is_dataclass(value):
        value = copy.copy(value)
        for name, part in changes.items():
            object.__setattr__(value, name, part)  # it may be frozen
        return value
    merged = {**(parts(value) or {}), **changes}
    items = list(merged.values())
    if isinstance(value, dict):
        pairs = merged.items() if _has_names(value) else zip(items[::2], items[1::2], strict=True)
        value = copy.copy(value)
        value.clear()
        value.update(dict(pairs))
        return value
    if isinstance(value, deque):
        return deque(items, value.maxlen)
    return getattr(value, "_make", type(value))(items)  # a named tuple has _make


def changed_parts(value: Any, change: Callable[[Any], Any]) -> dict[str, Any]:
    """Apply ``change`` to each of the ``parts``, and return the results that are other objects."""
    changes = {}
    for name, part in (parts(value) or {}).items():
        try:
            if type(part) not in SCALARS and (changed := change(part)) is not part:
                changes[name] = changed
        except RejectedError as error:
            raise error.within(name) from None
    return changes


def with_sorted_sets(value: Any) -> Any:
    """Return a value whose sets iterate in a fixed order; the value itself if it has no sets."""
    value = rebuilt(value, changed_parts(value, with_sorted_sets))
    if isinstance(value, set | frozenset):
        return _SortedSet(value) if isinstance(value, set) else _SortedFrozenSet(value)
    return value


def is_lazy(kind: type) -> bool:
    """Return whether this is the iterator that pydantic makes of an ``Iterable``."""
    return kind.__name__ == "ValidatorIterator"


def with_replays(value: Any) -> Any:
    """Return a validated value that can be read repeatedly; the value itself if it already can."""
    if is_lazy(type(value)):
        return Replay([with_replays(each) for each in value])
    return rebuilt(value, changed_parts(value, with_replays))


class Replay(Iterator[Any]):
    """An iterator that starts over after its end, and in each loop."""

    def __init__(self, items: list[Any]) -> None:
        self._items, self._rest = items, iter(items)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._items)

    def __next__(self) -> Any:
        try:
            return next(self._rest)
        except StopIteration:
            self._rest = iter(self._items)
            raise


class _SortedSet(set[Any]):
    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=_sort_key))


class _SortedFrozenSet(frozenset[Any]):
    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=_sort_key))


def _has_names(mapping: dict[Any, Any]) -> bool:
    return all(type(key) is str for key in mapping)


def _sort_key(value: Any) -> tuple[Any, ...]:
    # Members may be of mixed types, and `<` on sets means "subset".
    if isinstance(value, int | float):
        return 0, value
    if (inner := parts(value)) is not None:
        kind = "set" if isinstance(value, set | frozenset) else type(value).__name__
        return 2, [_sort_key(each) for each in inner.values()], kind
    return 1, value.isoformat() if isinstance(value, datetime | time) else repr(value)
