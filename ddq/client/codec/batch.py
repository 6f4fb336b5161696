"""The codecs that run for each task of a batch.

An enqueue item is kept serialized: copying a message into a request costs more than encoding it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import datetime, timedelta
from typing import Any, Generic, TypeVar

from ddq.client.codec import tasks as convert
from ddq.client.codec.arguments import wrong_type
from ddq.client.types import Enqueued, ItemResult, Lease, LeaseRef, NewTask, RetryPolicy
from ddq.entropy import uuid7_of
from ddq.errors import DdqError, InvalidArgument
from ddq.task_options import OPTION_NAMES
from ddq.v1 import delay_queue_service_pb2 as pb

_OK = 0


T = TypeVar("T")


@dataclass(slots=True)
class Item(Generic[T]):
    """The part of a request that concerns one task.

    Attributes:
        message: the item of a batch request, or its bytes in that request.
        size_bytes: of the message.
        request_id: of the request that it was first sent in, by which the store recognizes a
            retry; empty before that. None: the task's id or token identifies a retry.
    """

    topic: str
    id: str
    message: T
    size_bytes: int
    request_id: str | None = None


OTHER_FIELDS = tuple(
    (field.name, field.default)
    for field in fields(NewTask)
    if field.name not in {"id", "payload", "delay", "due", "headers"}
)
"""The fields of a NewTask that a plain task leaves at their defaults, with those defaults."""


def is_plain(task: NewTask) -> bool:
    """Return whether a task has only an id, a payload and a schedule."""
    for name, default in OTHER_FIELDS:
        if getattr(task, name) is not default:
            return False
    return not task.headers


def full_item(task: NewTask, task_id: str) -> pb.BatchEnqueueItem:
    """Encode a task with any options.

    Raises:
        InvalidArgument: a value cannot be put into a request.
        TypeError: a value is of another type.
    """
    if not isinstance(task.on_conflict, int):
        raise wrong_type("on_conflict", task.on_conflict, "an OnConflict")
    message = pb.BatchEnqueueItem(
        task=convert.task_spec(task, task_id),
        on_conflict=pb.OnConflict.ValueType(task.on_conflict),
    )
    if task.expected_revision is not None:
        message.expected_revision = convert.uint("expected_revision", task.expected_revision)
    if task.debounce_limit is not None:
        convert.put_duration("debounce_limit", message.debounce_limit, task.debounce_limit)
    if task.requested_delay is not None:
        convert.put_duration("requested_delay", message.requested_delay, task.requested_delay)
    if task.expected_functions:
        message.expected_functions.extend(convert.function_names(task.expected_functions))
    return message


def packed(message: pb.BatchEnqueueItem) -> bytes:
    """Serialize an item as it appears in a batch request."""
    return pb.BatchEnqueueRequest(items=[message]).SerializeToString()


def optional_fields(
    headers: Mapping[str, str], retry_policy: RetryPolicy | None, options: Mapping[str, Any]
) -> bytes | None:
    """Serialize these fields of a TaskSpec; return None if full_item is needed."""
    if options.keys() - OPTION_NAMES:
        return None
    task = NewTask(headers=headers, retry_policy=retry_policy, **options)
    try:
        return convert.task_spec(task, "").SerializeToString()
    except (InvalidArgument, TypeError, ValueError, OverflowError):
        return None


def _optional_fields_of(task: NewTask) -> bytes | None:
    """Return the optional_fields of a task; None also if it sets a field outside TaskSpec."""
    given = {
        name: value for name, unset in OTHER_FIELDS if (value := getattr(task, name)) is not unset
    }
    return optional_fields(task.headers, given.pop("retry_policy", None), given)


def plain_item(
    task_id: object,
    payload: bytes,
    delay: timedelta | None,
    due: datetime | None,
    optional: bytes | None = b"",
) -> bytes | None:
    """Serialize a task with the default conflict mode; return None if full_item is needed.

    Args:
        optional: from optional_fields.
    """
    if not isinstance(task_id, str) or optional is None:
        return None
    message = pb.BatchEnqueueItem(on_conflict=pb.ON_CONFLICT_FAIL)
    spec = message.task
    try:
        spec.id = task_id
        spec.payload = payload
        convert.put_schedule(spec, delay, due)
    except (InvalidArgument, TypeError, ValueError):  # ValueError: the id is not valid UTF-8
        return None
    if optional:
        spec.MergeFromString(optional)
    # A span before now or 1970 takes the full path; its nanoseconds are negative, too.
    is_past = min(spec.delay.seconds, spec.delay.nanos, spec.due_time.seconds) < 0
    return None if is_past else pb.BatchEnqueueRequest(items=[message]).SerializeToString()


def single_item(
    topic: str,
    task_id: str | None,
    payload: bytes,
    delay: timedelta | None,
    due: datetime | None,
    now_ms: int,
    random: bytes,
    optional: bytes | None = b"",
) -> Item[bytes] | None:
    """Encode a task with plain_item; return None if full_item is needed.

    Args:
        random: 10 bytes, for the id of a task that has none.
    """
    if task_id is None:
        task_id = uuid7_of(now_ms, random)
    message = plain_item(task_id, payload, delay, due, optional) if task_id else None
    return None if message is None else Item(topic, task_id, message, len(message))


def plain_items(
    topic: str, tasks: Sequence[NewTask], now_ms: int, random: bytes
) -> list[Item[bytes] | None]:
    """Encode the tasks of a batch, with None for each that needs full_item.

    Args:
        random: 10 bytes for each task, for the ids of those that have none.
    """
    items: list[Item[bytes] | None] = []
    for position, task in enumerate(tasks):
        part = random[10 * position : 10 * position + 10]
        optional = b"" if is_plain(task) else _optional_fields_of(task)
        items.append(
            single_item(topic, task.id, task.payload, task.delay, task.due, now_ms, part, optional)
        )
    return items


def enqueued_values(reply: pb.BatchEnqueueResponse) -> Sequence[Enqueued | None]:
    """Decode a batch reply, with None for each rejected task."""
    return [
        convert.enqueued(answer.result, answer.receipt) if answer.status.code == _OK else None
        for answer in reply.results
    ]


def item_results(items: Sequence[Any], outcomes: Sequence[Any]) -> list[ItemResult[Any]]:
    """Pair the id of each item with its value or error."""
    return [
        ItemResult(item.id, error=each) if isinstance(each, DdqError) else ItemResult(item.id, each)
        for item, each in zip(items, outcomes, strict=True)
    ]


HEADER_BYTES = 4
"""What a header counts beside its key and its value."""


def leases_of_reply(
    reply: pb.RetrieveResponse | pb.StreamRetrieveResponse,
) -> tuple[list[Lease], int]:
    """Decode the leases in a reply.

    Returns:
        The leases, most fields of which are read when they are asked for, and the bytes of their
        payloads and headers, as the server counts them.
    """
    size_bytes = 0
    for message in reply.tasks:
        task = message.task
        size_bytes += task.payload_size_bytes
        for key, value in task.headers.items():
            size_bytes += len(key.encode()) + len(value.encode()) + HEADER_BYTES
    return [convert.lease(message) for message in reply.tasks], size_bytes


def ack_items(leases: Sequence[LeaseRef]) -> bytes:
    """Serialize the ``items`` field of a BatchAckRequest."""
    request = pb.BatchAckRequest()
    add = request.items.add
    for lease in leases:
        add(id=lease.id, lease_token=lease.token)
    return request.SerializeToString()
