"""Encodes the store's results as protobuf messages and page tokens.

What a reply has for each task of a batch is written into the reply field by field, by functions
named put_…: a message from keyword arguments, copied into its parent, takes two to three times as
long.
"""

from __future__ import annotations

import base64
import functools
import json
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict
from typing import Any, TypeVar

from google.protobuf.duration_pb2 import Duration
from google.protobuf.internal.containers import RepeatedCompositeFieldContainer
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from ddq.config import LIMITS
from ddq.errors import FieldViolation, InvalidArgument
from ddq.server.status import OK, to_status
from ddq.store.queries import Transition
from ddq.store.runtime.status import StoreStatus
from ddq.store.scheduler_api import Survey
from ddq.store.schema.options import unpack_options
from ddq.store.schema.types import Changed, Cursor, Enqueued, Leased, Order, Removed
from ddq.task import Outcome, Receipt, RetryPolicy, Task, TaskState, Topic, TopicSettings
from ddq.task_options import OPTION_NAMES, Kind
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb2
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import delay_queue_service_pb2 as queue_pb2
from ddq.v1 import task_pb2, topic_pb2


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
    seconds, ms = divmod(ms, 1_000)
    target.seconds = seconds
    target.nanos = ms * 1_000_000


def put_duration(target: Duration, ms: int) -> None:
    """Set ms; nothing is negative."""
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


def put_task(target: task_pb2.Task, value: Task) -> None:  # noqa: PLR0912 - one branch per field
    """Set a task as the view that it was read in allows."""
    target.topic = value.topic
    target.id = value.id
    target.state = state(value.state)
    target.revision = value.revision
    target.incarnation = value.incarnation
    target.promotion = value.promotion
    target.attempt = value.attempt
    target.run = value.run
    target.payload_size_bytes = value.payload_size_bytes
    put_timestamp(target.due_time, value.due_ms)
    if value.payload:
        target.payload = value.payload
    if value.headers:
        target.headers.update(value.headers)
    if value.last_error:
        target.last_error = value.last_error
    if value.snoozes:
        target.snoozes = value.snoozes
    if value.created_ms:
        put_timestamp(target.create_time, value.created_ms)
    if value.updated_ms:
        put_timestamp(target.update_time, value.updated_ms)
    if value.lease_expiry_ms:
        put_timestamp(target.lease_expire_time, value.lease_expiry_ms)
    if value.retry_policy is not None:
        target.retry_policy.CopyFrom(retry_policy(value.retry_policy))
    if value.snooze_reason:
        target.snooze_reason = value.snooze_reason
    if value.deadline_ms:
        put_timestamp(target.deadline, value.deadline_ms)
    if value.options:
        _put_options(target, value.options)
    if value.has_successor:
        target.has_successor = True
    if value.cancel_requested:
        target.cancel_requested = True
    if value.first_due_ms:
        put_timestamp(target.first_due_time, value.first_due_ms)


def _put_options(target: task_pb2.Task, block: bytes) -> None:
    for option, value in unpack_options(block).items():
        if isinstance(value, str) or option.kind is Kind.COUNT:
            setattr(target, option.name, value)
        else:
            put_duration(getattr(target, option.name), value)


def task(value: Task) -> task_pb2.Task:
    """Encode a task as the view that it was read in allows."""
    message = task_pb2.Task()
    put_task(message, value)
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


def put_leased_tasks(
    target: RepeatedCompositeFieldContainer[queue_pb2.LeasedTask], leases: Iterable[Leased]
) -> None:
    """Append tasks and their leases."""
    written: Receipt | None = None
    message = task_pb2.Receipt()
    for lease in leases:
        if lease.receipt is not written:
            # Tasks that one script leased share a receipt.
            written = lease.receipt
            message = receipt(written) or message
        leased = target.add()
        put_task(leased.task, lease.task)
        leased.lease_token = lease.token
        put_timestamp(leased.lease_expire_time, lease.expiry_ms)
        put_duration(leased.lease_remaining, lease.expiry_ms - lease.receipt.store_ms)
        leased.receipt.CopyFrom(message)
        if lease.max_run_ms:
            put_duration(leased.max_run, lease.max_run_ms)
        leased.has_delivery_limits = lease.is_limited
        if lease.topic_max_attempts:
            leased.topic_max_attempts = lease.topic_max_attempts
            leased.has_topic_attempts = lease.has_topic_attempts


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


