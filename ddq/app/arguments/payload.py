"""Encode a call as JSON: ``{"function": "cancel_unpaid", "arguments": {"order_id": 7}}``.

Two more keys appear only where a call needs them: ``python_details`` (see ``details.Details``), and
``positional``, the number of arguments that a decorated function got by position. A call whose
details restore a UUID, Decimal, date or time also has the argument ``"*typed"``.

An equal call must always get equal bytes, because the store compares digests to tell a retry from
a conflict. So ``"*typed"`` is written although decoding does not need it.

The keywords that ``**kwargs`` receives are stored like all others, so that a deploy can turn one
into a parameter, or the reverse. The values of ``*args`` are a list under the key ``"*args"``.

An argument that is its parameter's default is left out only if it cannot be stored, such as None
for ``address: int = None``.
"""

import itertools
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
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

from ddq.app.arguments.defaults import without_rejected
from ddq.app.arguments.details import Details, has_types, restored
from ddq.app.arguments.dropped import UNKNOWN_KEY, reader
from ddq.app.arguments.exact import differences, names_types
from ddq.app.arguments.given import are_equal, check_conversion, may_be_misread, readable
from ddq.app.arguments.rejections import problems as problems  # noqa: PLC0414 - exported
from ddq.app.arguments.rejections import shortened
from ddq.app.arguments.signature import Parameters
from ddq.app.arguments.structure import SCALARS, classes_in, is_lazy, with_replays, with_sorted_sets
from ddq.app.arguments.variadic import ARGS, KWARGS, fields_of, with_other_keys
from ddq.client.codec.tasks import refused
from ddq.config import LIMITS
from ddq.errors import PayloadTooLarge

TYPED = "*typed"

_CONFIG = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", allow_inf_nan=False)
_JSON_TYPES = (bool, int, float, str)
_WITHOUT_DETAILS = SCALARS | {list, dict}
_PLAIN_DATA = _WITHOUT_DETAILS | {tuple, set, frozenset, date, datetime, time, timedelta, Decimal}
_PLAIN_MAX_BYTES = 4_000
"""A larger payload may hold an integer with too many digits for the JSON parser."""


class ArgumentError(TypeError, ValueError):
    """The arguments do not match the function's signature or annotations. Nothing was enqueued."""


