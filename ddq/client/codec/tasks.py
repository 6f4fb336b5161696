"""Values to messages and back, nothing else."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from enum import IntEnum
from typing import Any, Protocol, TypeVar

from google.protobuf import duration_pb2, timestamp_pb2
from google.protobuf.message import Message

from ddq.base.task_options import OPTIONS, Kind, Option
from ddq.client import types as values
from ddq.client.codec.arguments import listed, wrong_type
from ddq.config import LIMITS
from ddq.errors import SAME_CONTENT, DdqError, FieldViolation, InvalidArgument, Unimplemented
from ddq.task import Durability, ResultStatus, TaskState, drop_cause_of
from ddq.v1 import delay_queue_service_pb2 as queue_pb
from ddq.v1 import task_pb2

E = TypeVar("E", bound=IntEnum)

# The conversions of protobuf's well-known types cost several Python calls for each field.
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_EARLIEST = datetime.min.replace(tzinfo=UTC) - _EPOCH
_LATEST = datetime.max.replace(tzinfo=UTC) - _EPOCH
_SECONDS_PER_DAY = 86_400
_NANOS_PER_MICROSECOND = 1_000
_FINISHED = frozenset({TaskState.SUCCEEDED, TaskState.CANCELLED, TaskState.PURGED})


class _Scheduled(Protocol):
    """TaskSpec and RescheduleRequest have the same oneof."""

    @property
    def delay(self) -> duration_pb2.Duration: ...

    @property
    def due_time(self) -> timestamp_pb2.Timestamp: ...


def refused(field: str, description: str) -> InvalidArgument:
    """Build the error for an argument that cannot be encoded."""
    return InvalidArgument(
        f"{field}: {description}", violations=(FieldViolation(field, description),)
    )


def text(field: str, value: str) -> str:
    """Validate that a string can be encoded as UTF-8, which command-line input may not be.

    Raises:
        TypeError: it is not a str.
    """
    if not isinstance(value, str):
        raise wrong_type(field, value, "a str")
    try:
        value.encode()
    except UnicodeEncodeError as error:
        raise refused(field, "is not valid UTF-8") from error
    return value


def given_id[T: str | None](field: str, value: T) -> T:
    """Reject an empty id, for which the server would generate one.

    A retry would then get another id, and act a second time without saying so.
    """
    if value == "":
        raise refused(field, "is empty; leave it out or give None, and the client generates one")
    return value


def topic_names(topics: str | Sequence[str]) -> list[str]:
    """Return one topic or several as a validated list."""
    return [text("topics", name) for name in listed("topics", topics)]


def function_names(given: Sequence[str]) -> list[str]:
    """Validate the argument ``expected_functions``."""
    return [text("expected_functions", name) for name in listed("expected_functions", given)]


def put_duration(field: str, target: duration_pb2.Duration, value: timedelta | None) -> None:
    """Sets ``target`` unless ``value`` is None: the field then stays unset, the default.

    Raises:
        TypeError: it is not a timedelta.
    """
    if value is None:
        return
    if not isinstance(value, timedelta):
        raise wrong_type(field, value, "a timedelta")
    if value.days < 0:
        target.FromTimedelta(value)
        return
    target.seconds = value.days * _SECONDS_PER_DAY + value.seconds
    target.nanos = value.microseconds * _NANOS_PER_MICROSECOND


def duration(field: str, value: timedelta | None) -> duration_pb2.Duration | None:
    """Encode a duration; None leaves the field unset.

    Raises:
        TypeError: it is not a timedelta.
    """
    if value is None:
        return None
    message = duration_pb2.Duration()
    put_duration(field, message, value)
    return message


def put_schedule(target: _Scheduled, delay: timedelta | None, due: datetime | None) -> None:
    """Sets the oneof ``schedule``; neither means now.

    Raises:
        TypeError: ``delay`` is not a timedelta, or ``due`` is not a datetime.
    """
    if delay is not None and due is not None:
        raise refused("schedule", "give a delay or a due time, not both")
    if due is not None:
        if not isinstance(due, datetime):
            raise wrong_type("due", due, "a datetime with a time zone")
        if due.utcoffset() is None:
            raise refused("due_time", "has no time zone; give one, for example datetime.UTC")
        since_epoch = due - _EPOCH
        if not _EARLIEST <= since_epoch <= _LATEST:
            raise refused("due_time", "is outside the years 1 to 9999 in UTC")
        moment = target.due_time
        moment.seconds = since_epoch.days * _SECONDS_PER_DAY + since_epoch.seconds
        moment.nanos = since_epoch.microseconds * _NANOS_PER_MICROSECOND
    elif delay is not None:
        put_duration("delay", target.delay, delay)


def put_retry_policy(target: task_pb2.RetryPolicy, policy: values.RetryPolicy | None) -> None:
    """Sets those fields that are not None.

    Raises:
        TypeError: it is not a RetryPolicy.
    """
    if policy is None:
        return
    if not isinstance(policy, values.RetryPolicy):
        raise wrong_type("retry_policy", policy, "a RetryPolicy")
    if policy.max_attempts is not None:
        target.max_attempts = uint("retry_policy.max_attempts", policy.max_attempts, bits=32)
    put_duration("retry_policy.initial_backoff", target.initial_backoff, policy.initial_backoff)
    put_duration("retry_policy.max_backoff", target.max_backoff, policy.max_backoff)
    if policy.multiplier is not None:
        target.multiplier = policy.multiplier
    if policy.jitter is not None:
        target.jitter = policy.jitter


def uint(field: str, value: int, *, bits: int = 64) -> int:
    """Validate that a number fits an unsigned field.

    Raises:
        TypeError: it is not a whole number.
    """
    if not hasattr(value, "__index__"):
        raise wrong_type(field, value, "an int")
    if not 0 <= value < 1 << bits:
        raise refused(field, f"is {value}; it has to be from 0 to {(1 << bits) - 1}")
    return value


def put_task(item: queue_pb.BatchEnqueueItem, task: values.NewTask, task_id: str) -> None:
    """Encode a new task under the given id.

    Raises:
        InvalidArgument: a value cannot be put into a request.
        TypeError: a value is of another type.
    """
    if not isinstance(task.on_conflict, int):
        raise wrong_type("on_conflict", task.on_conflict, "an OnConflict")
    item.on_conflict = task.on_conflict  # type: ignore[assignment]
    spec = item.task
    # Usual values skip the calls that check them: this runs for each task of a batch.
    spec.id = task_id if type(task_id) is str and task_id.isascii() else text("task.id", task_id)
    spec.payload = task.payload if type(task.payload) is bytes else _payload(task.payload)
    if task.headers != {}:
        spec.headers.update(_headers("task.headers", task.headers))
    put_schedule(spec, task.delay, task.due)
    if task.retry_policy is not None:
        put_retry_policy(spec.retry_policy, task.retry_policy)
    for option in OPTIONS:
        if (given := getattr(task, option.name)) is None:
            continue
        if option.kind is Kind.NAME:
            setattr(spec, option.name, text(option.name, given))
        elif option.kind is Kind.COUNT:
            setattr(spec, option.name, _count(option, given))
        else:
            put_duration(option.name, getattr(spec, option.name), given)
    if task.expected_revision is not None:
        item.expected_revision = uint("expected_revision", task.expected_revision)
    if task.debounce_limit is not None:
        put_duration("debounce_limit", item.debounce_limit, task.debounce_limit)
    if task.requested_delay is not None:
        put_duration("requested_delay", item.requested_delay, task.requested_delay)
    if task.expected_functions:
        item.expected_functions.extend(function_names(task.expected_functions))


def _count(option: Option, value: int) -> int:
    """Validate that a count can be encoded. The server checks the range, for each task alone."""
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise wrong_type(option.name, value, f"an int from 1 to {option.maximum}")
    if not 0 <= value < 1 << 32:
        raise refused(option.name, f"is {value}; give 1 to {option.maximum}, or leave it out")
    return value


def _options(message: Message) -> dict[str, Any]:
    """Decode the options that a task has, by name."""
    return {
        option.name: getattr(message, option.name)
        if option.kind is not Kind.DURATION
        else span(message, option.name)
        for option in OPTIONS
        if message.HasField(option.name)
    }


def _payload(given: bytes) -> bytes:
    if not isinstance(given, bytes):
        # Leave the payload out of the message: it may be secret, and errors are logged.
        raise TypeError(f"payload is of type {type(given).__name__}; give bytes")
    return given


def sendable_result(given: bytes) -> bytes | None:
    """Return a task's result, or None if it is too large to be kept.

    Raises:
        TypeError: it is not bytes.
    """
    if not isinstance(given, bytes):
        raise TypeError(
            f"result is of type {type(given).__name__}; give bytes, such as "
            "json.dumps(value).encode()"
        )
    return given if len(given) <= LIMITS.result_max_bytes else None


def _headers(field: str, given: Mapping[str, str]) -> dict[str, str]:
    if not hasattr(given, "items"):
        raise wrong_type("headers", given, "a dict")
    return {text(field, key): text(field, value) for key, value in given.items()}


def content(payload: bytes, headers: Mapping[str, str]) -> queue_pb.TaskContent:
    """Encode the payload and headers of a next run."""
    return queue_pb.TaskContent(
        payload=_payload(payload), headers=_headers("next.content.headers", headers)
    )


def note(field: str, value: str) -> str:
    """Cut an error or a reason to the size that the server keeps."""
    if not isinstance(value, str):
        raise wrong_type(field, value, "a str")
    # A text of 10 MB would make the request too large to be sent.
    return value.encode(errors="replace")[: LIMITS.error_max_bytes].decode(errors="ignore")


def verdict(
    error: str, delay: timedelta | None, *, dead_letter: bool, max_attempts: int | None = None
) -> queue_pb.NackVerdict:
    """Encode why an attempt failed and what happens next."""
    message = queue_pb.NackVerdict(error=note("error", error), dead_letter=dead_letter)
    put_duration("delay", message.delay, delay)
    if max_attempts is not None:
        message.max_attempts = uint("max_attempts", max_attempts, bits=32)
    return message


@functools.lru_cache(maxsize=256)
def enum(kind: type[E], number: int) -> E:
    """Look up an enum member; cached, since the lookup is slow.

    Raises:
        Unimplemented: a newer server knows it.
    """
    try:
        return kind(number)
    except ValueError as error:
        raise Unimplemented(
            f"the server sent {kind.__name__} {number}, which this client does not know; upgrade "
            "the client"
        ) from error


def task_state(number: int) -> TaskState:
    """Look up a task state; see ``enum``."""
    state: TaskState = enum(TaskState, number)
    return state


def time(message: Message, field: str) -> datetime | None:
    """Decode a Timestamp field to the microsecond; None if unset."""
    if not message.HasField(field):
        return None
    stamp = getattr(message, field)
    return _EPOCH + timedelta(0, stamp.seconds, stamp.nanos // _NANOS_PER_MICROSECOND)


def span(message: Message, field: str) -> timedelta | None:
    """Decode a Duration field to the microsecond; None if unset."""
    return _timedelta(getattr(message, field)) if message.HasField(field) else None


def _timedelta(value: duration_pb2.Duration) -> timedelta:
    # Nanoseconds of a negative duration are negative, so this rounds towards zero.
    return timedelta(0, value.seconds, int(value.nanos / _NANOS_PER_MICROSECOND))


def receipt(message: task_pb2.Receipt) -> values.Receipt:
    """Decode a receipt; the tasks of one script run share the value."""
    return receipt_of(message.SerializeToString())


@functools.lru_cache(maxsize=64)
def receipt_of(serialized: bytes) -> values.Receipt:
    """Decode a serialized receipt."""
    message = task_pb2.Receipt.FromString(serialized)
    return values.Receipt(
        durability=enum(Durability, message.durability) if message.durability else None,
        replicas_acked=message.replicas_acked,
        lineage_id=message.lineage_id,
        store_time=time(message, "store_time"),
        fsynced=message.fsynced,
    )


def retry_policy(message: task_pb2.RetryPolicy) -> values.RetryPolicy:
    """Decode a retry policy, with None for unset fields."""
    return _retry_policy(message.SerializeToString())


@functools.lru_cache(maxsize=64)
def _retry_policy(serialized: bytes) -> values.RetryPolicy:
    message = task_pb2.RetryPolicy.FromString(serialized)
    return values.RetryPolicy(
        max_attempts=message.max_attempts if message.HasField("max_attempts") else None,
        initial_backoff=span(message, "initial_backoff"),
        max_backoff=span(message, "max_backoff"),
        multiplier=message.multiplier if message.HasField("multiplier") else None,
        jitter=message.jitter if message.HasField("jitter") else None,
    )


def task(message: task_pb2.Task) -> values.Task:
    """Decode a task, with or without its payload."""
    state = enum(TaskState, message.state)
    # Bytes have no presence on the wire; the size tells an empty payload from one left out.
    left_out = state in _FINISHED or (not message.payload and message.payload_size_bytes > 0)
    headers: Mapping[str, str] = dict(message.headers)
    return values.Task(
        topic=message.topic,
        id=message.id,
        state=state,
        payload=None if left_out else message.payload,
        headers=headers,
        revision=message.revision,
        incarnation=message.incarnation,
        promotion=message.promotion,
        attempt=message.attempt,
        run=message.run,
        create_time=time(message, "create_time"),
        due_time=time(message, "due_time"),
        update_time=time(message, "update_time"),
        lease_expire_time=time(message, "lease_expire_time"),
        retry_policy=(
            retry_policy(message.retry_policy) if message.HasField("retry_policy") else None
        ),
        last_error=message.last_error,
        payload_size_bytes=message.payload_size_bytes,
        snoozes=message.snoozes,
        snooze_reason=message.snooze_reason,
        deadline=time(message, "deadline"),
        has_successor=message.has_successor,
        result_status=enum(ResultStatus, message.result_status or ResultStatus.NONE),
        result=message.result if message.result_status and message.HasField("result") else None,
        drop_cause=drop_cause_of(message.drop_cause) if message.result_status else None,
        cancel_requested=message.cancel_requested,
        first_due_time=time(message, "first_due_time"),
        **_options(message),
    )


def listed_time_s(task: values.Task) -> float:
    """Return the time by which a listing of the task's state is ordered, as a Unix time."""
    time = {
        TaskState.SCHEDULED: task.due_time,
        TaskState.READY: task.due_time,
        TaskState.LEASED: task.lease_expire_time,
    }.get(task.state, task.update_time)
    return time.timestamp() if time else 0.0


