"""Encode a call as JSON: ``{"function": "cancel_unpaid", "arguments": {"order_id": 7}}``.

Two more keys appear only where a call needs them: ``python_details`` (see ddq.app.arguments.exact), and
``positional``, the number of arguments that a decorated function got by position. A call whose
details restore a UUID, Decimal, date or time also has the argument ``"*typed"``.

An equal call must always get equal bytes, because the store compares digests to tell a retry from
a conflict. So ``"*typed"`` is written although decoding does not need it.

The keywords that ``**kwargs`` receives are stored like all others, so that a deploy can turn one
into a parameter, or the reverse. The values of ``*args`` are a list under the key ``"*args"``.

An argument that is its parameter's default is left out only if it cannot be stored, such as None
for ``address: int = None``.
"""

import contextlib
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NotRequired, TypedDict

from pydantic import (
    AwareDatetime,
    ConfigDict,
    NonNegativeInt,
    PydanticUserError,
    TypeAdapter,
    ValidationError,
)
from pydantic_core import from_json, to_json

from ddq.app.arguments.defaults import can_be_read_again, without_rejected
from ddq.app.arguments.exact import Details, check_conversion, differences, has_types, restored
from ddq.app.arguments.forms import check_forms, reject_mappings, with_flat_forms
from ddq.app.arguments.rejections import conversion_advice
from ddq.app.arguments.signature import Parameters
from ddq.app.arguments.structure import are_scalars, same_scalars, with_replays, with_sorted_sets
from ddq.app.arguments.subclasses import Copies, readable
from ddq.app.arguments.variadic import ARGS, KWARGS, fields_of, with_other_keys

TYPED = "*typed"

_CONFIG = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", allow_inf_nan=False)
_JSON_TYPES = (bool, int, float, str)
_PLAIN_MAX_BYTES = 4_000
"""A larger payload may hold an integer with too many digits for the JSON parser."""


class ArgumentError(TypeError, ValueError):
    """The arguments do not match the function's signature or annotations. Nothing was enqueued."""


class Envelope(TypedDict):
    """The part of a payload that can be read without knowing its function."""

    function: str
    occurrence: NotRequired[AwareDatetime]
    series: NotRequired[Any]


read_envelope: Callable[[bytes], Envelope] = TypeAdapter(Envelope).validator.validate_json


def call_prefix(name: str) -> bytes:
    """Return the bytes with which this library begins each call of a function."""
    return b'{"function":%b,' % to_json(name)


@dataclass(slots=True, unsafe_hash=True)
class Encoded:
    """A call that is ready to be enqueued.

    Attributes:
        equivalents: other payloads under which the same call may be stored already.
    """

    payload: bytes
    equivalents: tuple[bytes, ...]


