"""Compare arguments with their decoded JSON, and write the details that JSON leaves out.

The walk takes all values of a kind at once, such as one field of a thousand rows. For each value it
returns the members of its ``Details`` as JSON text, which equal rows share; usually that is "".
"""

import contextlib
import functools
import re
from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import accumulate, islice, repeat
from operator import attrgetter, is_, sub
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import BaseModel
from pydantic_core import to_json, to_jsonable_python

from ddq.app.arguments.details import defaults_of, parsed, type_name
from ddq.app.arguments.given import class_of, may_reduce, with_keys_of
from ddq.app.arguments.members import originals
from ddq.app.arguments.rejections import (
    RejectedError,
    class_error,
    has_fields,
    key_error,
    value_error,
)
from ddq.app.arguments.structure import (
    CONTAINERS,
    SCALARS,
    Replay,
    all_fields,
    classes_in,
    flatten,
    is_lazy,
    parts,
)
from ddq.app.arguments.table_rows import is_table

type Values = list[Any]
type Names = Sequence[Collection[Any]]

_EQUAL_IS_SAME = SCALARS | {date, timedelta}
_MINUTE = timedelta(minutes=1)  # JSON has no seconds in an offset

names_types = re.compile(r'"type":"(?!tuple)').search
"""Finds details without which a reader would get a str for another type."""


class _EqualButChangedError(RejectedError):
    """The stored form has no details for this change, not even for a model's default."""


def differences(sent: Values, received: Values, strict: bool = False) -> list[str]:
    """Return the details that turn each received value into the sent one, or raise RejectedError.

    Args:
        strict: also reject a value that arrives as its plain base class, or as its text.
    """
    kinds, arrived = [*map(type, sent)], [*map(type, received)]
    distinct, found = set(kinds), [""] * len(sent)
    if distinct <= _EQUAL_IS_SAME and kinds == arrived and sent == received:
        return found
    if len(distinct) == 1 and len(set(arrived)) == 1:
        return _of_one_class(sent, received, strict)
    groups = defaultdict(list)
    for at, pair in enumerate(zip(kinds, arrived, strict=True)):
        groups[pair].append(at)
    for group in groups.values():
        try:
            inner = differences([sent[at] for at in group], [received[at] for at in group], strict)
        except RejectedError as error:
            error.at = group[error.at]
            raise
        for at, details in zip(group, inner, strict=True):
            found[at] = details
    return found


def _of_one_class(sent: Values, received: Values, strict: bool) -> list[str]:
    kind, arrived, nothing = class_of(sent[0]), class_of(received[0]), [""] * len(sent)
    if all(map(is_, sent, received)):
        return nothing
    if arrived is list and (kind is tuple or (issubclass(kind, tuple) and not strict)):
        return _joined(['"type":"tuple"'] * len(sent), _of_sequences(sent, received, strict))
    name = type_name(sent[0]) if arrived is str and not (strict or issubclass(kind, str)) else None
    if name and _are_own_texts(kind, sent, received):
        typed = [f'"type":"{name}"'] * len(sent)
        return _joined(typed, _zones(sent)) if kind is datetime else typed
    if name and (values := parsed(received, name)) is not received:
        return _joined([f'"type":"{name}"'] * len(sent), differences(sent, values))
    if kind is not arrived and not is_lazy(arrived):
        _each(_check_class, sent, received, strict)
        if not issubclass(kind, CONTAINERS):
            return nothing  # not even a zone, because an equal call must keep its bytes
    if issubclass(kind, datetime | time):
        return _of_times(sent, received)
    if has_fields(kind):
        return _of_records(sent, received, strict)
    if issubclass(kind, dict):
        return _of_dicts(sent, received, strict)
    if issubclass(kind, list | tuple | deque):
        return _of_sequences(sent, received, strict)
    if issubclass(kind, set | frozenset):
        return _each(_of_set, sent, received, strict)
    return _each(_of_other, sent, received)


