"""Convert between requests and rows. A row holds its task as a BatchEnqueueItem of the API."""

import enum
import hashlib
import uuid
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from ddq import tracing
from ddq.base.task_options import OPTIONS
from ddq.base.task_options import Kind as OptionKind
from ddq.client import NewTask, OnConflict
from ddq.client.codec.tasks import put_task, retry_policy, span
from ddq.deferred.requests import KEY_CANCELS, Kind, Request
from ddq.v1 import delay_queue_service_pb2 as pb

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

CLAIM_MARK = 1 << 52
"""A stored row with a ``key_limit`` may have this bit in ``claimed_until_ms``. It is no claim."""
_TASK_MARK = b"\0"
"""The task of such a row may follow this byte, with which no message begins."""
TAG_MARK = b"\xc1\x3e"
"""Begins a row's tag: a fixed64 field with the number 1000, which decoders skip as unknown."""
TAG_BYTES = len(TAG_MARK) + 8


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
    """The rest of a row, which a relay reads when it claims the row.

    Attributes:
        request_id: None once it is certain that no request for the row has had an effect.
    """

    id: int
    task: bytes | None
    created_ms: int
    request_id: str | None
    until_ms: int
    error: str | None = None


class Found(NamedTuple):
    """A waiting or rejected row that a direct call may concern.

    Attributes:
        is_free: no request for the row can still take effect.
    """

    id: int
    state: str
    kind: str
    task_id: str
    key: str | None
    task: bytes | None
    is_free: bool


def new_request_id() -> str:
    """Return an id that the store remembers for the topic's tombstone retention."""
    return f"keep:{uuid.uuid4().hex}"


def columns_of(request: Request) -> dict[str, object]:
    """Return the values of a new row, except ``created_ms``, which the database sets."""
    if request.task is None:
        item = pb.BatchEnqueueItem(expected_revision=request.expected_revision)
    else:
        item = pb.BatchEnqueueItem()
        put_task(item, request.task, request.task_id or "")
        if tracing.current is not None:
            # The task belongs to the caller's trace, and not to the relay's.
            tracing.current.create(request.topic, item.task.id, item.task.headers)
    item.expected_functions[:] = request.functions
    return {
        "topic": request.topic,
        "state": RowState.WAITING.value,
        "kind": request.kind.value,
        "task_id": request.task_id,
        "task_key": request.key,
        "task": _tag(request) + item.SerializeToString() or None,
    }


def _tag(request: Request) -> bytes:
    """Return a prefix by which SQL can tell whether a cancel or a debounce undoes an earlier row.

    That is certain only for one function, and if the cancel expects no revision.
    """
    if not request.functions:
        return b""
    owner = f"{request.expected_revision} {request.functions[0]}".encode()
    return TAG_MARK + hashlib.blake2b(owner, digest_size=TAG_BYTES - len(TAG_MARK)).digest()


def item_of(stored: bytes | None) -> pb.BatchEnqueueItem:
    """Decode the column ``task``. For a cancel, it has only the conditions."""
    return pb.BatchEnqueueItem.FromString(bytes(stored or b"").removeprefix(_TASK_MARK))


def request_of(topic: str, row: Waiting, claimed: Claimed) -> Request:
    """Return the request of a row, or raise ValueError or DecodeError if the row is damaged."""
    kind, item = Kind(row.kind), item_of(claimed.task)
    request = Request(topic, kind, row.task_id, row.key, request_id=claimed.request_id)
    request.functions = tuple(item.expected_functions)
    if kind is not Kind.CANCEL and kind not in KEY_CANCELS:
        request.task = _task_of(item, claimed.created_ms)
    elif item.HasField("expected_revision"):
        request.expected_revision = item.expected_revision
    return request


def task_of(stored: bytes, created_ms: int) -> NewTask:
    """Decode a task. Its delay becomes a due time, so that a slow relay does not lengthen it."""
    return _task_of(item_of(stored), created_ms)


def _task_of(item: pb.BatchEnqueueItem, created_ms: int) -> NewTask:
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
    due, delay = None, span(item, "requested_delay")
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