class Codec:
    """Converts between the arguments of one function and payloads."""

    def __init__(
        self, name: str, function: Callable[..., object], *, variadic: bool = False
    ) -> None:
        self._name = name
        self._is_variadic = variadic
        self._parameters = Parameters(name, function, variadic=variadic)
        self._signature = self._parameters.signature
        self._by_position = self._parameters.by_position
        try:
            self._adapter = _adapter(dict(self._fields(probe=False)))
        except (NameError, PydanticUserError, TypeError):
            # A schema per parameter finds the one at fault, but would slow down every import.
            self._adapter = _adapter(dict(self._fields(probe=True)))
        self._plain_types: list[type] | None = None
        if not (variadic or self._parameters.is_wrapped or self._parameters.bound):
            types = [*map(self._parameters.annotation, self._signature.parameters)]
            self._plain_types = types if all(each in _JSON_TYPES for each in types) else None

    def _fields(self, *, probe: bool) -> Iterator[tuple[str, Any]]:
        for name, parameter in self._signature.parameters.items():
            try:
                fields = fields_of(parameter, self._parameters.annotation(name))
                if probe:
                    _adapter(fields)
            except (AttributeError, NameError, PydanticUserError, SyntaxError, TypeError) as error:
                if name in self._parameters.bound:
                    continue  # the partial supplies it in the worker
                raise TypeError(f"{self._name}: parameter {name}: {remedy(error)}") from error
            yield from fields.items()

    def encode(self, args: Sequence[object], kwargs: Mapping[str, object]) -> Encoded:
        """Encode a call, or raise ArgumentError."""
        try:
            given = self._parameters.bind(args, kwargs)
            try:
                return self._encode(given, len(args))
            except Exception:
                defaults = self._parameters.defaults_among(given)
                others = map(given.get, given.keys() - defaults)
                if not (defaults and all(map(can_be_read_again, others))):
                    raise
            return self._encode_without(defaults, given, len(args))
        except ValidationError as error:
            raise ArgumentError(f"{self._name}: {problems(error)}") from None
        except (TypeError, ValueError) as error:
            raise ArgumentError(f"{self._name}: {error}") from None

    def _encode_without(
        self, defaults: Sequence[str], given: dict[str, Any], positional: int
    ) -> Encoded:
        def encode(kept: dict[str, Any]) -> Encoded:
            # The arguments after a gap arrive by keyword, or they would move into it.
            return self._encode(kept, min(positional, len(self._leading(kept))))

        return without_rejected(encode, given, defaults)

    def _validate(self, arguments: dict[str, Any]) -> dict[str, Any]:
        validate: Callable[[object], dict[str, Any]] = self._adapter.validator.validate_python
        try:
            return validate({"function": self._name, "arguments": arguments})
        except KeyError:
            # pydantic rebuilds a Sequence from its items, which fails for DRF's ReturnList.
            lists = {name: [*each] for name, each in arguments.items() if isinstance(each, list)}
            return validate({"function": self._name, "arguments": arguments | lists})

    def _encode(self, original: dict[str, Any], positional: int) -> Encoded:
        if TYPED in original:
            raise TypeError(f"{TYPED} is reserved; give the keyword another name")
        given = original
        copies: Copies = {}
        # JSON's own types arrive unchanged under their own annotations, and need no comparison.
        is_plain = [*map(type, given.values())] == self._plain_types
        if not (is_plain or are_scalars(given)):
            with contextlib.suppress(RecursionError):  # pydantic reports a circular reference
                given = {name: readable(each, copies) for name, each in given.items()}
        call = self._validate(given)
        sent = call["arguments"]
        if self._is_variadic and (dropped := given.keys() - sent.keys()):
            raise TypeError(f"{min(dropped)} would not arrive; remove the alias of its parameter")
        if not (is_plain or are_scalars(sent)):
            with contextlib.suppress(RecursionError):
                call["arguments"] = with_replays(sent)
        try:
            payload = plain = self._dump(call)
        except ValueError as error:
            name = self._unserializable(sent)
            with contextlib.suppress(RecursionError):
                reject_mappings(sent.get(name), (name,))
            raise ValueError(
                f"{name}: {error}; convert it to a plain value, such as a "
                "str, an int or a list. For a database row, pass an id and load it in the task"
            ) from None
        if is_plain and len(payload) <= _PLAIN_MAX_BYTES:
            return Encoded(payload, ())
        if not same_scalars(given, received := self._read_back(payload)):
            check_forms(original, call["arguments"], copies)
            check_conversion(given, sent)
            if (flat := with_flat_forms(call["arguments"], received)) is not call["arguments"]:
                call["arguments"], sent = flat, with_flat_forms(sent, received)
                received = self._read_back(payload := self._dump(call))
            if (ordered := with_sorted_sets(call["arguments"])) is not call["arguments"]:
                call["arguments"] = ordered
                received = self._read_back(payload := self._dump(call))
            # A SecretStr would arrive as asterisks.
            if details := differences(sent, received):
                call["python_details"] = details
                if has_types(details):
                    self._reject_typed_defaults(original, details)
                    call["arguments"] = call["arguments"] | {TYPED: True}
                payload = self._dump(call)
        if payload is plain and not self._parameters.is_wrapped:
            return Encoded(payload, ())
        return self._with_equivalents(call, payload, plain, positional)

    def _reject_typed_defaults(self, given: dict[str, Any], details: Details) -> None:
        """Make ``encode`` leave out a default that needs a stored type, as the stored form does."""
        for name in self._parameters.defaults_among(given):
            if has_types(details.get("parts", {}).get(name, {})):
                raise TypeError(f"{name}: pass no iterator in a call that passes this default")

    def _read_back(self, payload: bytes) -> dict[str, Any]:
        """Decode a new payload, without the defaults that fill the gaps before ``*args``."""
        stored: dict[str, Any] = self._adapter.validator.validate_json(payload)["arguments"]
        if ARGS in stored:
            stored[ARGS] = tuple(stored[ARGS])  # as decode returns a named tuple
        return stored

    def _with_equivalents(
        self, call: dict[str, Any], payload: bytes, plain: bytes, positional: int
    ) -> Encoded:
        sent = call["arguments"]
        equivalents = [plain]  # a stored call may lack the details
        if self._parameters.is_wrapped and ARGS not in sent:
            # f(7) and f(n=7) are one call, although a decorator can tell them apart.
            counts = range(1, len(self._leading(sent)) + 1)
            spellings = [payload, *(self._dump(call | {"positional": each}) for each in counts)]
            if self._parameters.accepts_positions(positional):
                payload = spellings[positional]
            equivalents += spellings
        return Encoded(
            payload, tuple(each for each in dict.fromkeys(equivalents) if each != payload)
        )

    def _dump(self, call: dict[str, Any]) -> bytes:
        return self._adapter.serializer.to_json(
            call, by_alias=True, round_trip=True, warnings="error"
        )

    def _unserializable(self, arguments: Mapping[str, object]) -> str:
        """Return the name of the first argument that has no JSON form."""
        for name, value in arguments.items():
            try:
                self._dump({"function": self._name, "arguments": {name: value}})
            except ValueError:
                return name
        return "arguments"

    def _leading(self, arguments: Mapping[str, object]) -> list[str]:
        return list(itertools.takewhile(arguments.__contains__, self._by_position))

    def decode(self, payload: bytes) -> dict[str, Any]:
        """Return the arguments by name, or raise ValidationError."""
        args, kwargs = self.decode_call(payload)
        if not args:
            return kwargs
        named = dict(zip(self._by_position, args, strict=False))
        if surplus := args[len(named) :]:
            named[ARGS] = tuple(surplus)
        return named | kwargs

    def decode_call(self, payload: bytes) -> tuple[Sequence[Any], dict[str, Any]]:
        """Return the positional and the keyword arguments, or raise ValidationError."""
        try:
            call = self._adapter.validator.validate_json(payload)
        except Exception:
            if (call := self._read_with_nulls(payload)) is None:
                raise
        kwargs = call["arguments"]
        kwargs.pop(TYPED, None)
        if "python_details" in call:
            kwargs = restored(kwargs, call["python_details"])
            if has_types(call["python_details"]):
                self._check_strings(call["arguments"], kwargs)
        if ARGS in kwargs:
            # A parameter with a default may have been added since the call was stored.
            parameters = self._signature.parameters
            leading = [kwargs.pop(name, parameters[name].default) for name in self._by_position]
            return [*leading, *kwargs.pop(ARGS)], kwargs
        if "positional" in call:
            names = self._leading(kwargs)[: call["positional"]]
            return [kwargs.pop(name) for name in names], kwargs
        return (), kwargs

    def _check_strings(self, decoded: dict[str, Any], typed: dict[str, Any]) -> None:
        """Raise ValidationError if a restored value is annotated as str since a deploy."""

        def rejected(arguments: dict[str, Any]) -> tuple[set[object], Exception | None]:
            try:
                self._validate(arguments)
            except ValidationError as error:
                return {
                    each["loc"] for each in error.errors() if each["type"] == "string_type"
                }, error
            except Exception:  # noqa: BLE001, S110 - a validator may not accept its own output
                pass
            return set(), None

        places, error = rejected(typed)
        if error and places and not places <= rejected(decoded)[0]:
            raise error

    def _read_with_nulls(self, payload: bytes) -> Any:
        """Read a call with null for a default of None, as Go sends it; return None for others."""
        try:
            stored = from_json(payload)
            nulls = {name: None for name, each in stored["arguments"].items() if each is None}
        except (AttributeError, KeyError, TypeError, ValueError):
            return None
        if not (defaults := self._parameters.defaults_among(nulls)):
            return None

        def read(kept: dict[str, Any]) -> Any:
            return self._adapter.validator.validate_json(to_json(stored | {"arguments": kept}))

        call = without_rejected(read, stored["arguments"], defaults)
        return call | {"arguments": dict.fromkeys(defaults) | call["arguments"]}


