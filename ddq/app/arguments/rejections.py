"""Explain why an argument cannot arrive as it was given, and what to do instead."""

import dataclasses
import enum
import math
import sys
from collections.abc import Iterator
from pathlib import PurePath
from typing import Self
from uuid import UUID

from pydantic import (
    BaseModel,
    PydanticUserError,
    Secret,
    SecretBytes,
    SecretStr,
    TypeAdapter,
    ValidationError,
)

_MAX_PROBLEMS = 20


class RejectedError(ValueError):
    """A value cannot arrive as it was given.

    Attributes:
        at: its position among the values that are being compared together.
        path: the names that lead to it.
    """

    at = 0
    path: tuple[str, ...] = ()

    def within(self, name: object) -> Self:
        """Note that the value is this part of another."""
        self.path = (str(name), *self.path)
        return self

    def __str__(self) -> str:
        return f"{shortened('.'.join(self.path), 200)}: {super().__str__()}"


def shortened(text: str, most: int = 4_000) -> str:
    """Cut the middle out of a long text, whose end usually says what to do."""
    return text if len(text) <= most else f"{text[: most // 2]} ... {text[-most // 2 :]}"


def problems(error: ValidationError) -> str:
    """Describe the first invalid fields on one line, without their values, which may be secret."""
    found = [
        f"{shortened('.'.join(map(str, each['loc'])), 200) or 'payload'}: "
        + shortened(each["msg"] + _conversion_advice(each["type"], each["input"]), 400)
        for each in error.errors(include_url=False)[:_MAX_PROBLEMS]
    ]
    if others := error.error_count() - len(found):
        found.append(f"and {others:,} more")
    return shortened("; ".join(found))


def _conversion_advice(error_type: str, value: object) -> str:
    if error_type == "set_item_not_hashable":
        return ", but JSON makes a tuple a list; annotate the members, such as set[tuple[int, int]]"
    if error_type != "string_type":
        return ""
    # Not for every type: str() of a secret, an Enum or a database row is not its value.
    if any(kind.__module__ == "django.utils.functional" for kind in type(value).__mro__):
        return ", but is a lazy object, such as the result of gettext_lazy; pass str(value)"
    advice = "; pass str(value)" if isinstance(value, UUID | PurePath) else ""
    return f", but is of type {type(value).__name__}{advice}"


def class_error(sent: object, received: object) -> RejectedError:
    """Return the error for a value that would arrive as another class."""
    if isinstance(sent, float) and not math.isfinite(sent):
        return RejectedError("JSON has no infinity or NaN; pass None instead")
    if isinstance(sent, Iterator):
        return RejectedError("an iterator cannot be stored; pass list(value), annotated as a list")
    was, becomes, wanted = type(sent).__name__, type(received).__name__, _annotation(sent)
    if wanted is type(received):
        return RejectedError(
            f"this {was} would not equal the {becomes} that arrives; pass a plain {becomes}"
        )
    advice = f"pass a plain {becomes}"
    if has_fields(type(sent)) and has_fields(type(received)):
        advice = "in a union, give each class a Literal field that identifies it"
    if _has_schema(wanted):
        advice = f"annotate it as exactly {wanted.__name__}, or {advice}"
    return RejectedError(f"this {was} would arrive as {becomes}; {advice}")


def value_error(sent: object) -> RejectedError:
    """Return the error for a value that would arrive as another value."""
    if isinstance(sent, Secret | SecretBytes | SecretStr):
        return RejectedError(
            "a secret is not stored, and would arrive as asterisks; pass its name as a str, and "
            "look the secret up in the task"
        )
    return RejectedError(
        f"JSON would change this {type(sent).__name__} on its way to the worker; annotate it as "
        f"exactly {_annotation(sent).__name__}, without a validator or serializer that changes it"
    )


def key_error(sent: object, received: object) -> RejectedError:
    """Return the error for a dict with a key that would arrive as another class."""
    was, becomes, wanted = type(sent).__name__, type(received).__name__, _annotation(sent)
    advice = f"pass {becomes} keys"
    if wanted is not type(received) and _has_schema(wanted):
        advice = f"annotate the keys, as in dict[{wanted.__name__}, Any], or {advice}"
    return RejectedError(f"a key of type {was} would arrive as {becomes}; {advice}")


def is_plain(kind: type) -> bool:
    """Return whether a class is a scalar or container of the standard library."""
    package = kind.__module__.partition(".")[0]
    # make_dataclass puts its classes into the module `types`.
    return package in sys.stdlib_module_names and not dataclasses.is_dataclass(kind)


def has_fields(kind: type) -> bool:
    """Return whether a class is a model or a dataclass."""
    return BaseModel in kind.__mro__ or dataclasses.is_dataclass(kind)


def _annotation(value: object) -> type:
    """Return the class to annotate. pydantic rejects most subclasses of plain classes."""
    if not (has_fields(type(value)) or hasattr(value, "_make") or isinstance(value, enum.Enum)):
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
