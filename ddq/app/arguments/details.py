"""What JSON leaves out of a value, and how a reader restores it."""

import copy
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from types import GenericAlias
from typing import Any, Literal, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import AliasChoices, BaseModel, TypeAdapter
from pydantic_core import to_jsonable_python

from ddq.app.arguments.structure import parts, rebuilt

TypeName = Literal["uuid", "decimal", "datetime", "date", "time", "timedelta"]
"""The types that arrive as themselves where no annotation names them. This is a stored format."""

# A datetime is a date too, so it comes first.
_TYPES: dict[TypeName, type] = {
    "uuid": UUID,
    "decimal": Decimal,
    "datetime": datetime,
    "date": date,
    "time": time,
    "timedelta": timedelta,
}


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


def type_name(value: object) -> TypeName | None:
    """Return the name under which a value's type is stored, or None for any other type."""
    return next((name for name, kind in _TYPES.items() if isinstance(value, kind)), None)


def parsed(texts: list[str], name: str) -> list[Any]:
    """Return the values of this type that JSON holds as ``texts``; ``texts`` if one has none."""
    try:
        # pydantic rejects the NaN and the infinities that it writes.
        return [*map(Decimal, texts)] if name == "decimal" else _parser(name)(texts)
    except (ArithmeticError, KeyError, ValueError):
        return texts


@cache
def _parser(name: TypeName) -> Callable[[list[str]], list[Any]]:
    annotation: Any = GenericAlias(list, _TYPES[name])
    return TypeAdapter(annotation).validate_python


def has_types(details: Details) -> bool:
    """Return whether a reader that ignored these details would get a str for another type."""
    inner = details.get("parts", {}).values()
    return details.get("type", "tuple") != "tuple" or any(map(has_types, inner))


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
        if not inner.keys() <= found.keys():
            inner = dict(zip(_renamed(value, inner), inner.values(), strict=True))
        changes = {
            name: changed
            for name, each in inner.items()
            if name in found and (changed := restored(found[name], each)) is not found[name]
        }
        value = rebuilt(value, changes)
    if type(value) is str and "type" in details:
        value = parsed([value], details["type"])[0]
    if "unset" in details and isinstance(value, BaseModel):
        value.model_fields_set.difference_update(_renamed(value, details["unset"]))
        if names := _renamed(value, details.get("defaults", ())):
            return rebuilt(value, {k: v for k, v in defaults_of(type(value)).items() if k in names})
    elif details.get("type") == "tuple" and type(value) is list:
        return tuple(value)
    elif isinstance(value, datetime | time):
        return value.replace(tzinfo=details.get("zone", value.tzinfo), fold=details.get("fold", 0))
    return value


def _renamed(value: object, stored: Iterable[str]) -> list[str]:
    """Return today's names of stored fields. A renamed field has its old name as an alias."""
    fields = getattr(type(value), "__pydantic_fields__", {})
    if (names := [*stored]) and not fields.keys() >= {*names}:
        for name, field in fields.items():
            alias = field.validation_alias
            old = alias.choices if isinstance(alias, AliasChoices) else [alias]
            names = [name if each in old and each not in fields else each for each in names]
    return names


def _has_other_keys(value: dict[Any, Any], details: Details) -> bool:
    """Return whether the details of a dict name its keys by a text that is not the key itself."""
    if details.get("type") == "dict":
        return True
    return has_types(details) and not details.get("parts", {}).keys() <= (parts(value) or {}).keys()


def defaults_of(model: type[BaseModel]) -> dict[str, Any]:
    """Return the defaults that are the same for each instance."""
    return {
        name: field.default
        for name, field in model.model_fields.items()
        if not field.is_required() and field.default_factory is None
    }