# Results: what a request about one task, or a batch's item, is answered with.


def put_enqueued(target: queue_pb2.EnqueueResult, value: Enqueued, _: Receipt | None) -> None:
    """Set the result of an enqueue."""
    target.id = value.id
    target.created = value.created
    target.state = value.state  # type: ignore[assignment]  # both enums use the same numbers
    target.revision = value.revision
    target.incarnation = value.incarnation
    put_timestamp(target.due_time, value.due_ms)
    if value.state is TaskState.LEASED and value.is_successor:  # most tasks skip the call
        target.is_successor = True


def put_revision(
    target: queue_pb2.AckResult | queue_pb2.ReleaseResult, changed: Changed, _: Receipt | None
) -> None:
    """Set the result of a plain ack or a release."""
    target.revision = changed.revision


def put_acked(target: queue_pb2.AckResult, changed: Changed, _: Receipt | None) -> None:
    """Set the reply to an ack that may have carried a result."""
    target.revision = changed.revision
    if changed.result_status is not None:
        target.result_status = task_pb2.ResultStatus.ValueType(changed.result_status)


def put_nacked(target: queue_pb2.NackResult, changed: Changed, _: Receipt | None) -> None:
    """Set the result of a nack."""
    target.state = state(changed.state)
    target.revision = changed.revision
    if changed.state is TaskState.SCHEDULED:
        put_timestamp(target.due_time, changed.at_ms)


def put_snoozed(target: queue_pb2.SnoozeResult, changed: Changed, _: Receipt | None) -> None:
    """Set the result of a snooze."""
    target.revision = changed.revision
    if changed.state is TaskState.SCHEDULED:
        put_timestamp(target.due_time, changed.at_ms)


def put_extended(target: queue_pb2.ExtendResult, changed: Changed, receipt: Receipt | None) -> None:
    """Set the result of an extend."""
    assert receipt is not None  # a value comes from a script
    put_timestamp(target.lease_expire_time, changed.at_ms)
    put_duration(target.lease_remaining, changed.at_ms - receipt.store_ms)
    target.revision = changed.revision


def put_cancelled(target: queue_pb2.CancelResult, removed: Removed, _: Receipt | None) -> None:
    """Set the result of a cancel."""
    target.already_cancelled = removed.already
    target.revision = removed.revision
    target.incarnation = removed.incarnation


R = TypeVar("R", bound=Message)
V = TypeVar("V")

Put = Callable[[Any, V, Receipt | None], None]
"""Sets the result about one item: the message, the value, and the receipt of its script."""


KNOWN_OPTIONS = pb.BatchEnqueueResponse(known_options=OPTION_NAMES).SerializeToString()
"""The rest of a serialized BatchEnqueueResponse, behind its results."""


def enqueue_results(outcomes: Sequence[Outcome[Enqueued]]) -> bytes:
    """Return a BatchEnqueueResponse with these results, serialized."""
    return answered(pb.BatchEnqueueResponse(), outcomes, put_enqueued).SerializeToString()


def settled_results(outcomes: Sequence[Outcome[Changed]]) -> bytes:
    """Serialize a BatchAckResponse, or the identical BatchReleaseResponse."""
    return answered(pb.BatchAckResponse(), outcomes, put_revision).SerializeToString()


def leased_tasks(leases: Sequence[Leased]) -> bytes:
    """Serialize a RetrieveResponse, or the identical StreamRetrieveResponse."""
    response = pb.RetrieveResponse()
    put_leased_tasks(response.tasks, leases)
    return response.SerializeToString()


def answered(response: R, outcomes: Sequence[Outcome[V]], put: Put[V]) -> R:
    """Return a batch's response with one result per item, in order, each with its own status.

    Items that one script answered share a receipt, so most results begin as copies of one message.

    Args:
        put: sets the result of an item that is OK.
    """
    results: Any = response.results  # type: ignore[attr-defined]
    current: Receipt | None = None
    common: Any = None
    for outcome in outcomes:
        answer = results.add()
        if common is None or outcome.receipt is not current:
            current = outcome.receipt
            common = type(answer)(status=OK, receipt=receipt(current))
        answer.CopyFrom(common)
        if outcome.error is not None:
            answer.status.CopyFrom(to_status(outcome.error))
        else:
            put(answer.result, outcome.unwrap(), current)
    return response
