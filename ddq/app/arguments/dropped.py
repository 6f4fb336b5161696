"""Find the stored fields that decoding drops, as it does by default after a field is renamed."""

from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any

from pydantic import AliasChoices, AliasPath, RootModel, TypeAdapter, ValidationError
from pydantic_core import ErrorDetails, InitErrorDetails, PydanticCustomError, to_jsonable_python

from ddq.app.arguments.rejections import has_fields
from ddq.app.arguments.structure import parts

_UNKNOWN = {"extra_forbidden", "unexpected_keyword_argument"}
_DROPPED = PydanticCustomError(
    "extra_forbidden",
    'no field takes this stored value; give its field a validation_alias, or set extra="ignore"',
)


def unknown_keys(adapter: TypeAdapter[Any], stored: bytes) -> Iterator[ErrorDetails]:
    """Yield an error for each key in the JSON that is no field, even of a model that allows it."""
    try:
        adapter.validator.validate_json(stored, extra="forbid")
    except ValidationError as error:
        yield from (each for each in error.errors() if each["type"] in _UNKNOWN)


def check_kept(decoded: object, unknown: list[ErrorDetails]) -> None:
    """Raise ValidationError for the unknown keys that are lost, unless their model allows that."""
    lost = [
        InitErrorDetails(type=_DROPPED, loc=each["loc"], input=None)
        for each in unknown
        if _is_lost(decoded, each)
    ]
    if lost:
        raise ValidationError.from_exception_data("Call", lost, hide_input=True)


def _is_lost(owner: Any, unknown: ErrorDetails) -> bool:
    *path, key = unknown["loc"]
    config: Mapping[str, Any] = {}
    for step in path:
        owner = _part(owner, step)
        while isinstance(owner, RootModel):
            owner = owner.root
        # A TypedDict or a plain dataclass has the config of the model around it.
        config = getattr(owner, "model_config", getattr(owner, "__pydantic_config__", config))
    if config.get("extra") in {"ignore", "allow"} or (isinstance(owner, dict) and key in owner):
        return False
    # A class may write more than it reads, such as a dataclass field with init=False.
    written = to_jsonable_python(owner, by_alias=True, bytes_mode="base64", serialize_unknown=True)
    return not (isinstance(written, dict) and (key, unknown["input"]) in written.items())


def _part(value: Any, step: str | int) -> Any:
    """Follow one step of an error's location. A step that names a union's member leads nowhere."""
    if isinstance(value, list | tuple | deque) and isinstance(step, int) and step < len(value):
        return value[step]
    if isinstance(value, set | frozenset) and isinstance(step, int):
        return next(iter(value), value)
    if isinstance(value, Mapping):
        if step in value:
            return value[step]
        return next((value[key] for key in value if str(to_jsonable_python(key)) == step), value)
    found = parts(value) or {} if has_fields(type(value)) else {}
    for name, field in getattr(type(value), "__pydantic_fields__", {}).items():
        alias = field.validation_alias
        for each in alias.choices if isinstance(alias, AliasChoices) else [alias]:
            if step == (each.path[0] if isinstance(each, AliasPath) else each):
                return found[name]
    return found.get(str(step), value)
