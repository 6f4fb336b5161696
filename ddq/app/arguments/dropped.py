"""Find the stored fields that decoding drops, as it does by default after a field is renamed.

Nothing is dropped if the decoded call is written as it was stored, which is the usual case.
Otherwise, a key that is not written back gets another value, and the call is decoded again. If
that changes nothing, no field, alias, validator or ``__init__`` has taken the key.

pydantic's ``extra="forbid"`` alone cannot tell: it does not reach through an ``__init__``, which
every SQLModel has, or into an ``Iterable``, and it makes a union choose another member.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property, partial, reduce
from itertools import chain, islice, repeat
from typing import Any, NamedTuple

from pydantic import AliasChoices, AliasPath, BaseModel, RootModel, TypeAdapter, ValidationError
from pydantic_core import (
    InitErrorDetails,
    PydanticCustomError,
    from_json,
    to_json,
    to_jsonable_python,
)

from ddq.app.arguments.details import Details
from ddq.app.arguments.rejections import has_fields
from ddq.app.arguments.structure import Replay, parts, with_replays

Path = tuple[str | int, ...]

UNKNOWN_KEY = {"extra_forbidden", "unexpected_keyword_argument"}
_DROPPED = PydanticCustomError(
    "extra_forbidden",
    "no field takes this stored value; give its field validation_alias=AliasChoices(new, old), "
    'or set extra="ignore"',
)
_INVENTED = "*invented"
"""A key that no field takes and no validator knows."""
_MAX_FIELDS = 100
"""An object with more keys is a mapping, unless it is decoded as a model or a dataclass."""
_ABSENT = object()


def reader(adapter: TypeAdapter[Any]) -> Callable[[bytes], Any]:
    """Return a function that validates a call, and raises ValidationError if that drops a field."""
    if adapter.pydantic_complete and not any(map(_may_drop, _nodes(adapter.core_schema))):
        return adapter.validator.validate_json
    return _Reader(adapter).read


def _nodes(schema: Any) -> Iterator[dict[str, Any]]:
    if isinstance(schema, dict):
        if isinstance(schema.get("type"), str):
            yield schema
        schema = [*schema.values()]
    if isinstance(schema, list | tuple):
        for each in schema:
            yield from _nodes(each)


def _may_drop(node: dict[str, Any]) -> bool:
    if node["type"] == "typed-dict":
        is_envelope = "python_details" in node["fields"] or node.get("cls") is Details
        return node.get("extra_behavior") != "forbid" and not is_envelope
    return node["type"] in {"model", "dataclass"}


class _Reader:
    def __init__(self, adapter: TypeAdapter[Any]) -> None:
        self.adapter = adapter

    @cached_property
    def types(self) -> set[str]:
        return {each["type"] for each in _nodes(self.adapter.core_schema)}

    @cached_property
    def _has_functions(self) -> bool:
        return any(each.startswith("function-") for each in self.types)

    @cached_property
    def ignoring(self) -> list[set[str]]:
        """The keys of each TypedDict that ignores others. Its values do not know their class."""
        return [
            set(each["fields"])
            for each in _nodes(self.adapter.core_schema)
            if _may_drop(each) and each["type"] == "typed-dict"
            if getattr(each.get("cls"), "__pydantic_config__", {}).get("extra") == "ignore"
        ]

    def read(self, payload: bytes) -> Any:
        call = self.adapter.validator.validate_json(payload)
        # Writing would use up an iterator, which a validator may also return.
        spare = self.decode(payload) if self._has_functions or "generator" in self.types else call
        written = self.write(spare)
        if payload.startswith(written[:-1]):
            return call
        check = _Check(self, from_json(payload), spare, from_json(written))
        if lost := [InitErrorDetails(type=_DROPPED, loc=at, input=None) for at in check.lost()]:
            raise ValidationError.from_exception_data("Call", lost, hide_input=True)
        return call

    def decode(self, payload: bytes) -> Any:
        call = self.adapter.validator.validate_json(payload)
        return with_replays(call) if "generator" in self.types else call

    def write(self, call: Any) -> bytes:
        call = {"function": call["function"], "arguments": call["arguments"]}
        try:
            return self.adapter.serializer.to_json(
                call, by_alias=True, round_trip=True, warnings=False
            )
        except (TypeError, ValueError):
            return b'{"arguments":null}'  # so that every key is tried


class _Place(NamedTuple):
    """The path of a value in the payload and in the decoded call.

    Attributes:
        shape: the same for all rows of a list or dict, which are tried only once.
    """

    stored: Path
    decoded: Path
    shape: Path

    def within(self, stored: str | int, decoded: str | int, shape: str) -> "_Place":
        return _Place((*self.stored, stored), (*self.decoded, decoded), (*self.shape, shape))


class _Check:
    """Tries the keys of one stored call that were not written back."""

    def __init__(self, reader: _Reader, stored: Any, decoded: Any, written: Any) -> None:
        self._reader, self._stored, self._decoded, self._written = reader, stored, decoded, written
        self._verdicts: dict[object, bool] = {}

    def lost(self) -> Iterator[Path]:
        written = self._written["arguments"] or {}
        for name, value in self._decoded["arguments"].items():
            stored, path = self._stored["arguments"].get(name), ("arguments", name)
            yield from self._lost_in(stored, written.get(name), value, _Place(path, path, path))

    def _lost_in(self, stored: Any, written: Any, value: Any, at: _Place) -> Iterator[Path]:
        if stored == written:
            return
        if isinstance(stored, str) and "json" in self._reader.types:
            with contextlib.suppress(TypeError, ValueError):
                stored, written = from_json(stored), from_json(written)
        while isinstance(value, RootModel):
            value = value.root
        if isinstance(stored, dict):
            written = written if isinstance(written, dict) else {}
            yield from self._lost_in_object(stored, written, value, at)
        elif isinstance(stored, list):
            items = [*value] if isinstance(value, list | tuple | deque | Replay) else []
            twins = chain(written if isinstance(written, list) else (), repeat(None))
            for row, (each, twin) in enumerate(zip(stored, twins, strict=False)):
                item = items[row] if row < len(items) else _part(value, 0)
                yield from self._lost_in(each, twin, item, at.within(row, row, "*"))

    def _lost_in_object(
        self, stored: dict[str, Any], written: dict[str, Any], value: Any, at: _Place
    ) -> Iterator[Path]:
        is_record, kept = has_fields(type(value)), {}
        is_large = len(stored) > _MAX_FIELDS and not is_record
        if isinstance(value, Mapping):
            kept = dict(zip(written, value.values(), strict=False)) | dict(value)
        for key, each in stored.items():
            if each == written.get(key, _ABSENT):
                continue
            if not (is_large or key in kept):
                alike = at.shape, type(value), key, *(() if is_record else stored)
                if (is_lost := self._verdicts.get(alike)) is None:
                    matters = self._matters((*at.stored, key))
                    if not (matters or self._matters(at.stored)):
                        return  # a validator has discarded the whole object
                    is_lost = self._verdicts[alike] = not (matters or self._is_waived(at, key))
                if is_lost:
                    yield (*at.stored, key)
                    continue
            if isinstance(each, dict | list) or "json" in self._reader.types:
                name = key if is_large or key in written else _new_name(key, stored, written)
                inner = kept.get(name) if is_large or name in kept else _part(value, name)
                place = at.within(key, name, key if is_record else "*")
                yield from self._lost_in(each, written.get(name), inner, place)

    def _is_waived(self, at: _Place, key: str) -> bool:
        """Return whether the application does without a key on purpose."""
        path = at.stored
        marked = _opened(_at(self._stored, path)) | {_INVENTED: None}
        validate = self._reader.adapter.validator.validate_json
        text = to_json(marked).decode() if isinstance(_at(self._stored, path), str) else marked
        unknown = _unknown(partial(validate, to_json(_replaced(self._stored, path, text))))
        # pydantic names the place as it is after the validators, which may have moved it.
        place = next((each[:-1] for each in unknown if each[-1] == _INVENTED), None)
        owner, extra = _owner(self._decoded, place or at.decoded)
        if extra in {"ignore", "allow"} or _writes(owner, key, marked[key]):
            return True
        if isinstance(owner, dict) and any(owner.keys() <= each for each in self._reader.ignoring):
            return True
        if place is None and isinstance(owner, BaseModel):
            kind, place = type(owner), ()
            # An instance to fill keeps pydantic from calling __init__.
            own = partial(kind.__pydantic_validator__.validate_python, marked)
            unknown = _unknown(partial(own, self_instance=kind.__new__(kind)))
        # A validator that removes this key but leaves others does so on purpose.
        return place is not None and (*place, _INVENTED) in unknown and (*place, key) not in unknown

    def _matters(self, path: Path) -> bool:
        """Return whether the decoded call depends on a stored value."""
        other: list[Any] = [] if _at(self._stored, path) else [[]]
        try:
            changed = set(self._changes(_replaced(self._stored, path, other)))
        except Exception:  # noqa: BLE001 - a validator may raise anything for such a value
            return True
        # A default such as uuid4 differs in each call.
        return bool(changed and changed.difference(self._changes(self._stored)))

    def _changes(self, stored: Any) -> Iterator[Path]:
        written = self._reader.write(self._reader.decode(to_json(stored)))
        return _differing(self._written, from_json(written), ())


def _differing(one: Any, other: Any, path: Path) -> Iterator[Path]:
    if one == other:
        return
    if isinstance(one, dict) and isinstance(other, dict) and one.keys() == other.keys():
        for key, each in one.items():
            yield from _differing(each, other[key], (*path, key))
    elif isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        for at, each in enumerate(one):
            yield from _differing(each, other[at], (*path, at))
    else:
        yield path


def _new_name(key: str, stored: dict[str, Any], written: dict[str, Any]) -> str:
    """Return the key to which a value has moved, if only one can have taken it."""
    names = [name for name in written.keys() - stored if type(written[name]) is type(stored[key])]
    return names[0] if len(names) == 1 else key


def _writes(owner: object, key: str, value: object) -> bool:
    """Return whether a class writes a value that it does not read, as for a computed field."""
    written = to_jsonable_python(owner, by_alias=True, bytes_mode="base64", serialize_unknown=True)
    return isinstance(written, dict) and (key, value) in written.items()


def _opened(stored: Any) -> Any:
    """Parse the text of a ``Json`` field."""
    return from_json(stored) if isinstance(stored, str) else stored


def _at(stored: Any, path: Path) -> Any:
    return reduce(lambda each, step: _opened(each)[step], path, stored)


def _replaced(stored: Any, path: Path, value: object) -> Any:
    if not path:
        return value
    if isinstance(stored, str):
        return to_json(_replaced(from_json(stored), path, value)).decode()
    stored = stored.copy()
    stored[path[0]] = _replaced(stored[path[0]], path[1:], value)
    return stored


def _unknown(validate: Callable[..., object]) -> list[Path]:
    """Return the places of the keys that are no fields, as far as pydantic can tell."""
    with contextlib.suppress(Exception):  # a validator may raise anything for an invented key
        try:
            validate(extra="forbid")
        except ValidationError as error:
            return [each["loc"] for each in error.errors() if each["type"] in UNKNOWN_KEY]
    return []


def _owner(value: Any, path: Path) -> tuple[Any, str | None]:
    """Return the decoded value at a place, and its setting for extra keys."""
    config: Mapping[str, Any] = {}
    for step in path:
        value = _part(value, step)
        while isinstance(value, RootModel):
            value = value.root
        # A TypedDict or a plain dataclass has the config of the model around it.
        config = getattr(value, "model_config", getattr(value, "__pydantic_config__", config))
    return value, config.get("extra")


def _part(value: Any, step: str | int) -> Any:
    """Follow one step of an error's location. A step that names a union's member leads nowhere."""
    if isinstance(value, list | tuple | deque | Replay) and isinstance(step, int):
        return next(islice(value, step, None), value)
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
                return found.get(name)
    return found.get(str(step), value)
