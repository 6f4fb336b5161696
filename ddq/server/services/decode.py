"""Decodes and validates requests of the queue service.

A reader takes a Problems and a message. It notes each invalid field in the Problems, and returns a
value that the caller uses only if there was none.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from ddq.base.entropy import Clock, Entropy, uuid7
from ddq.base.task_options import EXPIRE_AFTER
from ddq.config import DEFAULTS, LIMITS
from ddq.errors import InvalidArgument
from ddq.server import validation as check
from ddq.server.validation import Problems
from ddq.store.schema.codec import content_digest
from ddq.store.schema.options import Values, pack_options
from ddq.store.schema.records import pack_headers
from ddq.store.schema.types import (
    CancelItem,
    Content,
    Continuation,
    Extension,
    NackItem,
    ResultSettlement,
    Settlement,
    SnoozeItem,
)
from ddq.task import NO_OVERRIDES, NewTask, OnConflict, RetryOverrides, Schedule, drop_cause_of
from ddq.tracing import TRACE_HEADERS
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2

T = TypeVar("T")
Read = Callable[[Problems, Any], T]


def one(request: Any, read: Read[T]) -> T:
    """Decode the item of a request for one task.

    Raises:
        InvalidArgument: with every field that is invalid.
    """
    problems = Problems()
    check.topic_name(problems, request.topic)
    check.request_id(problems, getattr(request, "request_id", ""), required=False)
    item = read(problems, request)
    problems.raise_if_any()
    return item


def many(request: Any, read: Read[T]) -> list[T]:
    """Decode the items of a batch; raise as ``one`` does."""
    problems = Problems()
    check.topic_name(problems, request.topic)
    check.request_id(problems, getattr(request, "request_id", ""), required=False)
    items = check.batch(problems, request.items, "items", read)
    problems.raise_if_any()
    return items


def view_is_full(problems: Problems, view: int) -> bool:
    """Return whether a view has the payload."""
    if view not in task_pb2.TaskView.values():
        problems.add("view", f"is {view}, which this server does not support; give one of 1, 2")
    return view == task_pb2.TASK_VIEW_FULL


def page_size(problems: Problems, request: Any) -> int:
    """Return the number of tasks on one page of a listing."""
    return check.count(
        problems,
        request.page_size,
        "page_size",
        default=DEFAULTS.page_count,
        most=LIMITS.page_max_count,
    )


def listed_key(problems: Problems, request: Any) -> str:
    """Return the key that a listing is limited to; empty for none."""
    return check.name(problems, request.key, "key") if request.HasField("key") else ""


def topics(problems: Problems, names: Sequence[str], field: str = "topics") -> list[str]:
    """Decode the topics of a Retrieve."""
    if not 1 <= len(names) <= LIMITS.retrieve_topics_max_count:
        problems.add(field, f"has {len(names)} names; give 1 to {LIMITS.retrieve_topics_max_count}")
    else:
        for position, name in enumerate(names):
            check.topic_name(problems, name, f"{field}[{position}]")
        check.unique_ids(problems, names, field)
    return list(names)


def lease_ms(
    problems: Problems,
    request: pb.RetrieveRequest | pb.ExtendRequest | pb.BatchExtendItem | pb.Subscription,
) -> int | None:
    """Decode the requested lease duration; None for the topic's default."""
    if not request.HasField("lease_duration"):
        return None
    within = "subscribe." if isinstance(request, pb.Subscription) else ""
    return check.duration_ms(
        problems,
        request.lease_duration,
        f"{within}lease_duration",
        least_ms=LIMITS.lease_min_ms,
        most_ms=LIMITS.lease_max_ms,
    )


def settlement(problems: Problems, item: Any) -> Settlement:
    """Decode a task and its lease token."""
    return Settlement(
        check.name(problems, item.id, "id"), check.lease_token(problems, item.lease_token)
    )


def ack_item(
    problems: Problems, item: pb.AckRequest | pb.BatchAckItem
) -> Settlement | ResultSettlement:
    """Decode an ack. A result is never invalid: the store drops a result that is too large."""
    settled = settlement(problems, item)
    if item.result_dropped:
        cause = drop_cause_of(item.drop_cause)
        return ResultSettlement(*settled, result_dropped=True, drop_cause=cause)
    if not item.HasField("result"):
        return settled
    short = item.short_result if item.HasField("short_result") else None
    return ResultSettlement(*settled, item.result, short_result=short)


