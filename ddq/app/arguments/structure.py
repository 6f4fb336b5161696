"""Take containers, dataclasses and models apart, and rebuild them with other parts."""

import copy
import dataclasses
from collections import deque
from collections.abc import Iterator, Mapping
from datetime import datetime, time
from typing import Any
from uuid import UUID

from pydantic import BaseModel

SCALARS = frozenset({type(None), bool, int, float, str, bytes, UUID})


def are_scalars(arguments: Mapping[str, Any]) -> bool:
    """Return whether all arguments are scalars, as in most calls."""
    return SCALARS.issuperset(map(type, arguments.values()))


def same_scalars(given: Mapping[str, Any], received: Mapping[str, Any]) -> bool:
    """Return whether all arguments are scalars that arrive unchanged."""
    for name, value in given.items():
        kind = type(value)
        if kind not in SCALARS or kind is not type(received[name]) or value != received[name]:
            return False
    return True


def parts(value: Any) -> dict[str, Any] | None:
    """Return the parts of a value by name or position, or None if the value is not composite.

    The positions of a set's members are the same in every process.
    """
    if type(value) in SCALARS:
        return None
    if isinstance(value, BaseModel):
        fields = {name: vars(value).get(name) for name in type(value).model_fields}
        return fields | (value.model_extra or {}) | (value.__pydantic_private__ or {})
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {each.name: getattr(value, each.name, None) for each in dataclasses.fields(value)}
    if isinstance(value, dict):
        if _has_names(value):
            return dict(value)
        value = [each for pair in value.items() for each in pair]
    elif isinstance(value, set | frozenset):
        value = sorted(value, key=_sort_key)
    if isinstance(value, list | tuple | deque):
        return {str(position): each for position, each in enumerate(value)}
    return None


def rebuilt(value: Any, changes: Mapping[str, Any]) -> Any:
    """Return a copy of a composite value with some of its ``parts`` replaced, unvalidated."""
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


def with_sorted_sets(value: Any) -> Any:
    """Return a value whose sets iterate in a fixed order; the value itself if it has no sets."""
    changes = {
        name: changed
        for name, part in (parts(value) or {}).items()
        if (changed := with_sorted_sets(part)) is not part
    }
    if changes:
        value = rebuilt(value, changes)
    if isinstance(value, set | frozenset):
        return _SortedSet(value) if isinstance(value, set) else _SortedFrozenSet(value)
    return value


def with_replays(value: Any) -> Any:
    """Return a value that can be serialized repeatedly; the value itself if it already can.

    pydantic validates an ``Iterable`` into an iterator, which would be empty the second time.
    """
    if type(value).__name__ == "ValidatorIterator":
        return Replay([with_replays(each) for each in value])
    changes = {
        name: changed
        for name, part in (parts(value) or {}).items()
        if (changed := with_replays(part)) is not part
    }
    return rebuilt(value, changes) if changes else value


class Replay(Iterator[Any]):
    """An iterator that starts over after its end."""

    def __init__(self, items: list[Any]) -> None:
        self._items, self._rest = items, iter(items)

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
