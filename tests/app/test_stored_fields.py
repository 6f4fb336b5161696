"""Decoding drops no stored field, unless the model itself says so."""

import dataclasses
import json
import uuid
from collections.abc import Iterable
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from zoneinfo import ZoneInfo

import pydantic
import pytest
from pydantic import (
    AfterValidator,
    AliasChoices,
    BaseModel,
    BeforeValidator,
    Field,
    OnErrorOmit,
    RootModel,
    ValidationError,
    create_model,
    model_serializer,
    model_validator,
    with_config,
)
from sqlmodel import Field as SqlField
from sqlmodel import SQLModel
from typing_extensions import TypedDict

from ddq.app import ArgumentError, ResultMismatch
from ddq.app.arguments.payload import Codec, problems
from ddq.app.results import ResultCodec

STORED = {"order": 7, "cents": 500}


class Renamed(BaseModel, frozen=True):
    order: int
    amount: int | None = None


class Ignoring(Renamed, extra="ignore"):
    pass


class Allowing(Renamed, extra="allow"):
    pass


class Aliased(Renamed):
    amount: int | None = Field(None, validation_alias=AliasChoices("amount", "cents"))


class Migrating(Renamed):
    @model_validator(mode="before")
    @classmethod
    def rename(cls, data):
        return {key.replace("cents", "amount"): each for key, each in data.items()}


@dataclasses.dataclass(frozen=True)
class Record:
    order: int


class Keys(TypedDict):
    order: int


class Other(BaseModel):
    name: str


def inside(kind, **config):
    return create_model("Outer", __config__=config, inner=(kind, Field(alias="Inner")))


def codec(annotation):
    def refund(value: annotation): ...

    return Codec("refund", refund)


def decoded(annotation, stored, **others):
    call = {"function": "refund", "arguments": {"value": stored}, **others}
    return codec(annotation).decode(json.dumps(call).encode())["value"]


PLACES = {
    "alone": lambda kind: (kind, STORED),
    "list": lambda kind: (list[kind], [{"order": 1}, STORED]),
    "set": lambda kind: (frozenset[kind], [STORED]),
    "dict": lambda kind: (dict[int, kind], {"1": STORED}),
    "union": lambda kind: (Other | kind | None, STORED),
    "root": lambda kind: (RootModel[list[kind]], [STORED]),
    "model": lambda kind: (inside(kind), {"Inner": STORED}),
    "ignoring model": lambda kind: (inside(kind, extra="ignore"), {"Inner": STORED, "gone": 1}),
}


@pytest.mark.parametrize("place", PLACES)
def test_a_renamed_field_does_not_take_its_default(place):
    with pytest.raises(ValidationError) as raised:
        decoded(*PLACES[place](Renamed))
    assert "cents: no field takes this stored value" in problems(raised.value)


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", [Ignoring, Allowing, Aliased, Migrating])
def test_a_model_may_ignore_or_take_an_old_field(kind, place):
    arrived = decoded(*PLACES[place](kind), series={}, failed=1)
    assert ("500" in repr(arrived)) == (kind is not Ignoring)


@pytest.mark.parametrize(
    ("annotation", "stored"),
    [
        (Record, STORED),
        (Keys, STORED),
        (inside(Record), {"Inner": STORED}),
        (inside(Keys), {"Inner": STORED}),
        (Annotated[Renamed, AfterValidator(lambda each: each.order)], STORED),
    ],
)
def test_other_records_drop_no_field(annotation, stored):
    with pytest.raises(ValidationError, match="cents"):
        decoded(annotation, stored)


def test_a_model_among_other_keywords_drops_no_field():
    def refund(**requests: Renamed): ...

    variadic = Codec("refund", refund, variadic=True)
    assert variadic.decode(variadic.encode([], {"a": Renamed(order=1)}).payload)["a"].order == 1
    with pytest.raises(ValidationError, match=r"a\.cents"):
        variadic.decode(json.dumps({"function": "refund", "arguments": {"a": STORED}}).encode())


