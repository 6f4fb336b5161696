"""Interpret the annotations of ``*args`` and ``**kwargs``."""

import inspect
from types import GenericAlias
from typing import (
    Annotated,
    Any,
    NotRequired,
    ParamSpecArgs,
    ParamSpecKwargs,
    Required,
    TypeVarTuple,
    Unpack,
    get_args,
    get_origin,
    get_type_hints,
)

import typing_extensions
from pydantic import GetCoreSchemaHandler, GetPydanticSchema

ARGS = "*args"
"""The key of the values that ``*args`` receives. No parameter can have this name."""
KWARGS = "**kwargs"
"""Among the fields of a call, stands for every keyword that is not the name of a parameter."""

_UNPACK = (Unpack, typing_extensions.Unpack)


def fields_of(parameter: inspect.Parameter, hint: Any) -> dict[str, Any]:
    """Return the keys that a parameter adds to the arguments of a stored call, with their types."""
    if isinstance(hint, ParamSpecArgs | ParamSpecKwargs):
        hint = Any
    unpacked: Any = get_args(hint)[0] if get_origin(hint) in _UNPACK else None
    if isinstance(hint, GenericAlias) and hint.__unpacked__:
        # Newer Pythons do not convert *tuple[...] to Unpack.
        unpacked = GenericAlias(tuple, get_args(hint))
    if parameter.kind is parameter.VAR_POSITIONAL:
        if isinstance(unpacked, TypeVarTuple):
            hint, unpacked = Any, None
        return {ARGS: _optional(unpacked or GenericAlias(tuple, (hint, ...)))}
    if parameter.kind is not parameter.VAR_KEYWORD:
        return {parameter.name: hint if parameter.default is parameter.empty else _optional(hint)}
    if unpacked is None:
        return {KWARGS: hint}
    keys = get_origin(unpacked) or unpacked
    return {
        name: each if name in keys.__required_keys__ else _optional(each)
        for name, each in get_type_hints(keys, include_extras=True).items()
    }


def _optional(hint: Any) -> Any:
    return hint if get_origin(hint) in {Required, NotRequired} else NotRequired[hint]


def with_other_keys(record: Any, hint: Any) -> Any:
    """Return a TypedDict whose extra keys are validated and serialized as ``hint``."""

    def schema(source: Any, handler: GetCoreSchemaHandler) -> Any:
        made = handler(source)
        fields: Any = handler.resolve_ref_schema(made)
        fields.update(extra_behavior="allow", extras_schema=handler.generate_schema(hint))
        return made

    return Annotated[record, GetPydanticSchema(schema)]