class _TooLargeError(Exception):
    """Ends the encoding as soon as the payload, its only argument, is known to be too large."""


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

    max_bytes = LIMITS.payload_max_bytes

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
        self._read = reader(self._adapter)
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
        """Encode a call, or raise ArgumentError or PayloadTooLarge."""
        try:
            given = self._parameters.bind(args, kwargs)
            kinds: Collection[type] = [*map(type, given.values())]
            is_plain = kinds == self._plain_types
            if not (is_plain or SCALARS.issuperset(kinds)):
                given, kinds = self._readable(given)
            try:
                # JSON's own types arrive unchanged under their own annotations.
                if is_plain and len(plain := self._dump(self._validate(given))) <= _PLAIN_MAX_BYTES:
                    return Encoded(plain, ())
                return self._encode(given, kinds, len(args))
            except _TooLargeError:
                raise
            except Exception:
                if not (defaults := self._parameters.defaults_among(given)):
                    raise
            return self._encode_without(defaults, given, kinds, len(args))
        except _TooLargeError as error:
            return self._too_large(*error.args)
        except ValidationError as error:
            raise ArgumentError(f"{self._name}: {problems(error)}") from None
        except (OverflowError, RecursionError, TypeError, ValueError) as error:
            raise ArgumentError(f"{self._name}: {shortened(str(error))}") from None

    def _too_large(self, payload: bytes) -> Encoded:
        error = refused("task.payload", f"has {len(payload)} bytes; give at most {self.max_bytes}")
        raise PayloadTooLarge(error.message, violations=error.violations) from None

    def _readable(self, given: dict[str, Any]) -> tuple[dict[str, Any], set[type]]:
        """Return the arguments as pydantic has to get them, and the classes in them."""
        try:
            kinds = classes_in([*given.values()], most=self.max_bytes)
        except OverflowError:
            self._dump(
                self._validate(given)
            )  # finds the size, or the argument that contains itself
            raise
        if any(map(may_be_misread, kinds)):
            given = readable(given)
            kinds |= classes_in([*given.values()])
        return given, kinds

    def _encode_without(
        self,
        defaults: Sequence[str],
        given: dict[str, Any],
        kinds: Collection[type],
        positional: int,
    ) -> Encoded:
        def encode(kept: dict[str, Any]) -> Encoded:
            # The arguments after a gap arrive by keyword, or they would move into it.
            return self._encode(kept, kinds, min(positional, len(self._leading(kept))))

        return without_rejected(encode, given, defaults)

    def _validate(self, arguments: dict[str, Any]) -> dict[str, Any]:
        validate = self._adapter.validator.validate_python
        try:
            call = validate({"function": self._name, "arguments": arguments})
        except KeyError:
            # pydantic rebuilds a Sequence from its items, which fails for DRF's ReturnList.
            lists = {name: [*each] for name, each in arguments.items() if isinstance(each, list)}
            call = validate({"function": self._name, "arguments": arguments | lists})
        validated: dict[str, Any] = call["arguments"]
        return validated

    def _encode(self, given: dict[str, Any], kinds: Collection[type], positional: int) -> Encoded:
        if TYPED in given:
            raise TypeError(f"{TYPED} is reserved; give the keyword another name")
        sent = self._validate(given)
        if self._is_variadic and (dropped := given.keys() - sent.keys()):
            raise TypeError(f"{min(dropped)} would not arrive; remove the alias of its parameter")
        if is_converted := not are_equal(given, sent):
            if dict in kinds and _PLAIN_DATA.issuperset(kinds):
                self._reject_lost_keys(given)
            kinds = classes_in([*sent.values()])
            sent = with_replays(sent) if any(map(is_lazy, kinds)) else sent
        payload = plain = self._dump(sent)
        if is_converted:
            check_conversion(given, sent)
        is_json = _WITHOUT_DETAILS.issuperset(kinds)
        if not is_json and any(issubclass(each, AbstractSet) for each in kinds):
            payload = self._dump(with_sorted_sets(sent))
        received = self._adapter.validator.validate_json(payload)["arguments"]
        if ARGS in received:
            received[ARGS] = tuple(received[ARGS])  # as decode returns a named tuple
        if not (is_json and sent == received):
            payload = self._with_details(payload, given, sent, received)
        if payload is plain and not self._parameters.is_wrapped:
            return Encoded(payload, ())
        return self._with_equivalents(sent, payload, plain, positional)

    def _reject_lost_keys(self, given: dict[str, Any]) -> None:
        """Raise ValueError if a dict becomes a model that has no field for one of its keys."""
        try:
            self._read(to_json({"function": self._name, "arguments": given}))
        except ValidationError as error:
            for each in error.errors():
                if each["type"] in UNKNOWN_KEY:
                    raise ValueError(
                        f"{'.'.join(map(str, each['loc'][1:]))}: this key would be lost; leave it "
                        'out, or set extra="ignore" on its model'
                    ) from None
        except ValueError:
            pass  # the value has no JSON form of its own, such as bytes

    def _with_details(
        self, payload: bytes, given: dict[str, Any], sent: dict[str, Any], received: dict[str, Any]
    ) -> bytes:
        if not (details := differences([sent], [received])[0]):
            return payload
        if names_types(details):
            # This makes ``encode`` leave out a default that needs a type, as the stored form does.
            for name in self._parameters.defaults_among(given):
                if names_types(differences([sent.get(name)], [received.get(name)])[0]):
                    raise TypeError(f"{name}: this default cannot be stored; leave it out")
            payload = b'%b,"%b":true}}' % (payload[:-2], TYPED.encode())
        return b'%b,"python_details":{%b}}' % (payload[:-1], details.encode())

    def _with_equivalents(
        self, sent: dict[str, Any], payload: bytes, plain: bytes, positional: int
    ) -> Encoded:
        equivalents = [plain]  # a stored call may lack the details
        if self._parameters.is_wrapped and ARGS not in sent:
            # f(7) and f(n=7) are one call, although a decorator can tell them apart.
            counts = range(1, len(self._leading(sent)) + 1)
            spellings = [payload, *(b'%b,"positional":%d}' % (payload[:-1], n) for n in counts)]
            if self._parameters.accepts_positions(positional):
                payload = spellings[positional]
            equivalents += spellings
        return Encoded(
            payload, tuple(each for each in dict.fromkeys(equivalents) if each != payload)
        )

    def _dump(self, arguments: dict[str, Any]) -> bytes:
        call = {"function": self._name, "arguments": arguments}
        try:
            payload = self._adapter.serializer.to_json(
                call, by_alias=True, round_trip=True, warnings="error"
            )
        except ValueError as error:
            if len(arguments) > 1:
                for name, value in arguments.items():
                    self._dump({name: value})  # raises for the argument at fault
            raise ValueError(
                f"{', '.join(arguments)}: {error}; convert it to a plain value, such as a str, an "
                "int, a list or a dict. For a database row, pass an id and load it in the task"
            ) from None
        if len(payload) > self.max_bytes:
            raise _TooLargeError(payload)
        return payload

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
            call = self._read(payload)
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
            return self._read(to_json(stored | {"arguments": kept}))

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


def _record(fields: dict[str, Any], *, extra: str) -> Any:
    # Not a model, which reserves names such as `json`, `schema` and `_private`.
    make: Any = TypedDict
    record = make("Call", fields)
    record.__pydantic_config__ = {**_CONFIG, "extra": extra}
    return record