def test_a_result_drops_no_field():
    def refund() -> Renamed: ...

    stored = json.dumps({"function": "refund", "value": STORED}).encode()
    with pytest.raises(ResultMismatch, match=r"value\.cents"):
        ResultCodec("refund", refund, bool).decode("shop/a", stored)


class Tagged(BaseModel):
    order: int

    @model_serializer(mode="wrap")
    def tagged(self, write) -> Any:
        return write(self) | {"kind": "tagged"}


def test_a_model_may_write_more_than_it_reads():
    payload = codec(Tagged).encode([Tagged(order=7)], {}).payload
    assert b"kind" in payload
    assert codec(Tagged).decode(payload) == {"value": Tagged(order=7)}


class Initialized(Renamed):
    def __init__(self, **fields):
        super().__init__(**fields)


class Sql(SQLModel):
    order: int
    amount: int | None = None


class SqlRow(SQLModel, table=True):
    __tablename__ = "stored_fields_row"
    order: int = SqlField(primary_key=True)
    amount: int | None = None


class Wrapped(Renamed):
    @model_validator(mode="wrap")
    @classmethod
    def passed(cls, data, handler):
        return handler(data)


class Filtering(Renamed):
    @model_validator(mode="before")
    @classmethod
    def known(cls, data):
        return {key: data[key] for key in cls.model_fields if key in data}


class Box[T](BaseModel):
    inner: T


class InitBox[T](Box[T]):
    def __init__(self, **fields):
        super().__init__(**fields)


class Random(Initialized):
    token: uuid.UUID = Field(default_factory=uuid.uuid4)


class OnlyWritten(Initialized):
    amount: int | None = Field(None, serialization_alias="cents")


@pydantic.dataclasses.dataclass
class Checked:
    order: int
    token: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


@with_config(str_strip_whitespace=True)
class Configured(TypedDict):
    order: int


@with_config(extra="ignore")
class IgnoringKeys(TypedDict):
    order: int


class SqlIgnoring(Sql):
    model_config = {"extra": "ignore"}


class InitAliased(Aliased, Initialized):
    pass


class MigratingInit(Renamed):
    def __init__(self, cents=None, **fields):
        super().__init__(**{"amount": cents} | fields)


class Copying(Sql):
    @model_validator(mode="before")
    @classmethod
    def copied(cls, data):
        return {"amount": data.get("cents")} | data


def without_cents(data):
    return {key: each for key, each in data.items() if key != "cents"}


class Discarding(Sql):
    @model_validator(mode="before")
    @classmethod
    def discard(cls, data):
        return without_cents(data)


def moved(kind):
    class Moved(BaseModel):
        new: kind

        @model_validator(mode="before")
        @classmethod
        def move(cls, data):
            return {"new": data["old"]}

    return Moved


def tagged(kind):
    one = create_model("One", tag=Literal["one"], inner=kind)
    return Annotated[one | create_model("Two", tag=Literal["two"]), Field(discriminator="tag")]


HIDDEN_PLACES = {name: each for name, each in PLACES.items() if name != "set"} | {
    "or dict": lambda kind: (kind | dict[str, Any], STORED),
    "iterable": lambda kind: (Iterable[kind], [STORED]),
    "generic": lambda kind: (Box[kind], {"inner": STORED}),
    "behind init": lambda kind: (InitBox[list[kind]], {"inner": [STORED]}),
    "named tuple": lambda kind: (NamedTuple("Pair", [("inner", kind)]), [STORED]),
    "tagged": lambda kind: (tagged(kind), {"tag": "one", "inner": STORED}),
    "json": lambda kind: (pydantic.Json[kind], json.dumps(STORED)),
    "moved": lambda kind: (moved(kind), {"old": STORED}),
    "large dict": lambda kind: (dict[int, kind], dict.fromkeys(map(str, range(120)), STORED)),
}


