"""Arguments arrive as they were given, or the enqueue fails."""

import enum
import json
import subprocess
import sys
import threading
import typing
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import AfterValidator, BaseModel, Field, PositiveInt, SecretStr
from typing_extensions import TypedDict

from ddq.app import App, ArgumentError
from ddq.errors import TaskIdConflict
from ddq.testing import make_job
from tools.repo import ROOT


class Order(BaseModel):
    order_id: int = Field(alias="orderId")


@dataclass
class Item:
    image: bytes


class Charge(BaseModel):
    cents: int


class Refund(BaseModel):
    cents: int


class Tip(Charge):
    pass


class Line(BaseModel):
    sku: str
    count: int = 1
    note: str | None = None


class Session(BaseModel):
    token: str = Field("", exclude=True)
    _user: int = 0

    def of(self, user):
        self._user = user
        return self


class Status(enum.StrEnum):
    PAID = "paid"


class Payment(BaseModel, use_enum_values=True):
    status: Status = Status.PAID


class Point(TypedDict):
    x: int


class Photo(Item):
    pass


class Size(NamedTuple):
    x: int
    y: int


class Translated(str):
    """A subclass with data of its own, so that it equals no plain str."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other):
        return other is self


class Day(date):
    pass


class Login(BaseModel):
    token: str


def echo(app, annotation):
    @app.task
    def function(value: annotation):
        return value

    return function


def delivered(app, annotation, value):
    payload = echo(app, annotation).payload(value)
    return app.handler(make_job(payload))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (int, 2**70),
        (str, 'ü\0"\n😀'),
        (bytes, bytes(range(256))),
        (Decimal, Decimal("0.10")),
        (UUID, UUID(int=7)),
        (timedelta, timedelta(microseconds=1)),
        (dict[int, set[date]], {1: {date(2030, 1, 1)}}),
        (Order | None, Order(orderId=1)),
        (list[Payment], [Payment(), Payment(status=Status.PAID)]),
        (list[Item], [Item(b"\xff")]),
        (Any, {"a": [1.5, None]}),
    ],
)
def test_a_value_arrives_unchanged(app, annotation, value):
    assert repr(delivered(app, annotation, value)) == repr(value)


def test_a_time_in_the_repeated_hour_arrives(app):
    moment = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    (arrived,) = delivered(app, Sequence[datetime], (moment,))
    assert repr(arrived) == repr(moment)


@pytest.mark.parametrize(
    ("annotation", "value", "converted"),
    [
        (int, "7", 7),
        (float, 7, 7.0),
        (list[int], (7,), [7]),
        (Charge, {"cents": 7}, Charge(cents=7)),
        (Annotated[str, AfterValidator(str.lower)], "Ann", "ann"),
    ],
)
def test_an_annotation_converts_a_value_of_another_type(app, annotation, value, converted):
    assert repr(delivered(app, annotation, value)) == repr(converted)


@pytest.mark.parametrize(
    ("annotation", "value", "plain"),
    [
        (Any, Status.PAID, "paid"),
        (str, Status.PAID, "paid"),
        (Annotated[str, AfterValidator(str.upper)], Status.PAID, "PAID"),
        (int, True, 1),
        (dict[str, int], {Status.PAID: 1}, {"paid": 1}),
        (dict[str, int], defaultdict(int, a=1), {"a": 1}),
        (tuple[int, int], Size(1, 2), (1, 2)),
        (Any, Size(1, 2), (1, 2)),
        (frozenset[date], frozenset({Day(2030, 1, 1)}), frozenset({date(2030, 1, 1)})),
    ],
)
def test_a_subclass_is_stored_and_arrives_as_its_plain_value(app, annotation, value, plain):
    task = echo(app, annotation)
    assert task.payload(value) == task.payload(plain)
    assert repr(app.handler(make_job(task.payload(value)))) == repr(plain)


def test_a_set_may_mix_a_class_with_its_subclass(app):
    days = {Day(2030, 1, 2), date(2030, 1, 1)}
    assert delivered(app, set[date], days) == days


def test_a_default_that_is_a_subclass_keeps_its_bytes(app):
    assert echo(app, Payment).payload(Payment()) == (
        b'{"function":"function","arguments":{"value":{"status":"paid"}},"python_details":'
        b'{"parts":{"value":{"unset":["status"],"defaults":["status"]}}}}'
    )


@pytest.mark.parametrize(
    ("rejected", "advice", "followed"),
    [
        ((Charge, Tip(cents=1)), "annotate it as exactly Tip", (Tip, Tip(cents=1))),
        ((Any, b"a"), "annotate it as exactly bytes", (bytes, b"a")),
        ((Any, b"a"), "or pass a plain str", (Any, "a")),
        ((Any, Charge(cents=1)), "annotate it as exactly Charge", (Charge, Charge(cents=1))),
        ((float, 2**60 + 1), "annotate it as exactly int", (int, 2**60 + 1)),
        ((str, Translated("a")), "; pass a plain str", (str, "a")),
        ((Any, float("inf")), "pass None", (Any, None)),
        ((Any, range(2)), "value: .* convert it to a plain value", (Any, [0, 1])),
        ((SecretStr, SecretStr("hunter2")), "pass its name as a str", (str, "SMTP_PASSWORD")),
        ((Session, Session(token="a")), "token: .* an ordinary field", (Login, Login(token="a"))),
        ((Session, Session().of(7)), "_user: .* a separate argument", (int, 7)),
        ((deque[int], deque([1], 2)), "a deque without one", (deque[int], deque([1]))),
        ((Point, {"x": 1, "y": 2}), "y: Extra inputs are not permitted", (Point, {"x": 1})),
    ],
)
def test_following_the_advice_of_an_error_helps(app, rejected, advice, followed):
    with pytest.raises(ArgumentError, match=advice):
        delivered(App("shop"), *rejected)
    assert delivered(app, *followed) == followed[1]


def test_a_typed_dict_of_typing_works(app):
    class Standard(typing.TypedDict):
        x: int

    assert delivered(app, Standard, {"x": 1}) == {"x": 1}


def test_a_literal_field_tells_the_classes_of_a_union_apart(app):
    class TaggedCharge(Charge):
        kind: Literal["charge"] = "charge"

    class TaggedRefund(Refund):
        kind: Literal["refund"] = "refund"

    with pytest.raises(ArgumentError, match=r"value: this Refund would arrive as Charge.*Literal"):
        echo(App("shop"), Charge | Refund).payload(Refund(cents=1))
    assert type(delivered(app, TaggedCharge | TaggedRefund, TaggedRefund(cents=1))) is TaggedRefund


def test_unset_fields_stay_unset_and_keep_their_values(app):
    class Changes(BaseModel):
        name: str | None = None
        email: str | None = None
        request: UUID = Field(default_factory=uuid4)

    sent = Changes(name=None)
    arrived = delivered(app, dict[str, list[Changes]], {"a": [sent]})["a"][0]
    assert arrived.model_dump(exclude_unset=True) == {"name": None}
    assert arrived.request == sent.request


def test_stored_details_are_applied_as_far_as_they_fit(app):
    stored = (
        b'{"function":"function","arguments":{"value":[{"sku":"a","count":1},"2030-07-01T12:00:00'
        b'+02:00"]},"python_details":{"parts":{"gone":{"fold":1},"value":{"type":"tuple","parts":'
        b'{"0":{"unset":["count","gone"]},"1":{"zone":"Europe/Berlin","unset":["x"]}}}}}}'
    )
    echo(app, Sequence[Line | datetime])
    line, moment = app.handler(make_job(stored))
    assert (line.model_fields_set, moment.tzinfo) == ({"sku"}, ZoneInfo("Europe/Berlin"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "value", "stored", "other"),
    [
        (Line, Line(sku="a"), {"sku": "a", "count": 1, "note": None}, Line(sku="b")),
        (set[int], {8, 1}, [8, 1], {8}),
        (Sequence[int], (1, 2), [1, 2], (2, 1)),
    ],
)
def test_a_plain_stored_call_is_no_conflict(app, ddq_queue, annotation, value, stored, other):
    call = {"function": "function", "arguments": {"value": stored}}
    ddq_queue.client.enqueue("shop", json.dumps(call, separators=(",", ":")).encode(), task_id="a")
    task = echo(app, annotation).options(task_id="a")
    assert json.loads(task.payload(value)) != call
    assert not task.enqueue(value).created
    with pytest.raises(TaskIdConflict):
        task.enqueue(other)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (int, "hunter2"),
        (PositiveInt, 0),
        (str, "\ud800"),
        (float, float("nan")),
        (SecretStr, SecretStr("hunter2")),
        (Any, b"a"),
        (Any, float("inf")),
        (Any, object()),
        (dict, {1: 2}),
        (float, 2**60 + 1),
        (date, datetime.fromisoformat("2030-01-01")),
        (dict[str, Point], {Status.PAID: {"x": 1, "y": 2}}),
        (dict[str, Charge], defaultdict(int, a=Tip(cents=1))),
        (Item, Photo(b"")),
        (str, Translated("a")),
        (Point, {"x": 1, "y": 2}),
        (Charge | Refund, Refund(cents=1)),
        (list[Charge], [Tip(cents=1)]),
        (Session, Session(token="hunter2")),
        (Session, Session().of(7)),
    ],
)
def test_a_bad_value_fails_at_enqueue(app, ddq_queue, annotation, value):
    with pytest.raises(ArgumentError, match="function: ") as raised:
        echo(app, annotation).enqueue(value)
    assert "hunter2" not in str(raised.value)
    assert ddq_queue.tasks("shop") == []


def test_parameters_may_have_any_name_and_defaults(app):
    @app.task
    def function(self: int, json: int, *, delay: int, _x: int = 4):
        return self, json, delay, _x

    assert app.handler(make_job(function.payload(self=1, json=2, delay=3))) == (1, 2, 3, 4)
    with pytest.raises(ArgumentError, match=r"missing.*delay"):
        function.payload(1, 2)


def test_an_unusable_function_fails_at_import(app):
    for function in (lambda *values: None, lambda value, /: None, lambda: (yield)):
        with pytest.raises(TypeError):
            app.task(function)
    for annotation in (threading.Thread, "Undefined"):
        with pytest.raises(TypeError, match=r"parameter value: .* as JSON"):
            echo(app, annotation)
    echo(app, int)
    with pytest.raises(ValueError, match="already has a task"):
        echo(app, int)


TYPED = """from ddq.app import App
@App("shop").task(name="x")
async def ship(order_id: int) -> None: ...
ship.options(task_id="a").enqueue(1)
ship.options(task_id="a").enqueue("1")
ship.options(delay=30)
"""


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_type_checker_sees_the_arguments():
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", "-c", TYPED]
    out = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    assert [line.split(":")[1] for line in out.splitlines() if "error:" in line] == ["5", "6"], out