def remedy(error: BaseException, for_rows: str = "pass an id and load it in the task") -> str:
    """Say what to do about an annotation that has caused this error."""
    if isinstance(error, NameError):
        return (
            f"{error.name} is not defined at run time; define or import it at the top level of "
            "the module, above the function and outside `if TYPE_CHECKING`. The type must be "
            "serializable as JSON"
        )
    return (
        "its type cannot be serialized as JSON; use a type such as int, str, datetime, a "
        f"dataclass or a pydantic model. For a database row or a connection, {for_rows}"
    )


def _adapter(fields: dict[str, Any]) -> TypeAdapter[dict[str, Any]]:
    fields = fields | {TYPED: NotRequired[Literal[True]]}
    if KWARGS in fields:
        # Without *args, the values for it must not pass as one more keyword.
        named = fields | {ARGS: fields.get(ARGS, NotRequired[tuple[()]])}
        of_others = named.pop(KWARGS)
        arguments = with_other_keys(_record(named, extra="forbid"), of_others)
    else:
        arguments = _record(fields, extra="forbid")
    keys = {
        "function": str,
        "arguments": arguments,
        "python_details": NotRequired[Details],
        "positional": NotRequired[NonNegativeInt],
    }
    # Bytes are serialized by the adapter's config, which a bare TypedDict may not be given.
    return TypeAdapter(_record(keys, extra="ignore") | None, config=_CONFIG)


def problems(error: ValidationError) -> str:
    """Describe each invalid field on one line, without its value, which may be secret."""
    return "; ".join(
        f"{'.'.join(map(str, each['loc'])) or 'payload'}: {each['msg']}"
        + conversion_advice(each["type"], each["input"])
        for each in error.errors()
    )


def _record(fields: dict[str, Any], *, extra: str) -> Any:
    # Not a model, which reserves names such as `json`, `schema` and `_private`.
    make: Any = TypedDict
    record = make("Call", fields)
    record.__pydantic_config__ = {**_CONFIG, "extra": extra}
    return record