@pytest.mark.parametrize("place", HIDDEN_PLACES)
@pytest.mark.parametrize(
    "kind", [Renamed, Initialized, Sql, SqlRow, Wrapped, Filtering, Random, OnlyWritten, Checked]
)
def test_no_kind_of_model_drops_a_field(kind, place):
    annotation, stored = HIDDEN_PLACES[place](kind)
    try:
        arrived = decoded(annotation, stored)
    except ValidationError as error:
        arrived = problems(error)
    # A union may prefer the dict, which keeps the field.
    assert arrived == STORED or "cents: no field takes this stored value" in str(arrived)


@pytest.mark.parametrize("place", HIDDEN_PLACES)
@pytest.mark.parametrize(
    "kind", [Allowing, Migrating, InitAliased, MigratingInit, Copying, SqlIgnoring, Discarding]
)
def test_each_kind_of_model_may_ignore_or_take_an_old_field(kind, place):
    arrived = decoded(*HIDDEN_PLACES[place](kind))
    shown = repr([*arrived] if place == "iterable" else arrived)
    assert "order" in shown
    assert ("500" in shown) == (kind not in {SqlIgnoring, Discarding}) or arrived == STORED


def test_a_typed_dict_drops_a_field_only_if_its_config_says_so():
    assert decoded(IgnoringKeys, STORED) == {"order": 7}
    with pytest.raises(ValidationError, match="cents"):
        decoded(Configured, STORED)


def test_a_validator_outside_the_model_may_discard_a_field_or_an_item():
    assert decoded(Annotated[Renamed, BeforeValidator(without_cents)], STORED) == Renamed(order=7)
    assert decoded(list[OnErrorOmit[Renamed]], [{"order": "x"}, {"order": 7}]) == [Renamed(order=7)]


def test_a_discarded_row_does_not_speak_for_the_others():
    with pytest.raises(ValidationError, match=r"1\.cents"):
        decoded(list[OnErrorOmit[Sql]], [{"order": "x", "cents": 1}, STORED])


def test_a_field_may_become_a_computed_one():
    class Computed(Sql):
        @pydantic.computed_field
        def cents(self) -> int:
            return 500

    assert decoded(Computed, STORED).order == 7


def test_the_rows_of_a_list_are_tried_once():
    seen = []
    annotation = Annotated[list[InitAliased], BeforeValidator(lambda rows: seen.append(1) or rows)]
    assert len(decoded(annotation, [STORED] * 50)) == 50
    assert len(seen) <= 3


def test_a_dict_for_a_model_loses_no_key_at_the_enqueue(app):
    class User(BaseModel):
        id: int

    class Lenient(User, extra="ignore"): ...

    @app.task
    def greet(user: User | dict | None = None, others: list[Lenient] = ()): ...

    with pytest.raises(ArgumentError, match=r"email: this key would be lost"):
        greet.payload({"id": 1, "email": "a"})
    assert greet.payload({"id": 1}, [{"id": 2, "email": "a"}]).endswith(b'[{"id":2}]}}')


def test_a_field_that_is_renamed_by_an_alias_keeps_its_details(app):
    class Old(BaseModel):
        at: datetime
        meta: dict
        comment: str = ""

    class New(BaseModel):
        start: datetime = Field(validation_alias=AliasChoices("start", "at"))
        info: dict = Field(validation_alias=AliasChoices("info", "meta"))
        note: str = Field("", validation_alias=AliasChoices("note", "comment"))

    def old(value: Old): ...
    def new(value: New): ...

    zone, meta = ZoneInfo("Europe/Berlin"), {"price": Decimal("1.50")}
    payload = app.task(old).payload(Old(at=datetime(2030, 3, 1, tzinfo=zone), meta=meta))
    value = app.task(new).codec.decode(payload)["value"]
    assert (value.start.tzinfo, value.info) == (zone, meta)
    assert value.model_fields_set == {"start", "info"}
