"""The work for a value, and the text of an error, do not grow with each of its parts."""

import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated, Any
from uuid import UUID

import pytest
from pydantic import AfterValidator, BaseModel

from ddq.app import ArgumentError
from ddq.errors import PayloadTooLarge
from tests.app.test_arguments import delivered, echo

ROW = {"id": UUID(int=7), "name": "tea", "at": datetime(2030, 1, 2, tzinfo=UTC)}


class Model(BaseModel):
    id: UUID
    name: str
    at: datetime
    note: str | None = None


@dataclass
class Record:
    id: UUID
    name: str
    at: datetime


def calls_of_ddq(work, *arguments):
    calls = []

    def note(frame, event, _):
        if event == "call" and "arguments" in frame.f_code.co_filename:
            calls.append(frame.f_code.co_name)

    sys.setprofile(note)
    try:
        work(*arguments)
    finally:
        sys.setprofile(None)
    return len([each for each in calls if each != "<genexpr>"])


@pytest.mark.parametrize(
    ("item", "make"), [(dict, dict), (Any, dict), (Model, Model), (Record, Record)]
)
def test_no_function_is_called_for_each_row(app, item, make):
    rows = [make(**ROW) for _ in range(1_000)]
    assert 0 < calls_of_ddq(echo(app, list[item]).payload, rows) < 200


@pytest.mark.parametrize("value", ["x" * 2**20, [[]] * 2**20], ids=["long", "many"])
def test_a_value_that_is_too_large_is_not_read_back(app, value):
    seen = []
    function = echo(app, Annotated[Any, AfterValidator(lambda each: seen.append(1) or each)])
    with pytest.raises(PayloadTooLarge, match=r"has \d+ bytes"):
        function.payload(value)
    assert len(seen) == 1


def test_an_error_names_the_first_items_and_counts_the_rest(app):
    with pytest.raises(ArgumentError, match=r"value\.19: [^;]*; and 19,980 more$"):
        delivered(app, list[int], ["a"] * 20_000)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[str, int], {"k" * 50_000: "a"}),
        (dict, {"k" * 50_000: b"a"}),
        (list[Model], [Model.model_construct(**ROW | {"name": 1})] * 2_000),
        (Annotated[str, AfterValidator(float)], "x" * 50_000),
    ],
    ids=["invalid key", "changed key", "serializer", "validator"],
)
def test_an_error_has_a_limited_size(app, annotation, value):
    with pytest.raises(ArgumentError) as raised:
        delivered(app, annotation, value)
    assert len(str(raised.value)) < 5_000


def test_an_error_names_the_row_and_the_column(app):
    rows = [{"a": 1, "b": [None, each]} for each in (1, "a", 2, b"a", 3)]
    with pytest.raises(ArgumentError, match=r"value\.3\.b\.1: this bytes"):
        delivered(app, list[dict], rows)
