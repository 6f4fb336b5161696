"""Encodes the store's results as protobuf messages and page tokens.

Functions named put_… write into an existing message. Building a message from keyword arguments and
copying it into its parent takes two to three times as long.

The reply to a batch is built from one message with a single item. For each task, only the fields
that differ from the previous task are written, and the message is serialized. Protobuf reads
concatenated messages as one message that has the items of all.
"""

from __future__ import annotations

import base64
import functools
import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict
from operator import itemgetter
from typing import Any, TypeVar, cast

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from ddq.base.task_options import OPTIONS, Kind
from ddq.config import LIMITS
from ddq.errors import FieldViolation, InvalidArgument
from ddq.server.serialized import serialized
from ddq.server.status import OK, to_status
from ddq.store.queries import Transition
from ddq.store.runtime.status import StoreStatus
from ddq.store.scheduler_api import Survey
from ddq.store.schema.options import unpack_options
from ddq.store.schema.types import Changed, Cursor, Enqueued, Leased, Order, Removed
from ddq.task import Outcome, Receipt, RetryPolicy, Task, TaskState, Topic, TopicSettings
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb2
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2, topic_pb2

R = TypeVar("R", bound=Message)
V = TypeVar("V")


def timestamp(ms: int) -> Timestamp:
    """Convert ms since 1970 to a Timestamp."""
    message = Timestamp()
    put_timestamp(message, ms)
    return message


def duration(ms: int) -> Duration:
    """Convert ms to a Duration of at least zero."""
    message = Duration()
    put_duration(message, ms)
    return message


def put_timestamp(target: Timestamp, ms: int) -> None:
    """Set ms since 1970."""
    target.seconds = ms // 1_000
    target.nanos = ms % 1_000 * 1_000_000


def put_duration(target: Duration, ms: int) -> None:
    """Set a duration in ms; a negative one becomes zero."""
    seconds, ms = divmod(ms, 1_000) if ms > 0 else (0, 0)
    target.seconds = seconds
    target.nanos = ms * 1_000_000


def state(value: TaskState) -> task_pb2.TaskState.ValueType:
    """Convert a state; both enums use the same numbers."""
    return task_pb2.TaskState.ValueType(int(value))


def receipt(value: Receipt | None) -> task_pb2.Receipt | None:
    """Encode a receipt; None where no script answered."""
    if value is None:
        return None
    message = task_pb2.Receipt()
    put_receipt(message, value)
    return message


def put_receipt(target: Any, value: Receipt | None) -> None:
    """Fill in a Receipt message, unless no script replied."""
    if value is not None:
        target.durability = value.durability
        target.replicas_acked = value.replicas_acked
        target.lineage_id = value.lineage_id
        target.fsynced = value.fsynced
        put_timestamp(target.store_time, value.store_ms)


@functools.lru_cache(maxsize=256)
def retry_policy(value: RetryPolicy) -> task_pb2.RetryPolicy:
    """Encode a retry policy. The message is cached and must not be modified."""
    return task_pb2.RetryPolicy(
        max_attempts=value.max_attempts,
        initial_backoff=duration(value.initial_backoff_ms),
        max_backoff=duration(value.max_backoff_ms),
        multiplier=value.multiplier,
        jitter=value.jitter,
    )


def _put_time(target: Any, name: str, ms: int) -> None:
    if ms:
        put_timestamp(getattr(target, name), ms)
    else:
        target.ClearField(name)


def _put_due_time(target: Any, name: str, ms: int) -> None:
    put_timestamp(getattr(target, name), ms)


def _put_headers(target: Any, name: str, headers: Mapping[str, str]) -> None:
    target.ClearField(name)
    target.headers.update(headers)


def _put_policy(target: Any, name: str, policy: RetryPolicy | None) -> None:
    if policy is None:
        target.ClearField(name)
    else:
        target.retry_policy.CopyFrom(retry_policy(policy))


def _put_options(target: Any, _: str, block: bytes) -> None:
    values = unpack_options(block)
    for option in OPTIONS:
        value = values.get(option)
        if value is None:
            target.ClearField(option.name)
        elif isinstance(value, str) or option.kind is Kind.COUNT:
            setattr(target, option.name, value)
        else:
            put_duration(getattr(target, option.name), value)