def _are_own_texts(kind: type, sent: Values, texts: Values) -> bool:
    """Return True only if parsing, which takes longer, would give the same values."""
    if kind is datetime and any(each % _MINUTE for each in set(map(kind.utcoffset, sent)) if each):
        return False
    return kind in {UUID, datetime} and to_jsonable_python(sent) == texts


def _each(compare: Callable[..., str], sent: Values, received: Values, *more: object) -> list[str]:
    found: list[str] = []
    for at, pair in enumerate(zip(sent, received, strict=True)):
        try:
            found.append(compare(*pair, *more))
        except RejectedError as error:
            error.at = at
            raise
    return found


def _for_each_row(write: Callable[..., str], *columns: Values) -> list[str]:
    """Map ``write`` over the columns, but call it only once for equal rows."""
    if all(each.count(each[0]) == len(each) for each in columns):
        return [write(*(each[0] for each in columns))] * len(columns[0])
    return [*map(functools.cache(write), *columns)]


def _joined(*columns: list[str]) -> list[str]:
    return _for_each_row(lambda *members: ",".join(filter(None, members)), *columns)


def _member(name: object, value: object) -> str:
    return f'"{name}":{to_json(value).decode()}' if value else ""


def _nested(member: str, names: Iterable[object], found: Iterable[str]) -> str:
    inner = ",".join(
        f'"{name}":{{{each}}}' if type(name) is int else f"{to_json(name).decode()}:{{{each}}}"
        for name, each in zip(names, found, strict=True)
        if each
    )
    return f'"{member}":{{{inner}}}' if inner else ""


def _check_class(sent: Any, received: Any, strict: bool) -> str:
    is_int = type(sent) is int if strict else isinstance(sent, int)
    is_same_number = is_int and type(received) is float and sent == received
    if not is_same_number and (strict or not may_reduce(sent, received)):
        raise class_error(sent, received)
    return ""


def _of_parts(
    owners: Values, names: Names, sent: Values, received: Values, strict: bool
) -> list[str]:
    """Compare the parts of all owners, which follow each other in ``sent`` and ``received``."""
    sizes, found, kind = [*map(len, names)], [""] * len(sent), type(owners[0])
    # In rows of one size, every n-th part is usually of one class.
    step = sizes[0] if sizes[0] < len(sizes) and len(set(sizes)) == 1 else 1
    for first in range(step):
        try:
            found[first::step] = inner = differences(
                sent[first::step], received[first::step], strict
            )
            if is_table(kind):
                _each(_check_untyped, sent[first::step], inner)
        except RejectedError as error:
            at = first + error.at * step
            row, name = bisect_right([*accumulate(sizes)], at), [*flatten(names)][at]
            explained = _field_error(kind, name) or error
            explained.at = row
            raise explained.within(name) from None
    if not any(found):
        return [""] * len(owners)
    first_row = [*names[0]], found[: sizes[0]]
    if step > 1 and ([*flatten(names)], found) == tuple(each * len(sizes) for each in first_row):
        return [_nested("parts", *first_row)] * len(sizes)
    rows = [*map(tuple, map(islice, repeat(iter(found)), sizes))]
    return _for_each_row(functools.partial(_nested, "parts"), [*map(tuple, names)], rows)


def _of_sequences(sent: Values, received: Values, strict: bool) -> list[str]:
    sizes = [*map(len, sent)]
    if sizes != [*map(len, received)] or isinstance(sent[0], deque):
        _each(_check_size, sent, received)
    return _of_parts(sent, [*map(range, sizes)], [*flatten(sent)], [*flatten(received)], strict)


def _check_size(sent: Any, received: Any) -> str:
    if isinstance(sent, deque) and sent.maxlen != received.maxlen:
        raise RejectedError("JSON would lose this deque's maxlen; pass a deque without one")
    if len(sent) != len(received):
        raise value_error(sent)
    return ""


