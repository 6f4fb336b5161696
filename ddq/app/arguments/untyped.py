"""The types that arrive as themselves where no annotation names them, as under ``Any``."""

from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Any, Literal
from uuid import UUID

from pydantic import TypeAdapter

TypeName = Literal["uuid", "decimal", "datetime", "date", "time", "timedelta"]
"""This is a stored format."""

# A datetime is a date too, so it comes first.
_TYPES: dict[TypeName, type] = {
    "uuid": UUID,
    "decimal": Decimal,
    "datetime": datetime,
    "date": date,
    "time": time,
    "timedelta": timedelta,
}


def type_name(value: object) -> TypeName | None:
    """Return the name under which a value's type is stored, or None for any other type."""
    return next((name for name, kind in _TYPES.items() if isinstance(value, kind)), None)


def parsed(text: str, name: str) -> Any:
    """Return the value of this type that JSON holds as ``text``; ``text`` if there is none."""
    try:
        return _parser(name)(text)
    except (ArithmeticError, KeyError, ValueError):
        return text


@cache
def _parser(name: TypeName) -> Callable[[str], Any]:
    # pydantic rejects the NaN and the infinities that it writes.
    return Decimal if name == "decimal" else TypeAdapter(_TYPES[name]).validate_python
