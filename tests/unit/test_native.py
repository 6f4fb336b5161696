"""Compiled functions return what the Python functions of the same name return."""

from __future__ import annotations

import dataclasses
import operator
import shutil
import subprocess
import sys
import sysconfig
from datetime import UTC, date, datetime, timedelta, timezone
from enum import StrEnum
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ddq import entropy
from ddq.client import NewTask as ClientTask
from ddq.client import RetryPolicy
from ddq.client.codec import batch as client_tasks
from ddq.errors import TaskIdConflict, TopicFull
from ddq.native import TWINS
from ddq.server.services import decode, encode
from ddq.store.schema import codec
from ddq.store.schema.types import Enqueued
from ddq.task import (
    NO_OVERRIDES,
    STATES,
    Durability,
    NewTask,
    OnConflict,
    Outcome,
    Receipt,
    RetryOverrides,
    Schedule,
    TopicSettings,
)
from ddq.task_options import OPTION_NAMES
from ddq.v1 import delay_queue_service_pb2 as pb
from tests.service.test_new_tasks import NOW_MS, Deviation, deviations, item

RECEIPTS = [
    Receipt(Durability.FAST, 0, b"lineage!", NOW_MS, 5),
    Receipt(Durability.ALL, 2, b"", 0, 6, fsynced=True),
    None,
]
TEXTS = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=40)
UUIDS = st.uuids().map(str)


class Name(StrEnum):
    """Text, though its type is another one."""

    MAIL = "mail"


IDS = st.one_of(
    TEXTS,
    st.sampled_from(Name),
    UUIDS,
    UUIDS.map(str.upper),
    UUIDS.map(lambda text: text.replace("-", "0")),
    st.text("\x01\x02a", min_size=1, max_size=3),
)
NUMBERS = st.one_of(st.integers(0, 300), st.integers(0, 2**53))


def both(name: str, *args: Any) -> Any:
    """What both functions return, which is the same."""
    if name not in TWINS:
        pytest.skip("ddq was installed without a C compiler")
    python, native = TWINS[name]
    result = python(*args)
    assert native(*args) == result
    return result


def test_the_functions_are_compiled_where_there_is_a_compiler() -> None:
    headers = Path(sysconfig.get_path("include"), "Python.h")
    if shutil.which("cc") and headers.exists():
        assert set(TWINS) >= {
            codec.enqueue_outcomes.__name__,
            codec.task_arguments.__name__,
            encode.enqueue_results.__name__,
            decode.plain_tasks.__name__,
            client_tasks.enqueued_values.__name__,
            client_tasks.item_results.__name__,
            client_tasks.plain_item.__name__,
            client_tasks.single_item.__name__,
            client_tasks.plain_items.__name__,
            entropy.uuid7_of.__name__,
        }