def _of_named(owner: Any, before: Any, after: Any, strict: bool) -> str:
    """Compare the ``parts`` of one value, which need not be in the same order."""
    if before.keys() != after.keys():
        raise value_error(owner)
    return _of_parts([owner], [before], [*before.values()], [*map(after.get, before)], strict)[0]


def _of_dicts(sent: Values, received: Values, strict: bool) -> list[str]:
    keys, arrived = [*flatten(sent)], [*flatten(received)]
    are_names = {str}.issuperset(map(type, keys)) and {str}.issuperset(map(type, arrived))
    if not (are_names and keys == arrived and [*map(len, sent)] == [*map(len, received)]):
        return _each(_of_dict, sent, received, strict)
    before, after = ([*flatten(map(type(each[0]).values, each))] for each in (sent, received))
    return _of_parts(sent, sent, before, after, strict)


def _of_dict(sent: dict[Any, Any], received: dict[Any, Any], strict: bool) -> str:
    """Compare a dict whose keys are not all of type str, or have changed."""
    _check_size(sent, received)
    if type(received) is dict and not strict:
        pairs = zip(sent, received, strict=True)
        texts = {key: text for key, text in pairs if type(text) is str and type_name(key)}
        if keys := _nested("keys", texts.values(), differences([*texts], [*texts.values()])):
            by_text = {texts.get(key, key): each for key, each in sent.items()}
            return _joined(['"type":"dict"'], [keys], [_of_dict(by_text, received, strict)])[0]
    sent = sent if strict else with_keys_of(sent, received)
    for key, arrived in zip(sent, received, strict=True):
        if class_of(key) is not class_of(arrived):
            raise key_error(key, arrived)
    return _of_named(sent, parts(sent), parts(received), strict)


def _of_set(sent: Any, received: Any, strict: bool) -> str:
    """Name the members of a set by their positions in the decoded set."""
    if len(received) < len(sent):
        raise RejectedError(
            f"JSON would merge members of this {type(sent).__name__}, such as a date and its text, "
            "or two datetimes of one instant; pass a list, and annotate it as a list"
        )
    before, after = parts(sent) or {}, parts(received) or {}
    # Pairing by position comes first: where two pairings work, as for a date and its midnight,
    # the other would change the bytes that a repeated id is compared with.
    with contextlib.suppress(RejectedError):
        return _of_named(sent, before, after, strict)
    return _of_named(sent, before if strict else originals(before, after), after, strict)


def _of_records(sent: Values, received: Values, strict: bool) -> list[str]:
    (names, before), (arrived, after) = all_fields(sent), all_fields(received)
    if names != arrived:
        _each(_check_names, sent, received)
    kind = type(sent[0])
    unset = _of_unset(sent, received, names, before, after) if issubclass(kind, BaseModel) else []
    found = _of_parts(sent, names, before, after, strict)
    if hasattr(kind, "__post_init__") and names_types("".join(found)):
        _each(_check_untyped, sent, found)
    return _joined(unset, found) if unset else found


def _check_names(sent: Any, received: Any) -> str:
    if [*(parts(sent) or ())] != [*(parts(received) or ())]:
        raise value_error(sent)
    return ""


def _check_untyped(sent: object, details: str) -> str:
    if names_types(details):
        raise RejectedError(
            f"{type(sent).__name__}.__post_init__ would get a str instead of a UUID, Decimal, date "
            "or time; annotate the field with that type, as in dict[str, Decimal]"
        )
    return ""


def _of_unset(
    sent: Values, received: Values, names: Names, before: Values, after: Values
) -> list[str]:
    """Name the unset fields of models, and put each default that JSON changes in ``after``."""
    given, arrived = (
        [*map(attrgetter("__pydantic_fields_set__"), each)] for each in (sent, received)
    )
    if given == arrived:
        return []
    unset, kind = [*map(sub, map(frozenset, arrived), given)], type(sent[0])
    starts = [0, *accumulate(map(len, names))]
    defaults: list[tuple[str, ...]] = [()] * len(sent)

    def are_exact(places: Collection[int]) -> bool:
        try:
            differences([before[at] for at in places], [after[at] for at in places], strict=True)
        except RejectedError as error:
            return isinstance(error, _EqualButChangedError)  # which the caller then rejects
        return True

    for name, default in defaults_of(kind).items():
        offset = [*kind.model_fields].index(name)
        rows = {
            at: row
            for row, missing in enumerate(unset)
            if name in missing and before[at := starts[row] + offset] is default is not after[at]
        }
        for at, row in () if are_exact(rows) else rows.items():
            if not are_exact([at]):
                after[at] = default
                defaults[row] += (name,)
    return _for_each_row(_unset_details, unset, defaults)