def extension(problems: Problems, item: pb.ExtendRequest | pb.BatchExtendItem) -> Extension:
    """Decode a lease to be extended."""
    settled = settlement(problems, item)
    return Extension(settled.id, settled.token, lease_ms(problems, item))


def nack_item(problems: Problems, item: Any) -> NackItem:
    """Decode a nack."""
    settled = settlement(problems, item)
    verdict: pb.NackVerdict = item.verdict
    delay_ms = attempts = None
    with problems.within("verdict"):
        if verdict.HasField("max_attempts"):
            attempts = check.max_attempts(problems, verdict.max_attempts)
        if verdict.HasField("delay"):
            delay_ms = check.duration_ms(
                problems, verdict.delay, "delay", least_ms=0, most_ms=LIMITS.delay_max_ms
            )
            if verdict.dead_letter:
                problems.add("delay", "cannot be used with dead_letter; leave one of them out")
    return NackItem(
        settled.id, settled.token, delay_ms, verdict.dead_letter, verdict.error, attempts
    )


def snooze_item(problems: Problems, item: pb.SnoozeRequest | pb.BatchSnoozeItem) -> SnoozeItem:
    """Decode a snooze."""
    settled = settlement(problems, item)
    # An unset delay is 0, and so too short. To run a task again at once, there is Release.
    delay_ms = check.duration_ms(
        problems, item.delay, "delay", least_ms=LIMITS.snooze_min_ms, most_ms=LIMITS.delay_max_ms
    )
    return SnoozeItem(settled.id, settled.token, delay_ms, item.reason)


def cancel_item(problems: Problems, item: Any) -> CancelItem:
    """Decode a cancel."""
    return CancelItem(
        check.name(problems, item.id, "id"),
        item.revoke_lease,
        item.expected_revision if item.HasField("expected_revision") else None,
        expected_functions(problems, item),
    )


def expected_functions(problems: Problems, item: Any) -> tuple[str, ...]:
    """Decode the functions whose calls a request may change. A stored call may have any name."""
    names = item.expected_functions
    is_valid = check.not_too_many(problems, names, "expected_functions", most=_FUNCTIONS_MAX_COUNT)
    return tuple(names) if is_valid else ()


_CONDITIONAL = {OnConflict.REPLACE_IF_SCHEDULED, OnConflict.REPLACE_IF_FINISHED}
_DEBOUNCING = {OnConflict.DEBOUNCE, OnConflict.DEBOUNCE_OR_FOLLOW}
REPLACING = _CONDITIONAL | _DEBOUNCING
"""The modes that may replace an existing task. Only its request_id identifies a retry of one."""

_FUNCTIONS_MAX_COUNT = 16
_MODES = {pb.ON_CONFLICT_UNSPECIFIED: OnConflict.FAIL} | {int(mode): mode for mode in OnConflict}
_IMMEDIATELY = Schedule()

_SentSchedule = tuple[bytes, bytes]
"""A schedule as the digest covers it: the name of its field, and the serialized value."""
_NO_SCHEDULE, _ZERO_DELAY = (b"", b""), (b"delay", b"")


@dataclasses.dataclass(slots=True)
class _Request:
    """The values that the tasks of one request share.

    Attributes:
        schedules, policies: the valid ones so far, by the form in which they were sent. Most tasks
            of a batch have the same, so each is decoded once.
    """

    topic: bytes
    now_ms: int
    schedules: dict[_SentSchedule, Schedule] = dataclasses.field(default_factory=dict)
    policies: dict[bytes, RetryOverrides] = dataclasses.field(default_factory=dict)


