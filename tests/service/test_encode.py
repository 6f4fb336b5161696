"""Page tokens are read back or rejected, and no field of a batch's item leaks into the next."""

from __future__ import annotations

import base64
import contextlib
import json
from typing import get_type_hints

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ddq.base.task_options import EXPIRE_AFTER, KEY, KEY_LIMIT
from ddq.errors import InvalidArgument
from ddq.server.services import encode
from ddq.store.schema.options import pack_options
from ddq.store.schema.types import Changed, Cursor, Leased
from ddq.task import Durability, Outcome, Receipt, RetryPolicy, Task, TaskState
from ddq.v1 import delay_queue_service_pb2 as pb

SCORES = st.just("") | st.integers(0, 2**53).map(lambda ms: repr(float(ms)))


@given(st.integers(0, 63), SCORES, st.binary(max_size=256))
def test_a_page_token_is_read_back(shard: int, score: str, last_id: bytes) -> None:
    cursor = Cursor(shard, score, last_id)
    assert encode.cursor(encode.page_token(cursor)) == cursor


def test_no_token_is_the_first_page_and_no_cursor_no_token() -> None:
    assert encode.cursor("") == Cursor()
    assert encode.page_token(None) == ""


def made_up(*parts: object) -> str:
    return base64.urlsafe_b64encode(json.dumps(parts).encode()).decode()


@pytest.mark.parametrize(
    "token",
    [
        "x", "ä", "0/", "0+", "=" * 5, "A" * 1_025, made_up(), made_up(0), made_up(0, "", "", ""),
        made_up(-1, "", ""), made_up("0", "", ""), made_up(0, "nan", ""), made_up(0, "x", ""),
        made_up(0, [], ""), made_up(0, "", "?"), made_up(0, "", 1), made_up([[]] * 9),
        base64.urlsafe_b64encode(b"[" * 600).decode(),
    ],
)  # fmt: skip
def test_a_token_that_no_server_gave_is_refused_in_one_line(token: str) -> None:
    with pytest.raises(InvalidArgument, match="page_token: is invalid; give the next_page_token"):
        encode.cursor(token)


@given(st.text(max_size=60))
def test_no_text_raises_anything_else(token: str) -> None:
    with contextlib.suppress(InvalidArgument):
        encode.cursor(token)


@given(st.integers(0, 253_402_300_799_999))
def test_times_are_read_back(ms: int) -> None:
    assert encode.timestamp(ms).ToMilliseconds() == ms
    assert encode.duration(ms).ToMilliseconds() == ms


def test_a_passed_time_is_a_duration_of_zero() -> None:
    assert encode.duration(-5).ToMilliseconds() == 0


NUMBERS = st.sampled_from([0, 1, 1_500])
TEXTS = st.sampled_from(["", "a"])
RECEIPTS = st.builds(Receipt, st.sampled_from(Durability), NUMBERS, st.just(b"l"), NUMBERS, NUMBERS)
OPTIONS = st.sampled_from([{}, {KEY: "k"}, {KEY: "l", KEY_LIMIT: 2}, {EXPIRE_AFTER: 5}])
FIELDS = {
    name: {int: NUMBERS, str: TEXTS, bool: st.booleans()}[kind]
    for name, kind in get_type_hints(Task).items()
    if kind in (int, str, bool)
}
TASKS = st.builds(
    Task,
    **FIELDS,
    headers=st.dictionaries(TEXTS, TEXTS),
    retry_policy=st.sampled_from([None, RetryPolicy(), RetryPolicy(2)]),
    payload=st.sampled_from([None, b"p"]),
    options=OPTIONS.map(pack_options),
)
LEASES = st.builds(Leased, TASKS, st.binary(), NUMBERS, RECEIPTS, NUMBERS, st.booleans(), NUMBERS)


@given(st.lists(LEASES, max_size=3))
def test_a_lease_is_encoded_in_a_batch_as_it_is_alone(leases: list[Leased]) -> None:
    alone = [encode.leased_tasks(pb.RetrieveResponse, [each]).tasks[0] for each in leases]
    assert [*encode.leased_tasks(pb.RetrieveResponse, leases).tasks] == alone


CHANGES = st.builds(
    Changed, st.sampled_from([TaskState.SCHEDULED, TaskState.DEAD]), NUMBERS, NUMBERS
)
OUTCOMES = st.builds(Outcome, CHANGES, st.none() | st.just(InvalidArgument("no")), RECEIPTS)


@given(st.lists(OUTCOMES, max_size=3))
def test_a_result_is_encoded_in_a_batch_as_it_is_alone(outcomes: list[Outcome[Changed]]) -> None:
    def results(some: list[Outcome[Changed]]) -> list[pb.BatchNackResult]:
        return [*encode.batch_reply(pb.BatchNackResponse, some, encode.put_nacked).results]

    assert results(outcomes) == [results([each])[0] for each in outcomes]