_SHARED_FIELDS: dict[str, tuple[str, Callable[[Any, str, Any], None]]] = {
    "topic": ("topic", setattr),
    "state": ("state", setattr),
    "promotion": ("promotion", setattr),
    "attempt": ("attempt", setattr),
    "run": ("run", setattr),
    "last_error": ("last_error", setattr),
    "snoozes": ("snoozes", setattr),
    "snooze_reason": ("snooze_reason", setattr),
    "has_successor": ("has_successor", setattr),
    "cancel_requested": ("cancel_requested", setattr),
    "due_ms": ("due_time", _put_due_time),
    "first_due_ms": ("first_due_time", _put_time),
    "created_ms": ("create_time", _put_time),
    "updated_ms": ("update_time", _put_time),
    "lease_expiry_ms": ("lease_expire_time", _put_time),
    "deadline_ms": ("deadline", _put_time),
    "headers": ("headers", _put_headers),
    "retry_policy": ("retry_policy", _put_policy),
    "options": ("", _put_options),
}
"""The fields of a Task that are often equal within a batch: their name in ddq.v1.Task, and the
function that overwrites them."""
_shared_values = itemgetter(*map(Task._fields.index, _SHARED_FIELDS))
_UNWRITTEN = (object(),) * len(_SHARED_FIELDS)


def _put_task(
    target: task_pb2.Task, value: Task, written: tuple[object, ...] = _UNWRITTEN
) -> tuple[object, ...]:
    """Write a task over the previous one, and return the ``written`` for the next call."""
    target.id = value.id
    target.revision = value.revision
    target.incarnation = value.incarnation
    target.payload = value.payload or b""
    target.payload_size_bytes = value.payload_size_bytes
    shared: tuple[object, ...] = _shared_values(value)
    if shared != written:
        for (name, put), new, old in zip(_SHARED_FIELDS.values(), shared, written, strict=True):
            if new is not old and new != old:
                put(target, name, new)
    return shared


def task(value: Task) -> task_pb2.Task:
    """Encode a task as the view that it was read in allows."""
    message = task_pb2.Task()
    _put_task(message, value)
    return message


def task_with_result(value: Task) -> task_pb2.Task:
    """Encode a task for GetTask. No other RPC shows results."""
    message = task(value)
    message.result_status = task_pb2.ResultStatus.ValueType(value.result_status)
    if value.result is not None:
        message.result = value.result
    if value.drop_cause is not None:
        message.drop_cause = task_pb2.DropCause.ValueType(value.drop_cause)
    return message


def leased_tasks(kind: type[R], leases: Iterable[Leased]) -> R:
    """Encode a RetrieveResponse or a StreamRetrieveResponse."""
    response: Any = kind()
    message = response.tasks.add()
    target, parts = message.task, []
    written: tuple[object, ...] = _UNWRITTEN
    terms = None
    for lease in leases:
        written = _put_task(target, lease.task, written)
        message.lease_token = lease.token
        message.has_topic_attempts = lease.has_topic_attempts
        if lease[2:] != terms:  # all but the task and the token
            terms = lease[2:]
            _put_lease_terms(message, lease)
        parts.append(response.SerializeToString())
    return serialized(kind, b"".join(parts))


def _put_lease_terms(target: pb.LeasedTask, lease: Leased) -> None:
    """Overwrite the fields that are equal for all leases of one script."""
    put_timestamp(target.lease_expire_time, lease.expiry_ms)
    put_duration(target.lease_remaining, lease.expiry_ms - lease.receipt.store_ms)
    put_receipt(target.receipt, lease.receipt)
    target.has_delivery_limits = lease.is_limited
    target.ClearField("max_run")
    if lease.max_run_ms:
        put_duration(target.max_run, lease.max_run_ms)
    target.ClearField("topic_max_attempts")
    if lease.topic_max_attempts:
        target.topic_max_attempts = lease.topic_max_attempts


def topic_settings(value: TopicSettings) -> topic_pb2.TopicSettings:
    """Encode every field of a topic's settings."""
    return topic_pb2.TopicSettings(
        default_retry_policy=retry_policy(value.retry_policy),
        default_lease_duration=duration(value.lease_ms),
        max_tasks=value.max_tasks,
        tombstone_retention=duration(value.tombstone_retention_ms),
        durability=task_pb2.Durability.ValueType(int(value.durability)),
        journal=value.journal,
        journal_max_entries=value.journal_max_entries,
        fsync=value.fsync,
        max_run=duration(value.max_run_ms),
        max_bytes=value.max_bytes,
        max_leased=value.max_leased,
        max_leases_per_second=value.max_leases_per_second,
        dead_retention=duration(value.dead_retention_ms),
    )


def topic(value: Topic) -> topic_pb2.Topic:
    """Encode a topic."""
    return topic_pb2.Topic(
        name=value.name,
        uid=value.uid,
        shards=value.shards,
        settings=topic_settings(value.settings),
        paused=value.paused,
        state=topic_pb2.TOPIC_STATE_DELETING if value.deleting else topic_pb2.TOPIC_STATE_ACTIVE,
        revision=value.revision,
        create_time=timestamp(value.created_ms),
    )