class TaskReader:
    """Decodes new tasks.

    Args:
        clock: for due times.
        entropy: for the ids of tasks that have none.
    """

    def __init__(self, clock: Clock, entropy: Entropy) -> None:
        self._clock = clock
        self._entropy = entropy

    def new_task(self, request: pb.EnqueueRequest) -> NewTask:
        """Decode the task of an Enqueue.

        Raises:
            InvalidArgument: with every field that is invalid.
        """
        problems = Problems()
        topic = check.topic_name(problems, request.topic)
        task = self._task(problems, request, _Request(topic.encode(), self._clock.now_ms()))
        check.request_id(problems, request.request_id, required=task.on_conflict in REPLACING)
        problems.raise_if_any()
        return task

    def new_tasks(
        self, request: pb.BatchEnqueueRequest
    ) -> tuple[Sequence[NewTask], Mapping[int, InvalidArgument]]:
        """Return the valid tasks of a BatchEnqueue, and the errors of the others by position.

        Raises:
            InvalidArgument: the request as a whole is invalid; with every such field.
        """
        problems = Problems()
        topic, items = check.topic_name(problems, request.topic), request.items
        tasks: list[NewTask] = []
        refused: dict[int, InvalidArgument] = {}
        if check.batch_size(problems, items, "items"):
            shared, of_item = _Request(topic.encode(), self._clock.now_ms()), Problems()
            for position, item in enumerate(items):
                task = self._task(of_item, item, shared)
                if of_item.count:
                    refused[position], of_item = of_item.error(), Problems()
                else:
                    tasks.append(task)
            ids = [item.task.id for item in items] if refused else [task.id for task in tasks]
            check.unique_ids(problems, ids, "items")
            _check_batch_bytes(problems, request)
        replaces = not REPLACING.isdisjoint([task.on_conflict for task in tasks])
        check.request_id(problems, request.request_id, required=replaces)
        problems.raise_if_any()
        return tasks, refused

    def _task(
        self, problems: Problems, item: pb.EnqueueRequest | pb.BatchEnqueueItem, request: _Request
    ) -> NewTask:
        """Decode and validate one task, and compute the digest by which a retry is recognized."""
        spec = item.task
        task_id = spec.id
        mode, revision, limit_ms, functions = _conflict_terms(problems, item, task_id)
        requested = _requested_delay(problems, item) if item.HasField("requested_delay") else None
        problems.path.append("task")  # ``within`` costs too much for each task of a batch
        if task_id:
            check.name(problems, task_id, "id")
        policy, sent_policy = NO_OVERRIDES, b""
        if spec.HasField("retry_policy"):
            policy, sent_policy = _retry_policy(problems, spec, request)
        values = check.options(problems, spec)
        payload = check.payload(problems, spec.payload)
        headers = check.headers(problems, given) if (given := spec.headers) else {}
        schedule, sent = _schedule(problems, spec, request)
        problems.path.pop()
        options = digest = b""
        # An invalid task needs no digest, and hashing an oversized one could take seconds.
        if not problems.count:
            options = pack_options(values) if values else b""
            sent = requested or sent
            digest = _digests(request.topic, payload, headers, sent, sent_policy, options, values)
        return NewTask(
            task_id or uuid7(request.now_ms, self._entropy), payload, headers, schedule, policy,
            digest, mode, revision, limit_ms, options, functions,
        )  # fmt: skip

    def continuation(self, problems: Problems, request: pb.RunAgainRequest) -> Continuation:
        """Decode an ack and the next run of its task."""
        settled = settlement(problems, request)
        content = None
        with problems.within("next"):
            schedule = check.schedule(problems, request.next, self._clock.now_ms())
            if request.next.HasField("content"):
                asked = request.next.content
                with problems.within("content"):
                    payload = check.payload(problems, asked.payload)
                    headers = check.headers(problems, asked.headers)
                digest = content_digest(request.topic.encode(), payload, _digested_headers(headers))
                content = Content(payload, headers, digest)
        return Continuation(settled.id, settled.token, schedule, content)


def _conflict_terms(
    problems: Problems, item: pb.EnqueueRequest | pb.BatchEnqueueItem, task_id: str
) -> tuple[OnConflict, int | None, int, tuple[str, ...]]:
    """Decode on_conflict, expected_revision, debounce_limit and expected_functions."""
    mode = _MODES.get(item.on_conflict) or check.enum(
        problems, item.on_conflict, OnConflict, "on_conflict", default=OnConflict.FAIL
    )
    revision = item.expected_revision if item.HasField("expected_revision") else None
    if revision is not None and mode not in _CONDITIONAL:
        problems.add(
            "expected_revision", "requires on_conflict REPLACE_IF_SCHEDULED or REPLACE_IF_FINISHED"
        )
    functions = expected_functions(problems, item) if item.expected_functions else ()
    if functions and mode not in REPLACING:
        problems.add("expected_functions", "requires an on_conflict that replaces a task")
    limit_ms, has_limit = 0, item.HasField("debounce_limit")
    if mode in _DEBOUNCING:
        if has_limit or mode is OnConflict.DEBOUNCE:
            limit_ms = check.duration_ms(
                problems,
                item.debounce_limit,
                "debounce_limit",
                least_ms=LIMITS.debounce_limit_min_ms,
                most_ms=LIMITS.delay_max_ms,
            )
        if not task_id:
            problems.add("task.id", f"is empty; {mode.name} needs the id of the task to replace")
    elif has_limit:
        problems.add("debounce_limit", "requires on_conflict DEBOUNCE or DEBOUNCE_OR_FOLLOW")
    return mode, revision, limit_ms, functions


