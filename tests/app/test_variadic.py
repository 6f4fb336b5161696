"""Functions with *args and **kwargs."""

import functools
import threading
from datetime import date, datetime
from typing import Annotated, NotRequired, ParamSpec, TypeVarTuple, Unpack
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field
from typing_extensions import TypedDict

from ddq.app import App, ArgumentError
from ddq.testing import make_job
from ddq.worker import Snooze

DAY = date(2030, 1, 2)
NOON = datetime(2030, 1, 2, 12, tzinfo=ZoneInfo("Europe/Berlin"))
P = ParamSpec("P")
Ts = TypeVarTuple("Ts")


class Line(BaseModel):
    count: int = 1


class Filters(TypedDict):
    since: date
    limit: NotRequired[int]


def tag(user, kind="a", *labels, flag=False, **extra):
    return user, kind, labels, flag, [*extra.items()]


def forwarding(function):
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


class Forwarding:
    def __init__(self, function):
        self.function = function

    def __call__(self, *args, **kwargs):
        return self.function(*args, **kwargs)


@pytest.mark.parametrize(
    "function", [tag, functools.wraps(tag)(forwarding(tag)), functools.partial(tag, by="shop")]
)
def test_a_call_arrives_like_a_direct_call(app, function):
    task = app.task(function, variadic=True)
    for args, kwargs in (
        ((1,), {}),
        ((), {"z": 1, "user": 2, "a": None}),
        ((1, "b"), {"z": (1,), "flag": (2,)}),
        ((1, "b", 2, [3], (4,)), {"z": {"a": 1}, "flag": True}),
        ((1, "b", 2), {"labels": 1, "extra": 2, "args": 3, "a b": 4, "**kwargs": 5}),
    ):
        assert app.handler(make_job(task.payload(*args, **kwargs))) == function(*args, **kwargs)


def test_the_stored_form(app, ddq_queue):
    task = app.task(tag, variadic=True)
    assert task.payload(7) == b'{"function":"tag","arguments":{"user":7}}'
    assert task.payload(7, "b", 1, z=2, flag=True) == (
        b'{"function":"tag","arguments":{"user":7,"kind":"b","*args":[1],"flag":true,"z":2}}'
    )
    task.enqueue(7, "b", 1, z=2)
    assert ddq_queue.enqueued(task)[0].arguments == {"user": 7, "kind": "b", "*args": (1,), "z": 2}


@pytest.mark.parametrize("value", [DAY, NOON, b"\xff", Line(), 1.5])
def test_an_annotation_applies_to_each_value(app, value):
    @app.task(variadic=True)
    def echo(*args: type(value), **kwargs: type(value)):
        return args, kwargs

    arrived = app.handler(make_job(echo.payload(value, value, one=value)))
    assert repr(arrived) == repr(((value, value), {"one": value}))
    with pytest.raises(ArgumentError, match=r"\*args\.1"):
        echo.payload(value, None)
    with pytest.raises(ArgumentError, match=r"arguments\.one"):
        echo.payload(one=None)


def test_unpacked_annotations(app):
    @app.task(variadic=True)
    def find(*args: *tuple[int, date], **kwargs: Unpack[Filters]):
        return args, kwargs

    @app.task(variadic=True)
    def generic(*args: *Ts, **kwargs: P.kwargs):
        return args, kwargs

    assert app.handler(make_job(find.payload(1, DAY, since=DAY))) == ((1, DAY), {"since": DAY})
    assert app.handler(make_job(generic.payload(1, "a", b=2))) == ((1, "a"), {"b": 2})
    with pytest.raises(ArgumentError, match="since: Field required"):
        find.payload(1, DAY)


def test_a_value_that_cannot_arrive_is_rejected(app):
    task = app.task(tag, variadic=True)
    for value in (b"a", object(), float("nan")):
        with pytest.raises(ArgumentError, match=r"\*args"):
            task.payload(1, "a", value)
        with pytest.raises(ArgumentError, match="when"):
            task.payload(1, when=value)
    with pytest.raises(ArgumentError, match="reserved"):
        task.payload(1, **{"*args": [1]})

    def join(**threads: threading.Thread): ...

    with pytest.raises(TypeError, match=r"parameter threads: .* as JSON"):
        app.task(join, variadic=True)


def test_a_deploy_can_move_a_parameter_into_kwargs_or_back():
    def named(user: int, at: datetime): ...

    def variadic(user: int, *args, **kwargs: datetime): ...

    before, after = (App("shop").task(each, name="f", variadic=True) for each in (named, variadic))
    assert before.payload(7, NOON) == after.payload(7, at=NOON)


def test_stored_positions_never_reach_another_parameter(app):
    app.task(tag, variadic=True)
    app.task(lambda **kwargs: kwargs, name="keywords", variadic=True)
    call = b'{"function":"%b","arguments":{"user":7,"*args":[1]}}'
    assert app.handler(make_job(call % b"tag")) == tag(7, "a", 1)
    with pytest.raises(Snooze, match=r"\*args"):
        app.handler(make_job(call % b"keywords"))


@pytest.mark.parametrize(
    "decorate",
    [
        forwarding,
        Forwarding,
        lambda function: forwarding(forwarding(function)),
        lambda function: forwarding(functools.cache(function)),
    ],
)
def test_a_wrapper_needs_functools_wraps(app, decorate):
    with pytest.raises(TypeError, match=r"use functools\.wraps"):
        app.task(decorate(tag), name="tag")
    task = app.task(functools.wraps(tag)(decorate(tag)), variadic=True)
    assert app.handler(make_job(task.payload(7))) == tag(7)


def test_the_error_names_the_option(app):
    for declare in (
        app.task,
        functools.partial(app.recurring, cron="0 * * * *", args=[7], name="r"),
    ):
        with pytest.raises(TypeError, match="variadic=True"):
            declare()(tag)
        assert app.handler(make_job(declare(variadic=True)(tag).payload(7))) == tag(7)


def test_a_keyword_that_is_the_alias_of_a_parameter_is_rejected(app):
    @app.task(variadic=True)
    def count(n: Annotated[int, Field(alias="N")] = 3, **others):
        return n

    for name in "nN":
        with pytest.raises(ArgumentError, match="remove the alias"):
            count.payload(**{name: 9})
    count.function.__annotations__["n"] = int
    plain = app.task(count.function, name="plain", variadic=True)
    assert app.handler(make_job(plain.payload(n=9))) == 9
