"""A UUID, Decimal, date or time where no annotation names its type."""

import json
from collections import OrderedDict
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

from ddq.app import App, ArgumentError
from ddq.testing import make_job
from ddq.worker import Snooze
from tests.app.test_arguments import Day, delivered, echo
from tests.app.test_results import returning

DAY = date(2030, 1, 2)
VALUES = [
    UUID(int=7),
    Decimal("23.00"),
    Decimal("1E+3"),
    Decimal("NaN"),
    DAY,
    datetime.fromisoformat("2030-01-02T00:00"),
    datetime(2030, 1, 2, 3, 4, 5, 6, UTC),
    datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
    time(1, 2, 3, 4),
    timedelta(days=-400, microseconds=1),
]


@dataclass
class Row:
    cells: dict


class Event(BaseModel):
    at: Any = DAY


def shown(value):
    """pydantic has its own class for a fixed offset."""
    return repr(value).replace("TzInfo(0)", repr(UTC)).replace("TzInfo(UTC)", repr(UTC))


@pytest.mark.parametrize("value", VALUES, ids=repr)
@pytest.mark.parametrize(
    ("annotation", "within"),
    [
        (Any, lambda value: value),
        (dict, lambda value: {"a": [(value, str(value))], "b": 1}),
        (dict, lambda value: {value: value, "b": {value: 1}}),
        (Row, lambda value: Row({"a": value})),
    ],
)
def test_an_argument_arrives_as_itself(app, annotation, within, value):
    assert shown(delivered(app, annotation, within(value))) == shown(within(value))


@pytest.mark.parametrize("annotation", [..., Any, dict])
def test_a_result_arrives_as_itself(app, ddq_queue, annotation):
    row = {str(at): value for at, value in enumerate(VALUES)}
    export = returning(app, row, annotation)
    export.enqueue()
    ddq_queue.run(app)
    assert shown(export.result("export", timeout_s=0)) == shown(row)


def test_variadic_arguments_get_no_marker(app):
    @app.task(variadic=True)
    def function(*args, **kwargs):
        return args, kwargs

    assert app.handler(make_job(function.payload(DAY, at=DAY))) == ((DAY,), {"at": DAY})
    with pytest.raises(ArgumentError, match="reserved"):
        function.payload(**{"*typed": True})


def test_a_subclass_arrives_as_its_base_class(app):
    assert repr(delivered(app, Any, Day(2030, 1, 2))) == repr(DAY)


def test_keys_that_json_would_merge_are_rejected(app):
    with pytest.raises(ArgumentError):
        delivered(app, dict, {DAY: 1, DAY.isoformat(): 2})


def test_the_stored_form(app):
    assert echo(app, Any).payload(DAY) == (
        b'{"function":"function","arguments":{"value":"2030-01-02","*typed":true},'
        b'"python_details":{"parts":{"value":{"type":"date"}}}}'
    )


def test_defaults_are_stored_without_their_types(app):
    @app.task
    def function(event: Event, day: Any = DAY):
        return event.at, day

    payload = function.payload(Event(), DAY)
    assert json.loads(payload) == {
        "function": "function",
        "arguments": {"event": {"at": "2030-01-02"}},
        "python_details": {"parts": {"event": {"unset": ["at"], "defaults": ["at"]}}},
    }
    assert app.handler(make_job(payload)) == (DAY, DAY)


def test_a_post_init_never_computes_with_a_str(app):
    @dataclass
    class Loose:
        prices: list

        def __post_init__(self):
            self.highest = max(self.prices)

    @dataclass
    class Annotated(Loose):
        prices: list[Decimal]

    prices = [Decimal(9), Decimal(100)]
    with pytest.raises(ArgumentError, match=r"__post_init__ .* annotate the field"):
        delivered(App("shop"), Loose, Loose(prices))
    assert delivered(app, Annotated, Annotated(prices)).highest == 100


@pytest.mark.parametrize("key", [DAY, DAY.isoformat()])
@pytest.mark.parametrize("annotation", [dict[date, Any], OrderedDict[date, list]])
def test_a_pending_call_keeps_its_types_under_a_newer_annotation(app, annotation, key):
    payload = echo(App("shop"), Any).payload({key: VALUES})
    echo(app, annotation)
    assert shown(dict(app.handler(make_job(payload)))) == shown({DAY: VALUES})


@pytest.mark.parametrize(("annotation", "value"), [(str, DAY), (dict[str, str], {"a": DAY})])
def test_a_pending_call_waits_if_its_value_is_now_annotated_as_str(app, annotation, value):
    payload = echo(App("shop"), Any).payload(value)
    echo(app, annotation)
    with pytest.raises(Snooze, match="is of type date"):
        app.handler(make_job(payload))
