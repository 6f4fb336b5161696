"""Values to messages and back."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import pytest

from ddq.client import Client, LeaseRef, NewTask, RetryPolicy, TopicSettings
from ddq.client.codec import tasks as convert
from ddq.client.codec import topics as convert_topics
from ddq.errors import InvalidArgument, Unimplemented
from ddq.v1 import task_pb2
from ddq.v1.delay_queue_admin_service_pb2 import RedriveDeadTasksResponse
from ddq.v1.delay_queue_service_pb2 import BatchEnqueueItem
from tests.client.fake import FakeServer


def task_spec(task: NewTask, task_id: str) -> task_pb2.TaskSpec:
    item = BatchEnqueueItem()
    convert.put_task(item, task, task_id)
    return item.task


def test_no_schedule_is_not_a_delay_of_zero() -> None:
    assert task_spec(NewTask(), "a").WhichOneof("schedule") is None
    zero = task_spec(NewTask(delay=timedelta(0)), "a")
    assert zero.WhichOneof("schedule") == "delay"


def test_a_due_time_keeps_its_instant_in_any_zone() -> None:
    zone = timezone(timedelta(hours=5, minutes=30))
    spec = task_spec(NewTask(due=datetime(2030, 1, 1, 5, 30, tzinfo=zone)), "a")
    assert spec.due_time.ToDatetime(tzinfo=UTC) == datetime(2030, 1, 1, tzinfo=UTC)


def test_a_due_time_without_zone_is_refused() -> None:
    naive = datetime(2030, 1, 1)  # noqa: DTZ001 - that is the point
    with pytest.raises(InvalidArgument, match="time zone"):
        task_spec(NewTask(due=naive), "a")


def test_a_delay_and_a_due_time_are_refused() -> None:
    task = NewTask(delay=timedelta(0), due=datetime(2030, 1, 1, tzinfo=UTC))
    with pytest.raises(InvalidArgument, match="not both"):
        task_spec(task, "a")


@pytest.mark.parametrize(
    "task", [NewTask(headers={"\udcff": "a"}), NewTask(headers={"a": "\udcff"})]
)
def test_text_that_is_not_utf8_is_refused(task: NewTask) -> None:
    with pytest.raises(InvalidArgument, match="UTF-8"):
        task_spec(task, "a")


def test_an_id_that_is_not_utf8_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="UTF-8"):
        task_spec(NewTask(), "\udcff")


def test_errors_are_kept_whatever_they_hold() -> None:
    assert convert.verdict("bad \udcff", None, dead_letter=False).error == "bad ?"


@pytest.mark.parametrize("value", [-1, 1 << 32])
def test_numbers_that_do_not_fit_are_refused(value: int) -> None:
    with pytest.raises(InvalidArgument, match="max_attempts"):
        task_spec(NewTask(retry_policy=RetryPolicy(max_attempts=value)), "a")


def test_an_unset_policy_is_not_sent() -> None:
    assert not task_spec(NewTask(), "a").HasField("retry_policy")
    spec = task_spec(NewTask(retry_policy=RetryPolicy(jitter=0.0)), "a")
    assert spec.retry_policy.HasField("jitter")
    assert not spec.retry_policy.HasField("max_backoff")


def test_an_empty_payload_is_not_a_missing_one() -> None:
    scheduled = task_pb2.TASK_STATE_SCHEDULED
    assert convert.task(task_pb2.Task(state=scheduled)).payload == b""
    basic = task_pb2.Task(state=scheduled, payload_size_bytes=5)
    assert convert.task(basic).payload is None
    finished = task_pb2.Task(state=task_pb2.TASK_STATE_SUCCEEDED)
    assert convert.task(finished).payload is None


def test_a_state_of_a_newer_server_is_named() -> None:
    message = task_pb2.Task()
    message.state = 99  # type: ignore[assignment]
    with pytest.raises(Unimplemented, match="TaskState 99"):
        convert.task(message)


def test_a_mask_names_what_is_set_and_nothing_else() -> None:
    settings = convert_topics.topic_settings(
        TopicSettings(
            max_tasks=0,
            journal=False,
            default_retry_policy=RetryPolicy(max_attempts=3, max_backoff=timedelta(0)),
        )
    )
    assert sorted(convert_topics.set_paths(settings)) == [
        "default_retry_policy.max_attempts",
        "default_retry_policy.max_backoff",
        "journal",
        "max_tasks",
    ]


def test_an_error_of_any_length_can_be_sent() -> None:
    message = convert.verdict("é" * 5_000_000, None, dead_letter=False)
    assert message.error == "é" * 1_024
    # Not through the middle of a character.
    assert convert.verdict("x" + "é" * 2_000, None, dead_letter=False).error == "x" + "é" * 1_023


def test_a_due_time_that_utc_does_not_have_is_refused() -> None:
    early = datetime(1, 1, 1, tzinfo=timezone(timedelta(hours=10)))
    late = datetime(9999, 12, 31, 23, tzinfo=timezone(-timedelta(hours=10)))
    for due in (early, late):
        with pytest.raises(InvalidArgument, match="years 1 to 9999"):
            task_spec(NewTask(due=due), "a")


async def test_an_empty_id_is_refused(client: Client, server: FakeServer) -> None:
    """The server would make one, and each repeat would be a task of its own."""
    with pytest.raises(InvalidArgument, match=r"task\.id: is empty"):
        await client.enqueue("mail", b"x", task_id="")
    with pytest.raises(InvalidArgument, match=r"task\.id: is empty"):
        await client.enqueue_batch("mail", [NewTask(id="")])
    with pytest.raises(InvalidArgument, match="request_id: is empty"):
        await client.retrieve("mail", request_id="")
    assert not server.requests


async def test_an_empty_selection_is_not_all_dead_tasks(client: Client, server: FakeServer) -> None:
    """To the server no ids are all of them."""
    with pytest.raises(InvalidArgument, match="task_ids: is empty"):
        await client.redrive("mail", [])
    assert not server.requests
    server.script["RedriveDeadTasks"] = [RedriveDeadTasksResponse(done=True)]
    await client.redrive("mail", "one id")
    assert [list(request.ids) for request in server.requests["RedriveDeadTasks"]] == [["one id"]]


HELD = LeaseRef("mail", "a", b"token")


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda client: client.enqueue("mail", delay=300), "delay is 300; give a timedelta"),
        (
            lambda client: client.enqueue("mail", delay=300, headers={"a": "b"}),
            "delay is 300; give a timedelta",
        ),
        (
            lambda client: client.enqueue_batch("mail", [NewTask(delay=300)]),  # type: ignore[arg-type]
            "delay is 300; give a timedelta",
        ),
        (lambda client: client.enqueue("mail", due="now"), "due is 'now'; give a datetime"),
        (lambda client: client.enqueue(None), "topic is None; give a str"),
        (lambda client: client.enqueue(["mail"]), r"topic is \['mail'\]; give a str"),
        (lambda client: client.enqueue("mail", task_id=5), "id is 5; give a str"),
        (lambda client: client.enqueue("mail", "text"), "payload is of type str; give bytes"),
        (lambda client: client.enqueue("mail", headers=["a"]), r"headers is \['a'\]; give a dict"),
        (
            lambda client: client.enqueue("mail", on_conflict="replace"),
            "on_conflict is 'replace'; give an OnConflict",
        ),
        (
            lambda client: client.enqueue("mail", timeout_s=timedelta(seconds=5)),
            "timeout_s is .*; give a number of seconds",
        ),
        (
            lambda client: client.enqueue("mail", retry_policy={"max_attempts": 3}),
            "retry_policy is .*; give a RetryPolicy",
        ),
        (
            lambda client: client.create_topic("mail", settings={"max_tasks": 3}),
            "settings is .*; give TopicSettings",
        ),
        (lambda client: client.enqueue_batch("mail", [b"x"]), "type bytes; give a NewTask"),
        (lambda client: client.retrieve(None), "topics is None; give a str or a list of str"),
        (lambda client: client.retrieve("mail", wait=5), "wait is 5; give a timedelta"),
        (lambda client: client.retrieve("mail", lease=5), "lease is 5; give a timedelta"),
        (lambda client: client.retrieve("mail", max_tasks="5"), "max_tasks is '5'; give an int"),
        (lambda client: client.ack("a"), "lease is 'a'; give a Lease"),
        (lambda client: client.run_again(HELD, delay=5), "delay is 5; give a timedelta"),
        (lambda client: client.nack(HELD, error=None), "error is None; give a str"),
        (lambda client: client.extend(HELD, 5), "duration is 5; give a timedelta"),
        (lambda client: client.snooze(HELD, 5), "delay is 5; give a timedelta"),
    ],
)
async def test_an_argument_of_another_type_is_refused_by_its_name(
    client: Client, server: FakeServer, call: Callable[[Any], Awaitable[Any]], message: str
) -> None:
    with pytest.raises(TypeError, match=message):
        await call(client)
    assert not server.requests


@pytest.mark.parametrize("timeout_s", [math.inf, math.nan, 1e18])
async def test_a_time_limit_without_an_end_is_refused(client: Client, timeout_s: float) -> None:
    with pytest.raises(ValueError, match="give less than 1,000,000,000 seconds"):
        await client.enqueue("mail", timeout_s=timeout_s)
    with pytest.raises(ValueError, match="timeout_s is"):
        Client("127.0.0.1:1", timeout_s=timeout_s)