def enqueued(result: queue_pb.EnqueueResult, given: task_pb2.Receipt) -> values.Enqueued:
    """Decode the result of Enqueue."""
    # By position, which is faster: this runs for each task of a batch.
    return values.Enqueued(
        result.id,
        result.created,
        enum(TaskState, result.state),
        result.revision,
        result.incarnation,
        time(result, "due_time"),
        receipt(given),
        result.is_successor,
    )


def already_enqueued(task_id: str, error: DdqError) -> values.Enqueued | None:
    """Return the result of a repeated enqueue, if the error says that an equal task has the id.

    That task is cancelled, purged or dead. Use this only where an earlier attempt may have created
    it. An error has no receipt, so that of the result is empty.
    """
    metadata = error.metadata
    if metadata.get(SAME_CONTENT) != "true":
        return None
    due_ms = metadata.get("due_ms")
    return values.Enqueued(
        id=task_id,
        created=False,
        state=TaskState[metadata["state"]],
        revision=int(metadata["revision"]),
        incarnation=int(metadata["incarnation"]),
        due_time=_EPOCH + timedelta(milliseconds=int(due_ms)) if due_ms else None,
        receipt=receipt_of(b""),
    )


def acked(result: queue_pb.AckResult, given: task_pb2.Receipt) -> values.Acked:
    """Decode the result of Ack."""
    status = enum(ResultStatus, result.result_status) if result.result_status else None
    return values.Acked(revision=result.revision, receipt=receipt(given), result_status=status)


