"""A parameter accepts its own default."""

import functools
import math
from datetime import timedelta
from typing import Annotated, Any

import pytest
from pydantic import BeforeValidator, Field, PositiveInt

from ddq.app import ArgumentError
from ddq.testing import make_job
from ddq.worker import DeadLetter, Snooze


class Incomparable:
    __hash__ = None

    def __eq__(self, other):
        pytest.fail("compared")


def declare(app, hint, default):
    def echo(value=default):
        return value

    echo.__annotations__["value"] = hint
    return app.task(echo)


def reserve(item: int, address: int = None, count: int = 1, *labels: str):  # noqa: RUF013
    return item, address, count, labels


@functools.wraps(reserve)
def decorated(*args, **kwargs):
    return reserve(*args, **kwargs)


@pytest.mark.parametrize(
    ("hint", "default"),
    [
        (int, None),
        (PositiveInt, 0),
        (float, math.inf),
        (float, math.nan),
        (str, object()),
        (Any, Incomparable()),
        (Annotated[str, BeforeValidator(lambda text: text.strip())], None),
    ],
)
def test_passing_the_default_is_leaving_it_out(app, hint, default):
    echo = declare(app, hint, default)
    assert echo.payload(default) == echo.payload(value=default) == echo.payload()
    assert app.handler(make_job(echo.payload(default))) is default


@pytest.mark.parametrize(
    ("hint", "default", "copy", "other"),
    [
        (PositiveInt, 0, 0, False),
        (float, math.inf, float("inf"), -math.inf),
        (Annotated[list[int], Field(min_length=1)], [], [], None),
        (int, [Incomparable], [Incomparable], [Incomparable()]),
        (Annotated[float, Field(allow_inf_nan=True)], None, None, math.inf),
    ],
)
def test_a_copy_of_the_default_passes_and_no_other_value(app, hint, default, copy, other):
    echo = declare(app, hint, default)
    assert echo.payload(copy) == echo.payload()
    with pytest.raises(ArgumentError):
        echo.payload(other)


@pytest.mark.parametrize("function", [reserve, decorated, functools.partial(decorated)])
def test_later_arguments_keep_their_parameters(app, function):
    task = app.task(function, variadic=True)
    for args in ((7, None), (7, None, 2), (7, None, 2, "a", "b")):
        assert app.handler(make_job(task.payload(*args))) == reserve(*args)
    assert task.payload(7, None, 1) == task.payload(7, count=1) != task.payload(7)
    with pytest.raises(ArgumentError, match=r"^reserve: arguments.item: [^;]*$"):
        task.payload(None, None)


@functools.wraps(reserve)
def with_own_default(item, address=5):
    return reserve(item, address)


@pytest.mark.parametrize("function", [with_own_default, functools.partial(reserve, address=5)])
def test_a_default_that_is_overridden_is_rejected(app, function):
    with pytest.raises(ArgumentError, match="address"):
        app.task(function, variadic=True).payload(7, address=None)


def test_an_iterator_never_arrives_used_up(app):
    @app.task
    def ship(boxes: list[list[int]], address: int = None):  # noqa: RUF013
        return boxes

    assert app.handler(make_job(ship.payload([iter([1, 2])], None))) == [[1, 2]]


def test_each_way_to_enqueue_accepts_the_default(app, ddq_queue):
    register = app.recurring(every=timedelta(hours=1), args=[7, None], variadic=True)
    task = register(reserve)
    task.enqueue(7, address=None)
    app.enqueue_many([task.prepare(7, None)])
    assert [call.arguments for call in ddq_queue.enqueued(task)] == [{"item": 7}] * 2


def test_a_stored_null_runs_only_for_a_default_of_none(app):
    app.task(reserve, variadic=True)

    def run(arguments):
        return app.handler(make_job(b'{"function":"reserve","arguments":%s}' % arguments))

    assert run(b'{"item":7,"address":null}') == (7, None, 1, ())
    assert run(b'{"item":7,"address":null,"count":2,"*args":["a"]}') == (7, None, 2, ("a",))
    for arguments in (b'{"item":null,"address":null}', b'{"item":7,"count":null}'):
        with pytest.raises(Snooze):
            run(arguments)
    with pytest.raises(DeadLetter):
        run(b"null")