def test_they_are_left_out_on_request() -> None:
    code = "import ddq.server, ddq.native; print(len(ddq.native.TWINS))"
    done = subprocess.run(
        [sys.executable, "-c", code],
        env={"DDQ_NATIVE": "0"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout == "0\n"


@given(st.lists(st.lists(deviations, max_size=2), max_size=4))
def test_tasks_of_a_request_are_read_alike(changes: list[list[Deviation]]) -> None:
    items = []
    for own in changes:
        items.append(item(id="a", payload=b"p"))
        for change in own:
            change(items[-1])
    request = pb.BatchEnqueueRequest(topic="mail", items=items, request_id="r")
    request.not_after.FromMilliseconds(NOW_MS)
    assert len(both("plain_tasks", request, decode._topic_part("mail"), NOW_MS)) == len(items)


tasks = st.builds(
    NewTask,
    id=IDS,
    payload=st.binary(max_size=20),
    headers=st.sampled_from([{}, {}, {"k": "v"}]),
    schedule=st.builds(Schedule, NUMBERS, st.booleans()),
    retry_policy=st.sampled_from([NO_OVERRIDES, NO_OVERRIDES, RetryOverrides(3)]),
    digest=st.binary(min_size=16, max_size=16),
    options=st.sampled_from([b"", b"\2\0\1k"]),
    on_conflict=st.sampled_from([OnConflict.FAIL, OnConflict.FAIL, OnConflict.DEBOUNCE]),
)


@given(st.lists(tasks, max_size=5))
def test_arguments_of_a_script_are_made_alike(given_tasks: list[NewTask]) -> None:
    both("task_arguments", given_tasks, lambda task: [b"any", task.id])
    policy = TopicSettings().retry_policy
    both(
        "task_arguments",
        given_tasks + [t._replace(digest=t.digest + b"2" * 16) for t in given_tasks if t.options],
        lambda task: codec._full_task_arguments(task, policy),
        lambda overrides: b"".join(codec._policy_and_option(overrides, policy)),
    )


@given(
    st.lists(tasks, min_size=5, max_size=5),
    st.lists(
        st.tuples(
            st.sampled_from([b"CREATED", b"EXISTS", b"CONFLICT", b"FULL"]),
            st.sampled_from(sorted(STATES)),
            NUMBERS,
            NUMBERS,
            NUMBERS,
        ).map(list),
        max_size=5,
    ),
)
def test_results_of_a_script_are_read_alike(
    given_tasks: list[NewTask], results: list[list[Any]]
) -> None:
    def refuse(task: NewTask, result: Any) -> Any:
        return task.id, result

    both("enqueue_outcomes", given_tasks, results, RECEIPTS[0], refuse)


@given(
    st.lists(
        st.tuples(
            st.one_of(
                st.builds(
                    Enqueued,
                    IDS,
                    st.booleans(),
                    st.sampled_from(list(STATES.values())),
                    NUMBERS,
                    NUMBERS,
                    NUMBERS,
                ),
                st.sampled_from([TaskIdConflict("taken"), TopicFull("full" * 50)]),
            ),
            st.sampled_from(RECEIPTS),
        ),
        max_size=5,
    )
)
def test_results_of_a_reply_are_written_alike(results: list[tuple[Any, Receipt | None]]) -> None:
    outcomes = [
        Outcome(value, None, receipt)
        if isinstance(value, Enqueued)
        else Outcome(None, value, receipt)
        for value, receipt in results
    ]
    both("enqueue_results", outcomes)


MOMENTS = st.datetimes(timezones=st.sampled_from([UTC, timezone(timedelta(hours=14, seconds=1))]))


@given(
    st.one_of(IDS, st.just("\ud800")),
    st.binary(max_size=300),
    st.one_of(st.none(), st.timedeltas()),
    st.one_of(st.none(), MOMENTS, st.datetimes()),
)
def test_tasks_are_described_alike(
    task_id: str, payload: bytes, delay: timedelta | None, due: datetime | None
) -> None:
    both("plain_item", task_id, payload, delay, due)


@pytest.mark.parametrize(
    ("delay", "due"), [(300, None), (0.5, None), ("5", None), (None, 300), (None, date(2030, 1, 1))]
)
def test_a_schedule_of_another_type_is_left_to_the_full_path(delay: Any, due: Any) -> None:
    assert both("plain_item", "a", b"", delay, due) is None


@given(
    st.one_of(st.none(), st.just(""), IDS, st.just("\ud800")),
    st.one_of(st.none(), st.timedeltas()),
    st.one_of(st.none(), MOMENTS, st.datetimes()),
    st.binary(min_size=10, max_size=10),
)
def test_single_tasks_are_described_alike(
    task_id: str | None, delay: timedelta | None, due: datetime | None, random: bytes
) -> None:
    fields = operator.attrgetter("topic", "id", "message", "size_bytes", "request_id")
    first, second = (
        None if item is None else fields(item)
        for item in (
            twin("t", task_id, b"p", delay, due, NOW_MS, random) for twin in TWINS["single_item"]
        )
    )
    assert first == second


values_of_a_script = st.recursive(
    st.one_of(st.binary(max_size=9), st.text(max_size=9), st.integers(), st.none()),
    lambda inner: st.one_of(st.lists(inner, max_size=4), st.lists(inner, max_size=4).map(tuple)),
    max_leaves=9,
)


new_tasks_of_a_client = st.builds(
    ClientTask,
    payload=st.binary(max_size=9),
    id=st.one_of(st.none(), st.just(""), IDS),
    headers=st.sampled_from([{}, {}, {"k": "v"}]),
    delay=st.one_of(st.none(), st.timedeltas()),
    key=st.one_of(st.none(), IDS),
    expected_revision=st.sampled_from([None, None, 0]),
    on_conflict=st.sampled_from([OnConflict.FAIL, OnConflict.FAIL, OnConflict.DEBOUNCE]),
)


@given(st.lists(new_tasks_of_a_client, max_size=4), st.binary(min_size=40, max_size=40))
def test_batches_of_tasks_are_described_alike(described: list[ClientTask], random: bytes) -> None:
    python, native = TWINS["plain_items"]
    fields = operator.attrgetter("topic", "id", "message", "size_bytes", "request_id")
    first, second = (
        [None if item is None else fields(item) for item in twin("t", described, NOW_MS, random)]
        for twin in (python, native)
    )
    assert first == second


SPANS = st.none() | st.timedeltas(min_value=timedelta(0))
FACTORS = st.sampled_from([None, 0.0, -0.0, 1, 1.5, float("inf")])
POLICY_FIELDS = {
    "max_attempts": st.sampled_from([None, 0, 3, 2**32 - 1]),
    "initial_backoff": SPANS,
    "max_backoff": SPANS,
    "multiplier": FACTORS,
    "jitter": FACTORS,
}


def canonical(data: bytes) -> bytes:
    return pb.BatchEnqueueRequest.FromString(data).SerializeToString(deterministic=True)


def short_items(task: ClientTask) -> list[bytes | None]:
    """Encode a task as a part of a batch, and with each implementation of a single call."""
    (first,) = client_tasks.plain_items("t", [task], NOW_MS, bytes(10))
    found = [first and first.message]
    options = {name: getattr(task, name) for name in OPTION_NAMES}
    for at in range(2 if TWINS else 0):
        optional = TWINS["optional_fields"][at](task.headers, task.retry_policy, options)
        found.append(TWINS["plain_item"][at](task.id, task.payload, task.delay, None, optional))
    return [data and canonical(data) for data in found]


def full_item(task: ClientTask) -> bytes:
    return canonical(client_tasks.packed(client_tasks.full_item(task, "a")))


@given(
    st.builds(
        ClientTask,
        id=st.just("a"),
        delay=SPANS,
        headers=st.dictionaries(TEXTS, TEXTS | st.just(""), max_size=3),
        retry_policy=st.none() | st.builds(RetryPolicy, **POLICY_FIELDS),
        expire_after=SPANS,
        key_limit=st.none() | st.integers(0, 2**32 - 1),
        key=st.none() | st.just("") | IDS,
    )
)
def test_options_headers_and_policies_take_the_short_encoder(task: ClientTask) -> None:
    assert POLICY_FIELDS.keys() == {field.name for field in dataclasses.fields(RetryPolicy)}
    assert set(short_items(task)) == {full_item(task)}


class OwnSeconds(timedelta):
    seconds = 7


def test_the_short_encoder_accepts_only_values_that_the_full_one_encodes_alike() -> None:
    others = [timedelta(-1), OwnSeconds(1), memoryview(b"k")]
    for value in [None, 0, 1, 1.0, True, -1, 2**32, 10**400, "1", "\ud800", b"k", (), *others]:
        cases: list[Any] = [{"headers": {"k": value}}, {"headers": {value: "v"}}]
        cases += [{"retry_policy": RetryPolicy(**{name: value})} for name in POLICY_FIELDS]
        cases += [{name: value} for name in ("headers", "retry_policy", *OPTION_NAMES)]
        for fields in [*cases, {"delay": value}, {"payload": value}]:
            task = ClientTask(id="a", **{"key": "k"} | fields)
            assert all(data is None or data == full_item(task) for data in short_items(task))


@given(NUMBERS.filter(lambda number: number < 2**48), st.binary(min_size=10, max_size=10))
def test_ids_are_made_alike(now_ms: int, random: bytes) -> None:
    both("uuid7_of", now_ms, random)


@given(
    st.lists(
        st.tuples(
            IDS,
            st.booleans(),
            st.sampled_from(sorted(STATES)),
            NUMBERS,
            st.one_of(st.none(), NUMBERS.filter(lambda number: number < 2**45)),
            st.sampled_from([0, 0, 0, 5]),
            st.sampled_from(RECEIPTS),
        ),
        max_size=4,
    )
)
def test_results_of_an_enqueue_are_read_alike(given_results: list[tuple[Any, ...]]) -> None:
    reply = pb.BatchEnqueueResponse()
    for task_id, created, state, revision, due_ms, code, receipt in given_results:
        answer = reply.results.add(receipt=encode.receipt(receipt))
        answer.status.code = code
        answer.result.id = task_id
        answer.result.created = created
        answer.result.state = state
        answer.result.revision = answer.result.incarnation = revision
        if due_ms is not None:
            answer.result.due_time.FromMilliseconds(due_ms)
    values = both("enqueued_values", reply)
    assert [value is None for value in values] == [bool(each[5]) for each in given_results]
    outcomes = [value or TopicFull("full") for value in values]
    both("item_results", [each.result for each in reply.results], outcomes)