def ran_again(result: queue_pb.RunAgainResult, given: task_pb2.Receipt) -> values.RanAgain:
    """Decode the result of RunAgain."""
    return values.RanAgain(
        revision=result.revision,
        incarnation=result.incarnation,
        due_time=time(result, "due_time"),
        receipt=receipt(given),
        cancelled=result.cancelled,
    )


def nacked(result: queue_pb.NackResult, given: task_pb2.Receipt) -> values.Nacked:
    """Decode the result of Nack."""
    return values.Nacked(
        state=enum(TaskState, result.state),
        revision=result.revision,
        due_time=time(result, "due_time"),
        receipt=receipt(given),
    )


def extended(result: queue_pb.ExtendResult, given: task_pb2.Receipt) -> values.Extended:
    """Decode the result of Extend."""
    return values.Extended(
        expire_time=time(result, "lease_expire_time"),
        remaining=_timedelta(result.lease_remaining),
        revision=result.revision,
        receipt=receipt(given),
    )


def released(result: queue_pb.ReleaseResult, given: task_pb2.Receipt) -> values.Released:
    """Decode the result of Release."""
    return values.Released(revision=result.revision, receipt=receipt(given))


def snoozed(result: queue_pb.SnoozeResult, given: task_pb2.Receipt) -> values.Snoozed:
    """Decode the result of Snooze."""
    return values.Snoozed(
        due_time=time(result, "due_time"), revision=result.revision, receipt=receipt(given)
    )


def cancelled(result: queue_pb.CancelResult, given: task_pb2.Receipt) -> values.Cancelled:
    """Decode the result of Cancel."""
    return values.Cancelled(
        already_cancelled=result.already_cancelled,
        revision=result.revision,
        incarnation=result.incarnation,
        receipt=receipt(given),
    )


def rescheduled(message: queue_pb.RescheduleResponse) -> values.Rescheduled:
    """Decode the result of Reschedule."""
    return values.Rescheduled(
        due_time=time(message, "due_time"),
        revision=message.revision,
        receipt=receipt(message.receipt),
    )
