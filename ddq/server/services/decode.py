"""Decodes and validates requests of the queue service.

A reader takes a Problems and a message, notes what is wrong, and returns a value that is used only
if nothing was.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter, methodcaller
from typing import Any, TypeVar, cast

from google.protobuf.message import Message

from ddq.config import DEFAULTS, LIMITS
from ddq.entropy import Clock, Entropy, uuid7
from ddq.errors import InvalidArgument
from ddq.server import validation as check
from ddq.server.validation import Problems
from ddq.store.schema.options import pack_options
from ddq.store.schema.records import DIGEST_BYTES, content_digest, digest_part, pack_headers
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
from ddq.task import NO_OVERRIDES, NewTask, OnConflict, Schedule, drop_cause_of
from ddq.task_options import OPTION_NAMES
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
    """Decode the items of a batch; see one."""
    problems = Problems()
    check.topic_name(problems, request.topic)
    check.request_id(problems, getattr(request, "request_id", ""), required=False)
    items = check.batch(problems, request.items, "items", read)
    problems.raise_if_any()
    return items


def settlements(request: pb.BatchAckRequest | pb.BatchReleaseRequest) -> list[Settlement] | None:
    """Decode a batch that ends attempts, as ``many`` does; return None if ``many`` is needed."""
    plain = plain_settlements(request)
    if plain is None:
        return None
    problems = Problems()
    check.topic_name(problems, request.topic)
    problems.raise_if_any()
    return plain


def plain_settlements(
    request: pb.BatchAckRequest | pb.BatchReleaseRequest,
) -> list[Settlement] | None:
    """Decode valid items with printable ASCII ids; return None if the full decoder is needed."""
    if isinstance(request, pb.BatchAckRequest) and (
        any(map(methodcaller("HasField", "result"), request.items))
        or any(map(attrgetter("result_dropped"), request.items))
    ):
        return None
    items = [Settlement(item.id, item.lease_token) for item in request.items]
    ids = {task_id for task_id, _ in items}
    if not 1 <= len(items) <= LIMITS.batch_max_items or len(ids) < len(items):
        return None
    for task_id, token in items:
        if (
            not 1 <= len(task_id) <= LIMITS.task_id_max_bytes
            or not task_id.isascii()
            or not task_id.isprintable()
            or len(token) != LIMITS.lease_token_bytes
        ):
            return None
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
    return check.key(problems, request.key) if request.HasField("key") else ""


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
    """Return the lease that is asked for; None for the topic's default."""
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
        check.task_id(problems, item.id), check.lease_token(problems, item.lease_token)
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
    least_ms = LIMITS.snooze_min_ms
    # Unset is 0 here, which is below the least: "as soon as possible" is what Release is for.
    delay_ms = check.duration_ms(
        problems, item.delay, "delay", least_ms=least_ms, most_ms=LIMITS.delay_max_ms
    )
    return SnoozeItem(settled.id, settled.token, delay_ms, item.reason)


