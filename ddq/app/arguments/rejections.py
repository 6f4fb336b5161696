"""Explain why an argument cannot arrive as it was given, and what to do instead."""

import dataclasses
import enum
import math
from collections import deque
from collections.abc import Iterator
from pathlib import PurePath
from uuid import UUID

from pydantic import BaseModel, PydanticUserError, Secret, SecretBytes, SecretStr, TypeAdapter

from ddq.app.arguments.subclasses import has_months, is_multi_dict, is_plain

Path = tuple[str, ...]


def class_error(sent: object, received: object, path: Path) -> ValueError:
    """Return the error for a value that would arrive as another class."""
    if isinstance(sent, float) and not math.isfinite(sent):
        return _error(path, "JSON has no infinity or NaN; pass None instead")
    if has_months(sent):
        return _error(path, "a timedelta has no months or years; give the duration in days")
    if isinstance(sent, Iterator):
        return value_error(sent, path)
    was, becomes, wanted = type(sent).__name__, type(received).__name__, _annotation(sent)
    if wanted is type(received):
        return _error(
            path, f"this {was} would not equal the {becomes} that arrives; pass a plain {becomes}"
        )
    if not _has_schema(wanted):
        return _error(path, f"this {was} would arrive as {becomes}; pass a plain {becomes}")
    advice = f"annotate it as exactly {wanted.__name__}"
    if _has_fields(sent) and _has_fields(received):
        advice += ". In a union, give each class a Literal field that identifies it"
    else:
        advice += f", or pass a plain {becomes}"
    return _error(path, f"this {was} would arrive as {becomes}; {advice}")


def value_error(sent: object, path: Path) -> ValueError:
    """Return the error for a value that would arrive as another value."""
    if isinstance(sent, Secret | SecretBytes | SecretStr):
        return _error(
            path,
            "a secret is not stored, and would arrive as asterisks; pass its name as a str, and "
            "look the secret up in the task",
        )
    if isinstance(sent, Iterator):
        return _error(path, "an iterator cannot be stored; pass list(value), annotated as a list")
    if isinstance(sent, deque) and sent.maxlen is not None:
        return _error(path, "JSON would lose this deque's maxlen; pass a deque without one")
    return _error(
        path,
        f"JSON would change this {type(sent).__name__} on its way to the worker; annotate it as "
        f"exactly {_annotation(sent).__name__}, without a validator or serializer that changes it",
    )


def key_error(sent: object, received: object, path: Path) -> ValueError:
    """Return the error for a dict with a key that would arrive as another class."""
    was, becomes, wanted = type(sent).__name__, type(received).__name__, _annotation(sent)
    advice = f"pass {becomes} keys"
    if wanted is not type(received) and _has_schema(wanted):
        advice = f"annotate the keys, as in dict[{wanted.__name__}, Any], or {advice}"
    return _error(path, f"a key of type {was} would arrive as {becomes}; {advice}")


def merged_error(sent: object, path: Path) -> ValueError:
    """Return the error for a set that would arrive with fewer members."""
    return _error(
        path,
        f"JSON would merge members of this {type(sent).__name__}, such as a date and its text, or "
        "two datetimes of one instant; pass a list, and annotate it as a list",
    )


def repeated_key_error(sent: object, path: Path) -> ValueError:
    """Return the error for a form that has several values for a key."""
    advice = f"pass {_flattening(sent)} for one value per key"
    getters = [name for name in ("getlist", "getall", "get_list") if hasattr(type(sent), name)]
    if is_multi_dict(sent):
        advice += ", or dict(value.lists()) for a list per key"
    elif getters:
        advice += f", or {{key: value.{getters[0]}(key) for key in value}} for a list per key"
    return _error(
        path,
        f"this {type(sent).__name__} has several values for a key, but shows only one; {advice}",
    )


def form_field_error(sent: object, path: Path) -> ValueError:
    """Return the error for a dataclass field that would get a form's list instead of its value."""
    return _error(
        path,
        f"this field would get a list from the {type(sent).__name__}; pass {_flattening(sent)} "
        "for one value per key, or annotate the field as a list",
    )


def _flattening(form: object) -> str:
    methods = (name for name in ("dict", "to_dict") if hasattr(type(form), name))
    return next((f"value.{name}()" for name in methods), "dict(value)")


def mapping_error(sent: object, path: Path) -> ValueError:
    """Return the error for a mapping that is no dict, and that no annotation converts to one."""
    return _error(
        path, f"JSON has no {type(sent).__name__}; annotate it as dict, or pass dict(value)"
    )


def conversion_advice(error_type: str, value: object) -> str:
    """Return the text to append to one of pydantic's errors about a value, if there is any."""
    if error_type == "set_item_not_hashable":
        return ", but JSON makes a tuple a list; annotate the members, such as set[tuple[int, int]]"
    if error_type != "string_type":
        return ""
    # Not for every type: str() of a secret, an Enum or a database row is not its value.
    if any(kind.__module__ == "django.utils.functional" for kind in type(value).__mro__):
        return ", but is a lazy object, such as the result of gettext_lazy; pass str(value)"
    advice = "; pass str(value)" if isinstance(value, UUID | PurePath) else ""
    return f", but is of type {type(value).__name__}{advice}"


def omitted_error(path: Path) -> ValueError:
    """Return the error for a private attribute or an excluded field that is not at its default."""
    return _error(
        path,
        "JSON leaves out private attributes and excluded fields; make this an ordinary field, or "
        "pass its value as a separate argument",
    )


def post_init_error(sent: object, path: Path) -> ValueError:
    """Return the error for a dataclass that would be initialized before its types are restored."""
    return _error(
        path,
        f"{type(sent).__name__}.__post_init__ would get a str instead of a UUID, Decimal, date "
        "or time; annotate the field with that type, as in dict[str, Decimal]",
    )


def table_error(model: object, path: Path) -> ValueError:
    """Return the error for a field of a SQLModel table, which ignores its annotations."""
    return _error(
        path,
        f"JSON would change this field, because SQLModel does not validate {type(model).__name__} "
        "or any other table; pass the row's id and load it in the task, or annotate and pass a "
        "model without table=True",
    )


def _annotation(value: object) -> type:
    """Return the class to annotate. pydantic rejects most subclasses of plain classes."""
    if not (_has_fields(value) or isinstance(value, enum.Enum)):
        for kind in type(value).__mro__:
            if is_plain(kind) and kind.__module__ not in {"abc", "typing"} and kind is not object:
                return kind
    return type(value)


def _has_schema(kind: type) -> bool:
    try:
        TypeAdapter(kind)
    except PydanticUserError:
        return False
    return True


def _has_fields(value: object) -> bool:
    is_named_tuple = isinstance(value, tuple) and hasattr(value, "_fields")
    return is_named_tuple or isinstance(value, BaseModel) or dataclasses.is_dataclass(value)


def _error(path: Path, text: str) -> ValueError:
    return ValueError(f"{'.'.join(path)}: {text}")
