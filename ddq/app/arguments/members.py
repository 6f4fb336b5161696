"""Pair the members of a set with those of its converted copy.

Sorting both sets does not pair them: a date and its text, for example, sort differently.
"""

import functools
from collections import defaultdict, deque
from collections.abc import Hashable
from typing import Any

from pydantic_core import to_jsonable_python

from ddq.app.arguments.details import type_name
from ddq.app.arguments.structure import parts


def originals(before: dict[str, Any], after: dict[str, Any]) -> dict[str, Any]:
    """Return the members of ``before`` under the positions of their counterparts in ``after``.

    Both arguments are the ``parts`` of a set. Members that resemble no other are paired in order.
    """
    found: dict[str, Any] = {}
    left = list(before.values())
    for key in (lambda member: member, _outline, functools.partial(_outline, as_text=True)):
        positions: defaultdict[object, deque[str]] = defaultdict(deque)
        for position, member in after.items():
            if left and position not in found:
                positions[key(member)].append(position)
        unpaired, left = left, []
        for member in unpaired:
            if free := positions.get(key(member)):
                found[free.popleft()] = member
            else:
                left.append(member)
    found.update(zip([each for each in after if each not in found], left, strict=False))
    return {position: found[position] for position in after if position in found}


def _outline(value: Any, *, as_text: bool = False) -> object:
    """Return a key that a value shares with its decoded JSON.

    Args:
        as_text: also share the key between a number and its text, which validation converts.
    """
    outline = functools.partial(_outline, as_text=as_text)
    if isinstance(value, set | frozenset):
        return frozenset(map(outline, value))
    if isinstance(value, dict):
        return tuple(map(outline, value.items()))
    if (inner := parts(value)) is not None:
        return tuple(map(outline, inner.values()))
    if type_name(value):
        value = to_jsonable_python(value)
    if as_text and isinstance(value, int | float):
        return str(value).removesuffix(".0")
    is_comparable = isinstance(value, Hashable) and type(value).__hash__ is not object.__hash__
    return value if is_comparable else type(value)
