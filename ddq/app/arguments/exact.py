"""Compare arguments with their decoded JSON, and restore the details that JSON leaves out."""

import contextlib
import copy
from collections import deque
from datetime import datetime, time
from decimal import Decimal
from typing import Any, Literal, TypedDict
from zoneinfo import ZoneInfo

from pydantic import BaseModel
from pydantic_core import to_jsonable_python

from ddq.app.arguments.members import originals
from ddq.app.arguments.rejections import (
    Path,
    class_error,
    key_error,
    merged_error,
    omitted_error,
    post_init_error,
    table_error,
    value_error,
)
from ddq.app.arguments.structure import parts, rebuilt
from ddq.app.arguments.subclasses import (
    class_of,
    has_months,
    is_multi_dict,
    is_plain,
    is_reduced,
    may_reduce,
    with_keys_of,
)
from ddq.app.arguments.table_rows import is_table_row
from ddq.app.arguments.untyped import TypeName, parsed, type_name


class Details(TypedDict, total=False):
    """The differences between a value and its decoded JSON. This is a stored format.

    Attributes:
        unset: the fields of a model that were not given. The JSON has their values all the same,
            since a default may be random, or differ in the worker.
        defaults: those unset fields whose default the JSON would change, since pydantic does not
            validate defaults. With ``use_enum_values``, for example, a default stays an Enum.
        zone, fold: the attributes of a datetime or time, whose JSON has only the offset.
        type: the value is a tuple that its annotation (Sequence, Any) decodes to a list, or a
            UUID, Decimal, date or time that it decodes to a str, or a dict with such ``keys``.
        keys: the details of a dict's keys, by their text.
        parts: the details of the value's parts.
    """

    unset: list[str]
    defaults: list[str]
    zone: ZoneInfo
    fold: Literal[1]
    type: Literal["tuple", "dict", TypeName]
    keys: dict[str, "Details"]
    parts: dict[str, "Details"]


def check_conversion(given: Any, validated: Any, path: Path = ()) -> None:
    """Raise ValueError if validation has lost data of a value that already had the annotated type.

    Converting another type, such as "7" for an int, is what the annotation asks for.
    """
    if given is validated:
        return
    if is_multi_dict(given) and given != validated:
        given = dict(given.items())
    if is_reduced(given, validated) and not may_reduce(given, validated):
        # A subclass that compares like its base class differs only because a validator changed it.
        kinds: tuple[Any, Any] = type(given), type(validated)
        is_scalar = is_plain(kinds[1]) and parts(given) is None
        if has_months(given) or not (is_scalar and kinds[0].__eq__ is kinds[1].__eq__):
            raise class_error(given, validated, path)
    if isinstance(given, int) and isinstance(validated, float) and given != validated:
        raise value_error(given, path)
    if isinstance(given, dict) and isinstance(validated, dict):
        if len(validated) < len(given):
            raise ValueError(
                f"{'.'.join(path)}: this dict would lose keys when the task is stored; pass only "
                "the keys that its annotation declares"
            )
        given = with_keys_of(given, validated)
        check_conversion(list(given), list(validated), (*path, "keys"))
    if are_sets := isinstance(given, set | frozenset) and isinstance(validated, set | frozenset):
        # Most members have an equal counterpart, and only the others need to be sorted.
        members = {each: each for each in validated}
        for each in given:
            check_conversion(each, members.get(each, each), path)
        given, validated = given - validated, validated - given
    before, after = parts(given) or {}, parts(validated) or {}
    if are_sets:
        before = originals(before, after)
    for name, part in before.items():
        if name in after:
            check_conversion(part, after[name], (*path, name))


def differences(sent: Any, received: Any, path: Path = (), *, strict: bool = False) -> Details:
    """Return the details that turn ``received`` into ``sent``, or raise ValueError if none do.

    Args:
        strict: also raise for a value that arrives as an equal value of its plain base class.
    """
    if sent is received:
        return {}
    if type(received) is float and _is_a(sent, int, strict) and sent == received:
        return {}
    if type(received) is list and _is_a(sent, tuple, strict):
        return Details(type="tuple") | differences(list(sent), received, path, strict=strict)
    if not strict and (typed := _type_differences(sent, received, path)):
        return typed
    before = parts(sent)
    if class_of(sent) is not class_of(received):
        if strict or not may_reduce(sent, received):
            raise class_error(sent, received, path)
        if before is None:
            return {}  # not even a zone, because an equal call must keep its bytes
    if isinstance(sent, datetime | time):
        return _time_differences(sent, received, path)
    if isinstance(sent, set | frozenset) and not strict:
        return _member_differences(sent, received, path)
    if before is not None:
        return _part_differences(sent, received, path, strict)
    if not _equal(sent, received):
        raise value_error(sent, path)
    return {}


def _type_differences(sent: Any, received: Any, path: Path) -> Details:
    """Return the details of a value, or of a dict's keys, that JSON has turned into a str."""
    if type(received) is str and (name := type_name(sent)) and not isinstance(sent, str):
        value = parsed(received, name)
        return {} if value is received else Details(type=name) | differences(sent, value, path)
    if not (isinstance(sent, dict) and type(received) is dict and len(sent) == len(received)):
        return {}
    pairs = [*zip(sent, received, strict=True)]
    keys = {
        text: found
        for key, text in pairs
        if type(key) is not str and (found := _type_differences(key, text, (*path, "keys")))
    }
    if not keys:
        return {}
    by_text = {text if text in keys else key: sent[key] for key, text in pairs}
    return Details(type="dict", keys=keys) | differences(by_text, received, path)


def has_types(details: Details) -> bool:
    """Return whether a reader that ignored these details would get a str for another type."""
    inner = details.get("parts", {}).values()
    return details.get("type", "tuple") != "tuple" or any(map(has_types, inner))