def _requested_delay(
    problems: Problems, item: pb.EnqueueRequest | pb.BatchEnqueueItem
) -> _SentSchedule:
    """Decode the delay that the digest covers instead of the task's due time."""
    if not item.task.HasField("due_time"):
        problems.add("requested_delay", "requires task.due_time")
    delay = item.requested_delay
    check.duration_ms(problems, delay, "requested_delay", least_ms=0, most_ms=LIMITS.delay_max_ms)
    return b"delay", delay.SerializeToString()


def _retry_policy(
    problems: Problems, spec: task_pb2.TaskSpec, request: _Request
) -> tuple[RetryOverrides, bytes]:
    """Return a task's retry policy, decoded and as it was sent."""
    sent = spec.retry_policy.SerializeToString()
    policy = request.policies.get(sent)
    if policy is None:
        with problems.within("retry_policy"):
            policy = check.retry_policy(problems, spec.retry_policy)
        if not problems.count:
            request.policies[sent] = policy
    return policy, sent


def _schedule(
    problems: Problems, spec: task_pb2.TaskSpec, request: _Request
) -> tuple[Schedule, _SentSchedule]:
    """Return a task's schedule, decoded and as it was sent."""
    kind = spec.WhichOneof("schedule")
    if kind is None:
        return _IMMEDIATELY, _NO_SCHEDULE
    value = getattr(spec, kind)
    sent = kind.encode(), value.SerializeToString()
    schedule = request.schedules.get(sent)
    if schedule is None:
        schedule = check.delay_or_due_time(problems, value, request.now_ms)
        if not problems.count:
            request.schedules[sent] = schedule
    return schedule, sent


def _check_batch_bytes(problems: Problems, request: pb.BatchEnqueueRequest) -> None:
    """Check the total size of a batch's payloads and headers."""
    if request.ByteSize() <= LIMITS.batch_max_bytes:
        return
    size_bytes = 0
    for item in request.items:
        headers = item.task.headers.items()
        size_bytes += len(item.task.payload) + sum(len((k + v).encode()) for k, v in headers)
    if size_bytes > LIMITS.batch_max_bytes:
        problems.add(
            "items",
            f"has {size_bytes} bytes of payloads and headers; give at most "
            f"{LIMITS.batch_max_bytes}",
        )


def _digested_headers(headers: Mapping[str, str]) -> bytes:
    """Pack the headers except those of tracing, which can differ in a retry."""
    if "traceparent" not in headers:
        return pack_headers(headers)
    return pack_headers({k: v for k, v in headers.items() if k not in TRACE_HEADERS})


def _digests(
    topic: bytes,
    payload: bytes,
    headers: Mapping[str, str],
    schedule: _SentSchedule,
    policy: bytes,
    options: bytes,
    values: Values,
) -> bytes:
    """Return the digest to store, followed by another that the same task may be stored with.

    A digest covers the task as it was sent, so that a retry with the same delay matches.
    """
    packed = _digested_headers(headers) if headers else b""
    # The digest of a task without options has no part for them, not even an empty one.
    rest = (policy, options) if options else (policy,)
    digest = content_digest(topic, payload, packed, *schedule, *rest)
    if EXPIRE_AFTER in values and schedule in (_NO_SCHEDULE, _ZERO_DELAY):
        # To keep the deadline, an outbox sends a task without a schedule with requested_delay 0.
        other = _ZERO_DELAY if schedule == _NO_SCHEDULE else _NO_SCHEDULE
        digest += content_digest(topic, payload, packed, *other, *rest)
    elif "traceparent" in headers:
        # A digest that was stored in format 1 may include the trace headers.
        digest += content_digest(topic, payload, pack_headers(headers), *schedule, *rest)
    return digest
