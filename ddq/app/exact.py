"""Compare arguments with their decoded JSON, and restore the details that JSON leaves out."""

from collections import deque
from datetime import datetime, time
from decimal import Decimal
from typing import Any, Literal
from zoneinfo import ZoneInfo

from pydantic import BaseModel
from typing_extensions import TypedDict  # pydantic rejects that of typing before Python 3.12

from ddq.app.structure import parts, rebuilt

Path = tuple[str, ...]


class Details(TypedDict, total=False):
    """The differences between a value and its decoded JSON. This is a stored format.

    Attributes:
        unset: the fields of a model that were not given. The JSON has their values all the same,
            since a default may be random, or differ in the worker.
        defaults: those unset fields whose default the JSON would change, since pydantic does not
            validate defaults. With ``use_enum_values``, for example, a default stays an Enum.
        zone, fold: the attributes of a datetime or time, whose JSON has only the offset.
        type: the value is a tuple, and its annotation (Sequence, Any) decodes to a list.
        parts: the details of the value's parts.
    """

    unset: list[str]
    defaults: list[str]
    zone: ZoneInfo
    fold: Literal[1]
    type: Literal["tuple"]
    parts: dict[str, "Details"]


def check_conversion(given: Any, validated: Any, path: Path = ()) -> None:
    """Raise ValueError if validation has reduced a value that already had the annotated type.

    Converting another type, such as "7" for an int, is what the annotation asks for.
    """
    if given is validated:
        return
    if _class(given) is not _class(validated) and isinstance(given, type(validated)):
        raise _class_error(given, validated, path)
    if isinstance(given, int) and isinstance(validated, float) and given != validated:
        raise _value_error(given, path)
    if isinstance(given, dict) and isinstance(validated, dict):
        if len(validated) < len(given):
            raise ValueError(
                f"{'.'.join(path)}: this dict would lose keys when the task is stored; pass only "
                "the keys that its annotation declares"
            )
        check_conversion(list(given), list(validated), (*path, "keys"))
    elif isinstance(given, set | frozenset) and isinstance(validated, set | frozenset):
        # A conversion can change the order, so pair equal members, and then the remaining ones.
        members = {each: each for each in validated}
        for each in given:
            check_conversion(each, members.get(each, each), path)
        given, validated = given - validated, validated - given
    before, after = parts(given) or {}, parts(validated) or {}
    for name, part in before.items():
        if name in after:
            check_conversion(part, after[name], (*path, name))


def differences(sent: Any, received: Any, path: Path = ()) -> Details:
    """Return the details that turn ``received`` into ``sent``, or raise ValueError if none do."""
    if sent is received or (type(sent) is int and type(received) is float and sent == received):
        return {}
    if type(sent) is tuple and type(received) is list:
        return Details(type="tuple") | differences(list(sent), received, path)
    if _class(sent) is not _class(received):
        raise _class_error(sent, received, path)
    if isinstance(sent, datetime | time):
        return _time_differences(sent, received, path)
    if (before := parts(sent)) is not None:
        return _part_differences(sent, received, before, path)
    if not _equal(sent, received):
        raise _value_error(sent, path)
    return {}


def _part_differences(sent: Any, received: Any, before: dict[str, Any], path: Path) -> Details:
    details, after = Details(), parts(received) or {}
    if isinstance(sent, dict):
        for position, (key, arrived) in enumerate(zip(sent, received, strict=False)):
            if _class(key) is not _class(arrived):
                raise _class_error(key, arrived, (*path, f"key {position}"))
    if before.keys() != after.keys() or (
        isinstance(sent, deque) and sent.maxlen != received.maxlen
    ):
        raise _value_error(sent, path)
    if isinstance(sent, BaseModel) and (unset := received.model_fields_set - sent.model_fields_set):
        details["unset"] = sorted(unset)
    inner = {}
    for name, part in before.items():
        try:
            if found := differences(part, after[name], (*path, name)):
                inner[name] = found
        except ValueError:
            if name not in details.get("unset", ()) or part is not _defaults(sent).get(name):
                raise
            details.setdefault("defaults", []).append(name)
    if inner:
        details["parts"] = inner
    return details


def restored(value: Any, details: Details) -> Any:
    """Apply details to a freshly decoded value.

    Details that no longer fit are ignored, since the annotation may have changed in a deploy.
    """
    if inner := details.get("parts"):
        found = parts(value) or {}
        changes = {
            name: changed
            for name, each in inner.items()
            if name in found and (changed := restored(found[name], each)) is not found[name]
        }
        if changes:
            value = rebuilt(value, changes)
    if "unset" in details and isinstance(value, BaseModel):
        value.model_fields_set.difference_update(details["unset"])
        if names := details.get("defaults"):
            return rebuilt(value, {k: v for k, v in _defaults(value).items() if k in names})
    elif "type" in details and type(value) is list:
        return tuple(value)
    elif isinstance(value, datetime | time):
        return value.replace(tzinfo=details.get("zone", value.tzinfo), fold=details.get("fold", 0))
    return value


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
        raise _value_error(sent, path)
    return details


def _class(value: object) -> type:
    """Return the value's class. freezegun's FakeDatetime and FakeDate count as the real ones."""
    kind = type(value)
    return kind.__bases__[0] if kind.__module__ == "freezegun.api" else kind


def _equal(sent: Any, received: Any) -> bool:
    if isinstance(sent, float | Decimal):
        return repr(sent) == repr(received)  # 0.0 equals -0.0, and 0.1 equals 0.10
    kind: Any = type(sent)
    if kind.__eq__ is object.__eq__:  # it compares by identity
        return bool(sent.__getstate__() == received.__getstate__())
    return bool(sent == received)


def _class_error(sent: object, received: object, path: Path) -> ValueError:
    was, becomes = type(sent).__name__, type(received).__name__
    return ValueError(
        f"{'.'.join(path)}: this {was} would arrive as {becomes}; pass a plain {becomes} or "
        f"annotate exactly {was}. In a union, give each class a Literal field that identifies it"
    )


def _value_error(sent: object, path: Path) -> ValueError:
    return ValueError(
        f"{'.'.join(path)}: JSON would change this {type(sent).__name__} on its way to the worker; "
        "annotate its exact type, or pass a plain value"
    )