def _is_a(value: object, kind: type, strict: bool) -> bool:
    return type(value) is kind if strict else isinstance(value, kind)


def _member_differences(sent: Any, received: Any, path: Path) -> Details:
    """Return the details of a set, which name a member by its position in the decoded set."""
    # Pairing by position comes first: where two pairings work, as for a date and its midnight,
    # the other would change the bytes that a repeated id is compared with.
    with contextlib.suppress(ValueError):
        return _part_differences(sent, received, path, strict=False)
    before, after = parts(sent) or {}, parts(received) or {}
    if len(after) != len(before):
        raise (merged_error if len(after) < len(before) else value_error)(sent, path)
    inner = {
        name: found
        for name, member in originals(before, after).items()
        if (found := differences(member, after[name], (*path, name)))
    }
    return Details(parts=inner) if inner else Details()


def _part_differences(sent: Any, received: Any, path: Path, strict: bool) -> Details:
    details, inner = Details(), {}
    before, after = _paired_parts(sent, received, path, strict)
    if isinstance(sent, BaseModel) and (unset := received.model_fields_set - sent.model_fields_set):
        details["unset"] = sorted(unset)
    for name, part in before.items():
        # The worker can restore a default with its exact class.
        is_default = name in details.get("unset", ()) and part is _defaults(sent).get(name)
        try:
            if found := differences(part, after[name], (*path, name), strict=strict or is_default):
                inner[name] = found
            if has_types(found) and is_table_row(sent):
                raise value_error(part, path)
        except ValueError:
            if is_default:
                details.setdefault("defaults", []).append(name)
            elif _is_omitted(sent, name):
                raise omitted_error((*path, name)) from None
            elif is_table_row(sent):
                raise table_error(sent, (*path, name)) from None
            else:
                raise
    if inner:
        details["parts"] = inner
    if hasattr(type(sent), "__post_init__") and has_types(details):
        raise post_init_error(sent, path)
    return details


def _paired_parts(
    sent: Any, received: Any, path: Path, strict: bool
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the parts of both values under the same names, or raise ValueError."""
    if isinstance(sent, dict):
        sent = sent if strict else with_keys_of(sent, received)
        for key, arrived in zip(sent, received, strict=False):
            if class_of(key) is not class_of(arrived):
                raise key_error(key, arrived, path)
    before, after = parts(sent) or {}, parts(received) or {}
    if before.keys() != after.keys() or (
        isinstance(sent, deque) and sent.maxlen != received.maxlen
    ):
        raise value_error(sent, path)
    return before, after


def _is_omitted(value: object, name: str) -> bool:
    if not isinstance(value, BaseModel):
        return False
    field = type(value).model_fields.get(name)
    return bool(field.exclude) if field else name in (value.__pydantic_private__ or {})


def restored(value: Any, details: Details) -> Any:
    """Apply details to a freshly decoded value.

    Details that no longer fit are ignored, since the annotation may have changed in a deploy.
    """
    if isinstance(value, dict) and _has_other_keys(value, details):
        # The details name each key by its text, even if a newer annotation has parsed the key.
        texts = {str(to_jsonable_python(key)): key for key in value}
        by_text = {text: value[key] for text, key in texts.items()}
        by_text, keys = (
            restored(by_text, Details(parts=details.get("parts", {}))),
            details.get("keys", {}),
        )
        value = copy.copy(value)
        value.clear()
        for text, key in texts.items():
            value[restored(key, keys.get(text, {}))] = by_text[text]
        return value
    if inner := details.get("parts"):
        found = parts(value) or {}
        changes = {
            name: changed
            for name, each in inner.items()
            if name in found and (changed := restored(found[name], each)) is not found[name]
        }
        if changes:
            value = rebuilt(value, changes)
    if type(value) is str and "type" in details:
        value = parsed(value, details["type"])
    if "unset" in details and isinstance(value, BaseModel):
        value.model_fields_set.difference_update(details["unset"])
        if names := details.get("defaults"):
            return rebuilt(value, {k: v for k, v in _defaults(value).items() if k in names})
    elif details.get("type") == "tuple" and type(value) is list:
        return tuple(value)
    elif isinstance(value, datetime | time):
        return value.replace(tzinfo=details.get("zone", value.tzinfo), fold=details.get("fold", 0))
    return value


def _has_other_keys(value: dict[Any, Any], details: Details) -> bool:
    """Return whether the details of a dict name its keys by a text that is not the key itself."""
    if details.get("type") == "dict":
        return True
    return has_types(details) and not details.get("parts", {}).keys() <= (parts(value) or {}).keys()


def _defaults(model: BaseModel) -> dict[str, Any]:
    return {
        name: field.default
        for name, field in type(model).model_fields.items()
        if not field.is_required() and field.default_factory is None
    }


def _time_differences(sent: datetime | time, received: Any, path: Path) -> Details:
    details = Details()
    if isinstance(sent.tzinfo, ZoneInfo) and sent.tzinfo.key:
        details["zone"] = sent.tzinfo
    if sent.fold:
        details["fold"] = 1
    # Not ==, which is false across zones in the hour that daylight saving repeats.
    if sent.isoformat() != restored(received, details).isoformat():
        raise value_error(sent, path)
    return details


def _equal(sent: Any, received: Any) -> bool:
    if isinstance(sent, float | Decimal):
        return repr(sent) == repr(received)  # 0.0 equals -0.0, and 0.1 equals 0.10
    kind: Any = type(sent)
    if kind.__eq__ is object.__eq__:  # it compares by identity
        return bool(sent.__getstate__() == received.__getstate__())
    return bool(sent == received)