def _unset_details(unset: frozenset[str], defaults: tuple[str, ...]) -> str:
    return _joined([_member("unset", sorted(unset))], [_member("defaults", defaults)])[0]


def _field_error(kind: type, name: str) -> RejectedError | None:
    """Return the error for a changed field of a model, if the model itself is the cause."""
    if issubclass(kind, BaseModel) and (
        name in kind.__private_attributes__ or getattr(kind.model_fields.get(name), "exclude", None)
    ):
        return RejectedError(
            "JSON leaves out private attributes and excluded fields; make this an ordinary field, "
            "or pass its value as a separate argument"
        )
    if is_table(kind):
        return RejectedError(
            f"JSON would change this field, because SQLModel does not validate {kind.__name__} "
            "or any other table; pass the row's id and load it in the task, or annotate and pass a "
            "model without table=True"
        )
    return None


def _of_times(sent: Values, received: Values) -> list[str]:
    offset: Any = (datetime if isinstance(sent[0], datetime) else time).utcoffset
    if sent != received or [*map(offset, sent)] != [*map(offset, received)]:
        _each(_check_time, sent, received)
    return _zones(sent)


def _zones(times: Values) -> list[str]:
    zones = [each.tzinfo.key if isinstance(each.tzinfo, ZoneInfo) else None for each in times]
    return _for_each_row(_time_details, zones, [*map(attrgetter("fold"), times)])


def _time_details(zone: str | None, fold: int) -> str:
    return _joined([_member("zone", zone)], [_member("fold", fold)])[0]


def _check_time(sent: Any, received: Any) -> str:
    zone = sent.tzinfo if isinstance(sent.tzinfo, ZoneInfo) and sent.tzinfo.key else received.tzinfo
    # Not ==, which is false across zones in the hour that daylight saving repeats.
    if sent.isoformat() != received.replace(tzinfo=zone, fold=sent.fold).isoformat():
        raise value_error(sent)
    return ""


def _of_other(sent: Any, received: Any) -> str:
    """Compare a value into which no reader can put details, such as a frozendict."""
    kind: Any = type(sent)
    if isinstance(sent, float | Decimal):
        if repr(sent) != repr(received):  # NaN does not equal itself, and 0.1 equals 0.10
            raise value_error(sent)
        return ""
    has_equality = kind.__eq__ is not object.__eq__
    before: object
    after: object
    if isinstance(sent, Mapping):
        before, after = dict(sent), dict(received)
    elif kind is Replay or (isinstance(sent, Sequence) and not isinstance(sent, str)):
        before, after = list(sent), list(received)
    else:
        before, after = sent.__getstate__(), received.__getstate__()
        if not (sent == received if has_equality else before is not None):
            raise value_error(sent)
        # == overlooks zones. Other state that it overlooks may be a cache.
        if has_equality and not classes_in([before]) & {datetime, time}:
            return ""
    with contextlib.suppress(RejectedError):
        has_sets = any(issubclass(each, AbstractSet) for each in classes_in([before]))
        if not (has_sets or differences([before], [after])[0]):
            return ""
    raise (_EqualButChangedError if sent == received else RejectedError)(
        f"inside this {'Iterable' if kind is Replay else kind.__name__}, JSON would lose a type, a "
        "time zone, the unset fields of a model or the fixed order of a set; annotate and pass a "
        "dict, a list, a dataclass or a model"
    )
