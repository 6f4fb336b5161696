"""Convert between requests and rows. A row holds its task as a BatchEnqueueItem of the API."""

import enum
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from ddq import tracing
from ddq.client import NewTask, OnConflict
from ddq.client.codec.batch import full_item
from ddq.client.codec.tasks import retry_policy, span
from ddq.deferred.requests import KEY_CANCELS, Kind, Request
from ddq.task_options import OPTIONS
from ddq.task_options import Kind as OptionKind
from ddq.v1 import delay_queue_service_pb2 as pb

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

CLAIM_MARK = 1 << 52
"""A stored row with a ``key_limit`` may have this bit in ``claimed_until_ms``. It is no claim."""
_TASK_MARK = b"\0"
"""The task of such a row may follow this byte, with which no message begins."""


class RowState(enum.StrEnum):
    """The state of a row. A row whose request has taken effect is deleted.

    Attributes:
        WAITING: a relay sends the row, and retries until ddq confirms or rejects it.
        REJECTED: ddq has rejected the row. It stays until it is retried or deleted.
        SUPERSEDED: ddq has rejected the row, and a later row concerns the same id or key. A retry
            would apply them in the wrong order, so the row can only be deleted.
    """

    WAITING = "waiting"
    REJECTED = "rejected"
    SUPERSEDED = "superseded"


@dataclass(frozen=True, slots=True)
class OutboxRow:
    """A request in the outbox.

    Attributes:
        kind: enqueue, debounce, replace, cancel, cancel_key or revoke_key.
        age: the time since the row was written.
        error: the error of the last attempt to send the row.
        payload: the payload of an enqueue.
    """

    id: int
    state: RowState
    kind: str
    task_id: str | None
    key: str | None
    age: timedelta
    error: str | None
    payload: bytes | None


@dataclass(frozen=True, slots=True)
class OutboxStatus:
    """The number of rows in each state, and the age of the oldest waiting row (0 without any)."""

    waiting: int
    rejected: int
    superseded: int
    oldest_age: timedelta


class Waiting(NamedTuple):
    """A waiting row, without its task.

    Attributes:
        is_claimed: a request for the row may be in flight, or the row must wait for now.
        is_overridden: a later row cancels or debounces the id that this row enqueues.
        is_key_cancelled: a later row cancels the key that this row enqueues, and no later row
            needs the state that this row leaves.
    """

    id: int
    kind: str
    task_id: str | None
    key: str | None
    size_bytes: int
    age_ms: int
    is_claimed: bool
    is_overridden: bool
    is_key_cancelled: bool


class Claimed(NamedTuple):
    """The rest of a row, which a relay reads when it claims the row."""

    id: int
    task: bytes | None
    created_ms: int
    request_id: str
    until_ms: int
    error: str | None = None


def columns_of(request: Request) -> dict[str, object]:
    """Return the values of a new row, except ``created_ms``, which the database sets."""
    task = None
    if request.task is not None:
        item = full_item(request.task, request.task_id or "")
        if tracing.current is not None:
            # The task belongs to the caller's trace, and not to the relay's.
            tracing.current.create(request.topic, item.task.id, item.task.headers)
        task = item.SerializeToString()
    return {
        "topic": request.topic,
        "state": RowState.WAITING.value,
        "kind": request.kind.value,
        "task_id": request.task_id,
        "task_key": request.key,
        "task": task,
    }


def request_of(topic: str, row: Waiting, claimed: Claimed) -> Request:
    """Return the request of a row, or raise ValueError or DecodeError if the row is damaged."""
    kind, task = Kind(row.kind), None
    if kind is not Kind.CANCEL and kind not in KEY_CANCELS:
        task = task_of(claimed.task or b"", claimed.created_ms)
    return Request(topic, kind, row.task_id, row.key, task, request_id=claimed.request_id)


def task_of(stored: bytes, created_ms: int) -> NewTask:
    """Decode a task. Its delay becomes a due time, so that a slow relay does not lengthen it."""
    item = pb.BatchEnqueueItem.FromString(bytes(stored).removeprefix(_TASK_MARK))
    spec = item.task
    if not spec.id:
        raise ValueError("the task has no id")
    options: dict[str, Any] = {
        each.name: getattr(spec, each.name)
        if each.kind is not OptionKind.DURATION
        else span(spec, each.name)
        for each in OPTIONS
        if spec.HasField(each.name)  # type: ignore[arg-type]
    }
    due, delay = None, None
    if spec.HasField("due_time"):
        due = spec.due_time.ToDatetime(UTC)
    elif spec.HasField("delay") or "expire_after" in options:
        delay = spec.delay.ToTimedelta()
        due = _EPOCH + timedelta(milliseconds=created_ms) + delay
    return NewTask(
        spec.payload,
        spec.id,
        dict(spec.headers),
        due=due,
        requested_delay=delay,
        retry_policy=retry_policy(spec.retry_policy) if spec.HasField("retry_policy") else None,
        on_conflict=OnConflict(item.on_conflict or OnConflict.FAIL),
        expected_revision=item.expected_revision if item.HasField("expected_revision") else None,
        debounce_limit=span(item, "debounce_limit"),
        **options,
    )