_COUNTS = (
    "enqueued",
    "scheduled",
    "ready",
    "leased",
    "dead",
    "succeeded",
    "cancelled",
    "purged",
    "set_aside",
)


def shard_stats(index: int, survey: Survey) -> admin_pb2.ShardStats:
    """Encode the metrics of one shard."""
    next_wake_up = survey.next_wake_up
    message = admin_pb2.ShardStats(
        shard=index,
        counts=admin_pb2.TaskCounts(**{name: survey.counts[name] for name in _COUNTS}),
        tombstones=survey.tombstones,
        stray_entries=survey.counts["stray"],
        leader_epoch=survey.epoch,
        receipt=receipt(survey.receipt),
        deliveries_limited=survey.limited,
        events=admin_pb2.TaskEvents(**survey.events),
        waiting_for_key=survey.waiting_for_key,
        full_keys=[admin_pb2.FullKey(**asdict(key)) for key in survey.full_keys],
    )
    if survey.leader_id:
        message.leader_id = survey.leader_id
        put_timestamp(message.leader_expire_time, survey.leader_until_ms)
    if next_wake_up.due_ms is not None:
        message.next_due_time.CopyFrom(timestamp(next_wake_up.due_ms))
    if next_wake_up.expiry_ms is not None:
        message.next_lease_expire_time.CopyFrom(timestamp(next_wake_up.expiry_ms))
    if survey.oldest_ready_due_ms is not None:
        age_ms = next_wake_up.store_ms - survey.oldest_ready_due_ms
        message.oldest_ready_age.CopyFrom(duration(age_ms))
    return message


def transition(value: Transition) -> admin_pb2.Transition:
    """Encode one entry of the journal."""
    return admin_pb2.Transition(
        operation=value.operation,
        from_state=task_pb2.TaskState.ValueType(int(value.from_state or 0)),
        to_state=task_pb2.TaskState.ValueType(int(value.to_state or 0)),
        time=timestamp(value.at_ms),
        due_time=timestamp(value.due_ms),
        revision=value.revision,
        incarnation=value.incarnation,
        promotion=value.promotion,
        attempt=value.attempt,
        run=value.run,
        leader_epoch=value.leader_epoch,
        leader_id=value.leader_id,
    )


def store_status(value: StoreStatus) -> admin_pb2.GetStoreStatusResponse:
    """Encode the nodes of the store, and the connections to them."""
    return admin_pb2.GetStoreStatusResponse(
        topology=value.topology,
        masters=[
            admin_pb2.StoreMaster(
                address=str(master.node),
                replicas=[
                    admin_pb2.StoreReplica(address=str(replica.node), online=replica.online)
                    for replica in master.replicas
                ],
                error=master.error,
                used_memory_bytes=master.used_memory_bytes,
                max_memory_bytes=master.max_memory_bytes,
            )
            for master in value.masters
        ],
        connections=[
            admin_pb2.StoreConnection(
                address=str(each.node),
                durability=task_pb2.Durability.ValueType(int(each.level.mode)),
                fsync=each.level.fsync,
                unconfirmed_replies=each.unconfirmed_count,
                broken_because=each.broken_because,
            )
            for each in value.connections
        ],
        sick_nodes=[
            admin_pb2.StoreSickNode(
                address=str(node),
                cause=each.sickness.value,
                description=each.cause,
                remedy=each.remedy,
            )
            for node, each in value.sick.items()
        ],
        data_nodes=value.data_nodes_count,
        error=value.error,
        next_page_token=page_token(
            Cursor(0, "", str(value.masters[-1].node).encode()) if value.more else None
        ),
    )


def total_counts(surveys: list[Survey]) -> admin_pb2.TaskCounts:
    """Return the sum over the shards."""
    return admin_pb2.TaskCounts(
        **{name: sum(survey.counts[name] for survey in surveys) for name in _COUNTS}
    )


def total_events(surveys: list[Survey]) -> admin_pb2.TaskEvents:
    """Return the sum over the shards."""
    return admin_pb2.TaskEvents(
        **{name: sum(survey.events[name] for survey in surveys) for name in surveys[0].events}
    )


# Page tokens: opaque to callers, which send them back unchanged.


def page_token(cursor: Cursor | None) -> str:
    """Return where the next page begins; empty when there is none."""
    if cursor is None:
        return ""
    parts = [cursor.shard, cursor.score, base64.b64encode(cursor.id).decode()]
    return cursor.order.value + base64.urlsafe_b64encode(json.dumps(parts).encode()).decode()


