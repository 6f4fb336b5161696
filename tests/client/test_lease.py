"""A lease reads its fields from the reply late, and is a value like any other."""

from __future__ import annotations

import copy
import pickle
from collections.abc import Callable
from dataclasses import fields, replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from ddq.client import Lease
from ddq.client.codec import tasks as convert
from ddq.client.codec.leases import leases_of_reply
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2


def message() -> pb.LeasedTask:
    leased = pb.LeasedTask(
        task=task_pb2.Task(topic="mail", id="t", state=task_pb2.TASK_STATE_LEASED, attempt=2),
        lease_token=b"token",
        receipt=task_pb2.Receipt(durability=task_pb2.DURABILITY_FAST),
    )
    leased.task.payload = b"hello"
    leased.task.headers["k"] = "v"
    leased.task.due_time.seconds = 5
    leased.task.deadline.seconds = 70
    leased.task.key_limit = 3
    leased.task.retry_policy.max_attempts = 6
    leased.receipt.store_time.seconds = 4
    leased.lease_expire_time.seconds = 9
    leased.lease_remaining.seconds = 4
    leased.max_run.seconds = 60
    return leased


def decoded(leased: pb.LeasedTask) -> Lease:
    (lease,), _ = leases_of_reply(pb.RetrieveResponse(tasks=[leased]))
    return lease


def whole() -> Lease:
    """The same lease, all of its fields given."""
    leased = message()
    return Lease(
        "mail",
        "t",
        b"token",
        convert.task(leased.task),
        datetime(1970, 1, 1, 0, 0, 9, tzinfo=UTC),
        timedelta(seconds=4),
        convert.receipt(leased.receipt),
        timedelta(seconds=60),
    )


@pytest.mark.parametrize("name", [field.name for field in fields(Lease)])
def test_each_field_is_that_of_the_reply(name: str) -> None:
    assert getattr(decoded(message()), name) == getattr(whole(), name)


@pytest.mark.parametrize(
    "name",
    ["due_time", "deadline", "payload", "headers", "attempt", "max_attempts", "key_limit", "early"],
)
def test_each_property_is_that_of_the_reply(name: str) -> None:
    assert getattr(decoded(message()), name) == getattr(whole(), name)


@pytest.mark.parametrize(
    "other",
    [
        {"task": {"topic": "news"}, "max_run": {"seconds": 1}},
        {"receipt": {"lineage_id": b"other shard"}},
        {"lease_remaining": {"seconds": 1}, "lease_expire_time": {"seconds": 5}},
        {"task": {"id": "u", "attempt": 3, "headers": {"a": "b"}}, "has_topic_attempts": True},
    ],
)
def test_the_leases_of_a_reply_share_only_what_is_equal(other: dict[str, Any]) -> None:
    changed = message()
    changed.MergeFrom(pb.LeasedTask(**other))
    messages = [message(), changed, message()]
    leases, _ = leases_of_reply(pb.RetrieveResponse(tasks=messages))
    assert leases == [*map(decoded, messages)]


def test_an_unset_time_is_none() -> None:
    lease = decoded(pb.LeasedTask())
    assert (lease.expire_time, lease.max_run, lease.due_time) == (None, None, None)


@pytest.mark.parametrize(
    "made_of",
    [
        pytest.param(lambda lease: lease, id="itself"),
        pytest.param(copy.copy, id="copy"),
        pytest.param(copy.deepcopy, id="deepcopy"),
        pytest.param(lambda lease: pickle.loads(pickle.dumps(lease)), id="pickle"),  # noqa: S301 - of our own
        pytest.param(replace, id="replace"),
    ],
)
def test_a_lease_is_equal_to_one_whose_fields_were_given(made_of: Callable[[Lease], Lease]) -> None:
    found = made_of(decoded(message()))
    assert found == whole()
    assert repr(found) == repr(whole())
    with pytest.raises(AttributeError):
        found.nonsense  # noqa: B018 - asked for on purpose
    with pytest.raises(AttributeError):
        found.id = "other"  # type: ignore[misc]
