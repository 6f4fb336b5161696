"""Sets of accepted values, against a description that shares no code with the codec."""

import dataclasses
import itertools
import json
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel

from ddq.app import App, ArgumentError
from ddq.testing import make_job
from tests.app.test_arguments import Day, delivered, echo
from tests.app.test_generated_arguments import BERLIN, Color, Level, described
from tests.app.test_results import returning

NINTH, TENTH = date(2030, 1, 9), date(2030, 1, 10)


@dataclasses.dataclass(frozen=True)
class Box:
    a: Any


class Model(BaseModel, frozen=True):
    a: Any
    b: int = 0


ZONES = st.sampled_from([None, UTC, BERLIN, ZoneInfo("Asia/Kolkata")])
# No str here is the text of another value, so JSON merges no members.
TYPED = {
    date: st.dates(),
    datetime: st.datetimes(
        datetime.fromisoformat("1990-01-01"),
        datetime.fromisoformat("2100-01-01"),
        timezones=ZONES,
        allow_imaginary=False,
    ),
    timedelta: st.timedeltas(timedelta(days=-1_000), timedelta(days=1_000)),
    Decimal: st.decimals(-1_000, 1_000, places=2),
    UUID: st.uuids(),
    int: st.integers(-20, 20),
    float: st.floats(0.25, 0.75),
    str: st.text("0aD'~", max_size=2),
}
SCALARS = st.one_of(*TYPED.values(), st.times(), st.none(), st.sampled_from([*Color, *Level]))


def members(depth):
    """Draw an annotation of hashable values, and the strategy for those values."""
    leaves = st.just((Any, SCALARS)) | st.sampled_from([*TYPED.items()])
    if depth == 0:
        return leaves
    inner = members(depth - 1)
    return st.one_of(
        leaves,
        st.sampled_from([(kind, st.builds(kind, a=SCALARS)) for kind in (Box, Model)]),
        st.builds(lambda a, b: (tuple[a[0], b[0]], st.tuples(a[1], b[1])), inner, inner),
        inner.map(lambda each: (frozenset[each[0]], st.frozensets(each[1], max_size=3))),
    )


@st.composite
def sets(draw):
    """Draw an annotation, and a value that is or holds a set."""
    member, values = draw(members(2))
    kind = draw(st.sampled_from([set, frozenset]))
    annotation, value = kind[member], kind(draw(st.lists(values, min_size=2, max_size=6)))
    return draw(
        st.sampled_from(
            [
                (annotation, value),
                (annotation | None, value),
                (list[annotation], [value, kind()]),
                (dict[str, annotation], {"a": value}),
                (dict[date, annotation], {NINTH: value}),
                (dict[Any, annotation], {NINTH: value, "a": value}),
            ]
        )
    )


def shown(value):
    return described(value, plain=True)


@pytest.mark.search
@given(sets())
def test_a_set_of_accepted_values_arrives_as_itself(drawn):
    annotation, value = drawn
    assert shown(delivered(App("shop"), annotation, value)) == shown(value)


@pytest.mark.parametrize("annotation", [set, set[Any], set[date]])
def test_two_dates_arrive_on_every_day(app, annotation):
    function = echo(app, annotation)
    days = [Day(2030, 1, 1), *(date(2030, 1, 2) + timedelta(each) for each in range(365))]
    for pair in map(set, itertools.pairwise(days)):
        assert app.handler(make_job(function.payload(pair))) == pair


def test_a_result_may_be_a_mixed_set(app, ddq_queue):
    value = {"days": {NINTH, TENTH, Decimal(9), Decimal(10), timedelta(days=2), "a", 1, None}}
    export = returning(app, value, dict[str, set])
    export.enqueue()
    ddq_queue.run(app)
    assert shown(export.result("export", timeout_s=0)) == shown(value)


@pytest.mark.parametrize(
    ("kind", "texts", "values"),
    [(date, map(str, (NINTH, TENTH)), (NINTH, TENTH)), (int, ("9", "10"), (9, 10))],
)
def test_a_conversion_may_reorder_members(app, kind, texts, values):
    annotation, (first, second) = set[tuple[kind, float]], texts
    arrived = delivered(app, annotation, {(first, 1), (second, 2)})
    assert arrived == set(zip(values, (1.0, 2.0), strict=True))
    with pytest.raises(ArgumentError, match="would change this int"):
        delivered(App("shop"), annotation, {(first, 1), (second, 2**53 + 1)})


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (set, {NINTH, NINTH.isoformat()}),
        # 02:00 does not exist on that day.
        (set[datetime], {datetime(2030, 3, 31, hour, tzinfo=BERLIN) for hour in (2, 3)}),
    ],
)
def test_members_that_json_would_merge_are_rejected_with_a_remedy(app, annotation, value):
    with pytest.raises(ArgumentError, match=r"would merge members .* pass a list"):
        delivered(app, annotation, value)
    assert delivered(App("shop"), list, [*value]) == [*value]


@pytest.mark.parametrize(
    ("rejected", "advice", "followed", "value"),
    [
        (set, r"such as set\[tuple\[int, int\]\]", set[tuple[int, int]], {(1, 2)}),
        (list[date] | set[date], "annotate it as exactly set", set, {NINTH, TENTH}),
    ],
)
def test_the_advice_for_a_rejected_set_helps(app, rejected, advice, followed, value):
    with pytest.raises(ArgumentError, match=advice):
        delivered(app, rejected, value)
    assert delivered(App("shop"), followed, value) == value


def test_the_stored_form_counts_positions_in_the_decoded_set(app):
    """Workers of every release sort the decoded members, and repeated ids compare the bytes."""
    payload = echo(app, set).payload
    assert payload({date(2030, 1, 2), date(2030, 1, 1), 7}) == (
        b'{"function":"function","arguments":{"value":[7,"2030-01-01","2030-01-02"],"*typed":true},'
        b'"python_details":{"parts":{"value":{"parts":{"1":{"type":"date"},"2":{"type":"date"}}}}}}'
    )
    call = json.loads(payload({NINTH, datetime.fromisoformat("2030-01-09")}))
    members = {"0": {"type": "datetime"}, "1": {"type": "date"}}
    assert call["python_details"]["parts"]["value"] == {"parts": members}
    call = json.loads(payload({"z", NINTH}))
    assert call["arguments"]["value"] == ["z", "2030-01-09"]
    assert call["python_details"]["parts"]["value"] == {"parts": {"0": {"type": "date"}}}