def cancel_item(problems: Problems, item: Any) -> CancelItem:
    """Decode a cancel."""
    return CancelItem(
        check.task_id(problems, item.id),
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
"""Forms that may end the task that holds the id: a retry is known by its request_id."""

_FAIL = (pb.ON_CONFLICT_UNSPECIFIED, pb.ON_CONFLICT_FAIL)
_FUNCTIONS_MAX_COUNT = 16
_NANOS_PER_S = 1_000_000_000
_NANOS_PER_MS = 1_000_000
_MS_PER_S = 1_000
_NO_HEADERS = digest_part(b"")
_NO_RETRY_POLICY = digest_part(b"")
_NO_SCHEDULE = digest_part(b"") * 2
_DELAY = digest_part(b"delay")
_DUE_TIME = digest_part(b"due_time")


def _other_fields(message: type[Message], *known: str) -> tuple[Any, ...]:
    return tuple(field.name for field in message.DESCRIPTOR.fields if field.name not in known)


# The short decoder names the fields that it reads. Any other field needs the full one.
_OTHER_ITEM_FIELDS = _other_fields(pb.BatchEnqueueItem, "task", "on_conflict", "expected_functions")
_OPTIONAL_FIELDS: tuple[Any, ...] = ("retry_policy", *OPTION_NAMES)
_OTHER_SPEC_FIELDS = _other_fields(
    task_pb2.TaskSpec, "id", "payload", "headers", "delay", "due_time", *_OPTIONAL_FIELDS
)


class TaskReader:
    """Decodes new tasks. A short decoder reads valid tasks with the default conflict mode, and the
    full one all others; tests/service/test_new_tasks.py checks that they agree.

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
        now_ms = self._clock.now_ms()
        task = _plain_task(_topic_part(topic), request, now_ms) or self._full_task(
            problems, topic, request, now_ms
        )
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
        now_ms = self._clock.now_ms()
        tasks: list[NewTask] = []
        refused: dict[int, InvalidArgument] = {}
        replaces = False
        if check.batch_size(problems, items, "items"):
            plain = plain_tasks(request, _topic_part(topic), now_ms)
            if all(plain):
                tasks = cast("list[NewTask]", plain)
                ids = [task.id for task in tasks]
            else:
                for position, task in enumerate(plain):
                    try:
                        tasks.append(task or self._item(topic, items[position], now_ms))
                    except InvalidArgument as error:
                        refused[position] = error
                replaces = any(task.on_conflict in REPLACING for task in tasks)
                ids = [item.task.id for item in items]
            check.unique_ids(problems, ids, "items")
        # The message is larger than what counts in it, so most need not be counted.
        is_long = len(items) > LIMITS.batch_max_items
        if not is_long and request.ByteSize() > LIMITS.batch_max_bytes:
            size_bytes = sum(len(each.task.payload) + headers_bytes(each.task) for each in items)
            if size_bytes > LIMITS.batch_max_bytes:
                problems.add(
                    "items",
                    f"has {size_bytes} bytes of payloads and headers; give at most "
                    f"{LIMITS.batch_max_bytes}",
                )
        check.request_id(problems, request.request_id, required=replaces)
        problems.raise_if_any()
        return tasks, refused

    def _item(self, topic: str, item: pb.BatchEnqueueItem, now_ms: int) -> NewTask:
        problems = Problems()
        task = self._full_task(problems, topic, item, now_ms)
        problems.raise_if_any()
        return task

    def _full_task(
        self,
        problems: Problems,
        topic: str,
        item: pb.EnqueueRequest | pb.BatchEnqueueItem,
        now_ms: int,
    ) -> NewTask:
        """Decode and validate every field of a task."""
        spec = item.task
        mode = check.enum(
            problems, item.on_conflict, OnConflict, "on_conflict", default=OnConflict.FAIL
        )
        expected_revision = item.expected_revision if item.HasField("expected_revision") else None
        if expected_revision is not None and mode not in _CONDITIONAL:
            problems.add(
                "expected_revision",
                "requires on_conflict REPLACE_IF_SCHEDULED or REPLACE_IF_FINISHED",
            )
        functions = expected_functions(problems, item)
        if functions and mode not in REPLACING:
            problems.add("expected_functions", "requires an on_conflict that replaces a task")
        limit_ms = 0
        has_limit = item.HasField("debounce_limit")
        if has_limit and mode not in _DEBOUNCING:
            problems.add("debounce_limit", "requires on_conflict DEBOUNCE or DEBOUNCE_OR_FOLLOW")
        elif has_limit or mode is OnConflict.DEBOUNCE:
            limit_ms = check.duration_ms(
                problems,
                item.debounce_limit,
                "debounce_limit",
                least_ms=LIMITS.debounce_limit_min_ms,
                most_ms=LIMITS.delay_max_ms,
            )
        if mode in _DEBOUNCING and not spec.id:
            problems.add("task.id", f"is empty; {mode.name} needs the id of the task to replace")
        requested = _as_requested(problems, item)
        with problems.within("task"):
            if spec.id:
                check.task_id(problems, spec.id)
            with problems.within("retry_policy"):
                policy = check.retry_policy(problems, spec.retry_policy)
            values = check.options(problems, spec)
            options = b"" if problems else pack_options(values)
            topic_part = _topic_part(topic)
            return NewTask(
                id=spec.id or uuid7(now_ms, self._entropy),
                payload=check.payload(problems, spec.payload),
                headers=check.headers(problems, spec.headers),
                schedule=check.schedule(problems, spec, now_ms),
                retry_policy=policy,
                # The digest of a task that is rejected is not used, and could take seconds.
                digest=b"" if problems else _accepted_digests(topic_part, requested, options),
                on_conflict=mode,
                expected_revision=expected_revision,
                debounce_limit_ms=limit_ms,
                options=options,
                expected_functions=functions,
            )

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


def plain_tasks(
    request: pb.BatchEnqueueRequest, topic_part: bytes, now_ms: int
) -> list[NewTask | None]:
    """Decode the tasks of a batch by the short path; None for those that it gives up on.

    Args:
        topic_part: the topic as a part of the digest.
    """
    return [_plain_task(topic_part, item, now_ms) for item in request.items]


def _plain_task(
    topic_part: bytes, item: pb.EnqueueRequest | pb.BatchEnqueueItem, now_ms: int
) -> NewTask | None:
    """Decode an item that has only a task, by the short path; else return None."""
    if (
        item.on_conflict not in _FAIL
        or item.expected_functions
        or any(map(item.HasField, _OTHER_ITEM_FIELDS))
    ):
        return None
    return plain_spec(item.task, topic_part, now_ms)


def plain_spec(spec: task_pb2.TaskSpec, topic_part: bytes, now_ms: int) -> NewTask | None:
    """Decode a valid task with an ASCII id; else return None."""
    task_id, payload = spec.id, spec.payload
    if (
        any(map(spec.HasField, _OTHER_SPEC_FIELDS))
        or not 1 <= len(task_id) <= LIMITS.task_id_max_bytes
        or not task_id.isascii()
        or not task_id.isprintable()
        or len(payload) > LIMITS.payload_max_bytes
    ):
        return None
    kind = spec.WhichOneof("schedule")
    if kind == "due_time":
        due_time = spec.due_time
        due_ms = due_time.seconds * _MS_PER_S - -due_time.nanos // _NANOS_PER_MS
        if (
            not 0 <= due_time.nanos < _NANOS_PER_S
            or due_time.seconds < 0
            or due_ms > now_ms + LIMITS.delay_max_ms
        ):
            return None
        schedule = Schedule(due_ms, absolute=True)
        when = _DUE_TIME + digest_part(due_time.SerializeToString(deterministic=True))
    elif kind == "delay":
        delay = spec.delay
        delay_ms = delay.seconds * _MS_PER_S - -delay.nanos // _NANOS_PER_MS
        if (
            delay.seconds < 0
            or not 0 <= delay.nanos < _NANOS_PER_S
            or delay_ms > LIMITS.delay_max_ms
        ):
            return None
        schedule = Schedule(delay_ms)
        when = _DELAY + digest_part(delay.SerializeToString(deterministic=True))
    else:
        schedule, when = Schedule(), _NO_SCHEDULE
    if spec.headers or any(map(spec.HasField, _OPTIONAL_FIELDS)):
        problems = Problems()
        headers, values = check.headers(problems, spec.headers), check.options(problems, spec)
        policy = check.retry_policy(problems, spec.retry_policy)
        if problems:
            return None
        options = pack_options(values)
        digest = _accepted_digests(topic_part, spec, options)
        return NewTask(task_id, payload, headers, schedule, policy, digest, options=options)
    size = len(payload).to_bytes(8, "big")  # digest_part, without its copy of the payload
    digested = b"".join((topic_part, size, payload, _NO_HEADERS, when, _NO_RETRY_POLICY))
    digest = hashlib.sha256(digested).digest()[:DIGEST_BYTES]
    return NewTask(task_id, payload, {}, schedule, NO_OVERRIDES, digest)


@functools.lru_cache(maxsize=256)
def _topic_part(topic: str) -> bytes:
    return digest_part(topic.encode())


def headers_bytes(spec: task_pb2.TaskSpec) -> int:
    """Return the size of a task's headers."""
    return sum(len(key.encode()) + len(value.encode()) for key, value in spec.headers.items())


def _digested_headers(headers: Mapping[str, str]) -> bytes:
    """Pack the headers except those of tracing, which can differ in a retry."""
    if "traceparent" not in headers:
        return pack_headers(headers)
    return pack_headers({k: v for k, v in headers.items() if k not in TRACE_HEADERS})


def task_digest(topic: str, spec: task_pb2.TaskSpec) -> bytes:
    """Hash a valid task as it was sent, so that a retry with the same delay matches."""
    options = pack_options(check.options(Problems(), spec))
    return _digest(_topic_part(topic), spec, _digested_headers(spec.headers), options)


def _as_requested(
    problems: Problems, item: pb.EnqueueRequest | pb.BatchEnqueueItem
) -> task_pb2.TaskSpec:
    """Return the task for its digest: with ``requested_delay``, if set, instead of its due time."""
    if not item.HasField("requested_delay"):
        return item.task
    if not item.task.HasField("due_time"):
        problems.add("requested_delay", "requires task.due_time")
    delay = item.requested_delay
    check.duration_ms(problems, delay, "requested_delay", least_ms=0, most_ms=LIMITS.delay_max_ms)
    spec = task_pb2.TaskSpec()
    spec.CopyFrom(item.task)
    spec.delay.CopyFrom(delay)
    return spec


def _accepted_digests(topic_part: bytes, spec: task_pb2.TaskSpec, options: bytes) -> bytes:
    """Return the digest to store, followed by another that the same task may be stored with."""
    digest = _digest(topic_part, spec, _digested_headers(spec.headers), options)
    is_immediate = not (spec.HasField("due_time") or spec.delay.seconds or spec.delay.nanos)
    if is_immediate and spec.HasField("expire_after"):
        # To keep the deadline, an outbox sends a task without a schedule with requested_delay 0.
        other = task_pb2.TaskSpec()
        other.CopyFrom(spec)
        if spec.HasField("delay"):
            other.ClearField("delay")
        else:
            other.delay.SetInParent()
        digest += _digest(topic_part, other, _digested_headers(spec.headers), options)
    elif "traceparent" in spec.headers:
        # A digest that was stored in format 1 may include the trace headers.
        digest += _digest(topic_part, spec, pack_headers(spec.headers), options)
    return digest


def _digest(topic_part: bytes, spec: task_pb2.TaskSpec, headers: bytes, options: bytes) -> bytes:
    kind = spec.WhichOneof("schedule") or ""
    when = getattr(spec, kind).SerializeToString(deterministic=True) if kind else b""
    parts = (
        spec.payload,
        headers,
        kind.encode(),
        when,
        spec.retry_policy.SerializeToString(deterministic=True),
        # Not an empty part: stored digests of tasks without options have no such part.
        *([options] if options else []),
    )
    return hashlib.sha256(b"".join([topic_part, *map(digest_part, parts)])).digest()[:DIGEST_BYTES]