def cursor(token: str) -> Cursor:
    """Decode a page token.

    Raises:
        InvalidArgument: the token was not made by page_token.
    """
    if not token:
        return Cursor()
    try:
        if len(token) > LIMITS.page_token_max_bytes:
            raise ValueError("the page token is too long")
        prefix, dot, position = token.rpartition(".")
        # urlsafe_b64decode() warns of "+" and "/", which a client may send.
        standard = position.replace("-", "+").replace("_", "/")
        shard, score, last_id = json.loads(base64.b64decode(standard.encode()))
        if not isinstance(shard, int) or shard < 0:
            raise ValueError("the page token has no valid shard index")
        if score != "":
            score = repr(float(score))
            if score == "nan":
                raise ValueError("the page token has no valid position in the listing")
        return Cursor(shard, score, base64.b64decode(last_id, validate=True), Order(prefix + dot))
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        description = (
            "is invalid; give the next_page_token of the previous page, or none to start over"
        )
        violation = FieldViolation("page_token", description)
        raise InvalidArgument(f"page_token: {description}", violations=(violation,)) from error


# Results: the reply to a request for one task, or to one item of a batch.


def put_enqueued(target: pb.EnqueueResult, value: Enqueued, _: Receipt | None) -> None:
    """Set the result of an enqueue."""
    target.id = value.id
    target.created = value.created
    target.state = value.state  # type: ignore[assignment]  # both enums use the same numbers
    target.revision = value.revision
    target.incarnation = value.incarnation
    put_timestamp(target.due_time, value.due_ms)
    if value.state is TaskState.LEASED and value.is_successor:  # most tasks skip the call
        target.is_successor = True


def put_settled(target: Any, changed: Changed, _: Receipt | None) -> None:
    """Set the result of an ack or a release."""
    target.revision = changed.revision
    if changed.result_status is not None:
        target.result_status = changed.result_status


def put_nacked(target: pb.NackResult, changed: Changed, _: Receipt | None) -> None:
    """Set the result of a nack."""
    target.state = state(changed.state)
    target.revision = changed.revision
    if changed.state is TaskState.SCHEDULED:
        put_timestamp(target.due_time, changed.at_ms)


def put_snoozed(target: pb.SnoozeResult, changed: Changed, _: Receipt | None) -> None:
    """Set the result of a snooze."""
    target.revision = changed.revision
    if changed.state is TaskState.SCHEDULED:
        put_timestamp(target.due_time, changed.at_ms)


def put_extended(target: pb.ExtendResult, changed: Changed, receipt: Receipt | None) -> None:
    """Set the result of an extend."""
    assert receipt is not None  # a value comes from a script
    put_timestamp(target.lease_expire_time, changed.at_ms)
    put_duration(target.lease_remaining, changed.at_ms - receipt.store_ms)
    target.revision = changed.revision


def put_cancelled(target: pb.CancelResult, removed: Removed, _: Receipt | None) -> None:
    """Set the result of a cancel."""
    target.already_cancelled = removed.already
    target.revision = removed.revision
    target.incarnation = removed.incarnation


Put = Callable[[Any, V, Receipt | None], None]
"""Sets the result about one item: the message, the value, and the receipt of its script."""


def reply(kind: type[R], outcome: Outcome[V], put: Put[V], **fields: Any) -> R:
    """Encode the response to a request for one task, or raise the task's error."""
    value, error, its_receipt = outcome
    if error is not None:
        raise error
    response: Any = kind(**fields)
    put(response.result, cast("V", value), its_receipt)
    put_receipt(response.receipt, its_receipt)
    return cast("R", response)


def batch_reply(kind: type[R], outcomes: Iterable[Outcome[V]], put: Put[V], **fields: Any) -> R:
    """Encode the response to a batch: one result per item, in order, each with its own status.

    Args:
        put: sets the result of an item that is OK.
        fields: the other fields of the response.
    """
    response: Any = kind()
    item = response.results.add(status=OK)
    result, written, parts = item.result, None, []
    for value, error, its_receipt in outcomes:
        if error is not None:
            failed: Any = kind()
            failed.results.add(status=to_status(error), receipt=receipt(its_receipt))
            parts.append(failed.SerializeToString())
            continue
        if its_receipt is not written:
            written = its_receipt
            item.ClearField("receipt")
            put_receipt(item.receipt, written)
        result.Clear()
        put(result, value, its_receipt)  # type: ignore[arg-type]  # without an error, it is set
        parts.append(response.SerializeToString())
    if fields:
        parts.append(kind(**fields).SerializeToString())
    return serialized(kind, b"".join(parts))
