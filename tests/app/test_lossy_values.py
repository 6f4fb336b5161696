"""Values of libraries that hold more than their base class shows arrive whole, or are rejected."""

import builtins
from collections import UserDict, UserList
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from types import MappingProxyType
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy as np
import pendulum
import pytest
from django.forms.utils import ErrorDict, ErrorList
from django.utils.datastructures import MultiValueDict
from django.utils.functional import lazystr
from pydantic import BaseModel, Field
from pydantic_core import core_schema

from ddq.app import App, ArgumentError
from tests.app.test_arguments import delivered

ERRORS = ErrorList(["required"], renderer=object())
FORM = ErrorDict({"email": ERRORS}, renderer=object())
PLAIN = {"email": ["required"]}
ONCE, TWICE = MultiValueDict({"s": ["1"]}), MultiValueDict({"s": ["1", "2"]})
LARGE, MONTH = np.int64(2**62 + 1), pendulum.duration(months=1)


class Search(BaseModel):
    s: str


class Aliased(BaseModel):
    text: str = Field(alias="s")


@dataclass
class Report:
    errors: list[str]


class Wrapped(UserDict, dict):
    pass


class Money(Decimal):
    pass


@pytest.mark.parametrize(
    ("annotation", "value", "arrived"),
    [
        *((each, ERRORS, ["required"]) for each in (list[str], list, Any)),
        *((each, FORM, PLAIN) for each in (dict[str, list[str]], dict, Any)),
        (tuple[str, ...], ERRORS, ("required",)),
        (dict[str, list[str]], MappingProxyType(FORM), PLAIN),
        (list[list[str]], FORM.values(), [["required"]]),
        (list[list[str]], UserList([ERRORS]), [["required"]]),
        (list[list[str]], (each for each in [ERRORS]), [["required"]]),
        (Report, Report(ERRORS), Report(["required"])),
        *((each, LARGE, 2**62 + 1) for each in (int, int | float)),
        (list[int], np.array([1, LARGE]), [1, 2**62 + 1]),
        (Any, Wrapped(a=1), {"a": 1}),
        *((each, ONCE, {"s": "1"}) for each in (dict, dict[str, str])),
        (Search, MultiValueDict({"s": ["1"], "ignored": ["1"]}), Search(s="1")),
        (timedelta, pendulum.datetime(2030, 3, 1) - pendulum.datetime(2030, 1, 1), timedelta(59)),
    ],
)
def test_a_value_arrives_with_all_its_items(app, annotation, value, arrived):
    assert repr(delivered(app, annotation, value)) == repr(arrived)


def test_an_equal_scalar_arrives_without_the_attributes_of_its_subclass(app):
    price = Money("1.5")
    price.currency = "EUR"
    assert repr(delivered(app, Decimal, price)) == "Decimal('1.5')"


@pytest.mark.parametrize("other", [(), {2, 1}])
def test_an_iterable_keeps_its_items_beside_a_value_that_is_encoded_twice(app, other):
    annotation = tuple[Iterable[int], set[int] if other else Any]
    items, arrived = delivered(app, annotation, ([1, 2], other))
    assert (list(items), arrived) == ([1, 2], other)


def test_a_list_that_contains_itself_is_rejected(app):
    endless = []
    endless.append(endless)
    with pytest.raises(ArgumentError, match="value: "):
        delivered(app, Any, endless)


@pytest.mark.parametrize(
    ("rejected", "advice", "followed"),
    [
        *(
            ((each, TWICE), r"several values.*\.dict\(\)", (dict[str, str], TWICE.dict()))
            for each in (dict, dict[str, str], Search, Aliased)
        ),
        ((dict, TWICE), r"value.getlist\(key\)", (dict, {"s": TWICE.getlist("s")})),
        *(
            ((each, value), "months or years.* days", (timedelta, pendulum.duration(days=30)))
            for each in (timedelta, Any)
            for value in (MONTH, pendulum.duration(years=1))
        ),
        ((float, LARGE), "annotate it as exactly int", (int, LARGE)),
        ((str, lazystr("a")), r"lazy.* str\(value\)", (str, str(lazystr("a")))),
        ((Any, (each for each in [1])), r"pass list\(value\)", (list[int], [1])),
        ((str, UUID(int=7)), r"type UUID; pass str\(value\)", (str, str(UUID(int=7)))),
        ((dict, {1: 2}), r"value: a key of type int.*dict\[int, Any\]", (dict[int, Any], {1: 2})),
        ((dict, {1: 2}), "or pass str keys", (dict, {"1": 2})),
    ],
)
def test_a_loss_is_rejected_with_advice_that_helps(app, rejected, advice, followed):
    with pytest.raises(ArgumentError, match=advice):
        delivered(App("shop"), *rejected)
    assert delivered(app, *followed) == followed[1]


@dataclass
class Slot:
    at: datetime


class Moment:
    """A class with its own schema, which is neither a model nor a dataclass."""

    def __init__(self, at):
        self.at = at

    def __eq__(self, other):
        return self.at == other.at

    __hash__ = None

    @classmethod
    def __get_pydantic_core_schema__(cls, _source, _handler):
        return core_schema.json_or_python_schema(
            core_schema.no_info_after_validator_function(cls, core_schema.datetime_schema()),
            core_schema.is_instance_schema(cls),
            serialization=core_schema.plain_serializer_function_ser_schema(lambda each: each.at),
        )


CLOSED = [(Iterable[datetime], lambda at: [at], next), (Moment, Moment, lambda got: got.at)]
if frozen := getattr(builtins, "frozendict", None):
    CLOSED.append((frozen[str, datetime], lambda at: frozen(a=at), lambda got: got["a"]))


@pytest.mark.parametrize(("annotation", "wrap", "read"), CLOSED)
def test_a_zone_that_no_reader_could_restore_is_rejected(app, annotation, wrap, read):
    at = datetime(2030, 3, 30, 9, tzinfo=ZoneInfo("Europe/Berlin"))
    with pytest.raises(ArgumentError, match=r"value: inside this .* time zone.* a dataclass"):
        delivered(App("shop"), annotation, wrap(at))
    assert delivered(App("shop"), Slot, Slot(at)).at.tzinfo is at.tzinfo
    assert read(delivered(app, annotation, wrap(at.astimezone(UTC)))) == at
