"""Decoding drops no stored field, unless the model itself says so."""

import dataclasses
import json
from typing import Annotated, Any

import pytest
from pydantic import (
    AfterValidator,
    AliasChoices,
    BaseModel,
    Field,
    RootModel,
    ValidationError,
    create_model,
    model_serializer,
    model_validator,
)
from typing_extensions import TypedDict

from ddq.app import ResultMismatch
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
