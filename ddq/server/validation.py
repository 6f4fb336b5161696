"""Decodes and validates single fields of requests.

Each function returns a field's value in ddq's own types, and notes in a Problems why the field is
invalid. The caller then raises one InvalidArgument that names all invalid fields.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from contextlib import contextmanager
from typing import Any, TypeVar

from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

from ddq.base.durations import exact_span_text, moment_text
from ddq.base.task_options import KEY, KEY_LIMIT, OPTIONS, Kind, Option
from ddq.config import LIMITS, UNLIMITED_ATTEMPTS
from ddq.errors import FieldViolation, InvalidArgument, PayloadTooLarge
from ddq.task import NO_OVERRIDES, Durability, RetryOverrides, RetryPolicy, Schedule, TopicSettings
from ddq.v1 import delay_queue_service_pb2 as queue_pb2
from ddq.v1 import task_pb2, topic_pb2

T = TypeVar("T")

_TOPIC_NAME = re.compile(r"[A-Za-z0-9._-]+")
_CONTROL_CHARACTERS = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_NANOS_PER_MS = 1_000_000
_EARLIEST_S = -62_135_596_800  # 0001-01-01T00:00:00Z, the beginning of that range
_LATEST_S = 253_402_300_799  # 9999-12-31T23:59:59Z, the end of a Timestamp's range


VIOLATIONS_MAX_COUNT = 20
"""An error names this many violations and counts the rest. A request can have a million."""


@dataclasses.dataclass(slots=True, eq=False)
class Problems:
    """Collects a request's invalid fields.

    Attributes:
        path: the names of the messages that enclose the field being read.
        count: the number of violations so far.
    """

    path: list[str] = dataclasses.field(default_factory=list)
    count: int = 0
    _violations: list[FieldViolation] = dataclasses.field(default_factory=list)
    _too_large: bool = False

    def add(self, field: str, description: str, *, is_too_large: bool = False) -> None:
        """Note that a field under the current path is invalid."""
        self.count += 1
        self._too_large |= is_too_large
        if self.count <= VIOLATIONS_MAX_COUNT:
            self._violations.append(FieldViolation(".".join([*self.path, field]), description))

    @contextmanager
    def within(self, field: str) -> Iterator[None]:
        """Add ``field`` to the path during the block."""
        self.path.append(field)
        yield
        self.path.pop()

    def error(self) -> InvalidArgument:
        """Return the error for the violations: PayloadTooLarge if the only one is a payload's."""
        first, more = self._violations[0], self.count - 1
        message = f"{first.field}: {first.description}" + (f" (and {more} more)" if more else "")
        kind = PayloadTooLarge if self._too_large and not more else InvalidArgument
        is_cut = self.count > len(self._violations)
        metadata = {"violations_count": str(self.count)} if is_cut else None
        return kind(message, metadata=metadata, violations=tuple(self._violations))

    def raise_if_any(self) -> None:
        """Raise ``error()`` if there is a violation."""
        if self.count:
            raise self.error()


# Names and small values --------------------------------------------------------------------


def topic_name(problems: Problems, value: str, field: str = "topic") -> str:
    """Validate a topic's name."""
    limit = LIMITS.topic_name_max_chars
    if not value:
        problems.add(field, f"is empty; give 1 to {limit} characters of A-Z a-z 0-9 . _ -")
    elif len(value) > limit or not _TOPIC_NAME.fullmatch(value):
        problems.add(field, f"has to be 1 to {limit} characters of A-Z a-z 0-9 . _ -")
    return value


def name(
    problems: Problems, value: str, field: str, *, most_bytes: int = LIMITS.task_id_max_bytes
) -> str:
    """Validate a task's id, a key or a similar name: not empty, and without control characters."""
    size = len(value.encode())
    if not 1 <= size <= most_bytes:
        problems.add(field, f"has {size} bytes; give 1 to {most_bytes}")
    elif _CONTROL_CHARACTERS.search(value):
        problems.add(field, "has control characters; leave them out")
    return value


def request_id(problems: Problems, value: str, *, required: bool, field: str = "request_id") -> str:
    """Validate a request_id; empty means none."""
    size, limit = len(value.encode()), LIMITS.request_id_max_bytes
    if required and not value:
        problems.add(
            field, "is required; give a unique value, and reuse it when you retry the request"
        )
    elif size > limit:
        problems.add(field, f"has {size} bytes; give at most {limit}")
    return value


def lease_token(problems: Problems, value: bytes, field: str = "lease_token") -> bytes:
    """Validate a lease token."""
    if len(value) != LIMITS.lease_token_bytes:
        problems.add(
            field,
            f"has {len(value)} bytes; give the {LIMITS.lease_token_bytes}-byte token of the lease",
        )
    return value


def uid(problems: Problems, value: bytes, field: str = "uid") -> bytes:
    """Validate a topic's uid; empty means none."""
    if value and len(value) != LIMITS.topic_uid_bytes:
        problems.add(
            field,
            f"has {len(value)} bytes; give the {LIMITS.topic_uid_bytes}-byte uid of the topic",
        )
    return value


def count(
    problems: Problems, value: int, field: str, *, default: int, most: int, least: int = 1
) -> int:
    """Validate a number from ``least`` to ``most``; 0 means ``default``."""
    if value == 0:
        return default
    if not least <= value <= most:
        problems.add(field, f"is {value}; give {least} to {most}")
    return value


def enum(problems: Problems, value: int, kind: type[T], field: str, *, default: T) -> T:
    """Decode a member of an enumeration; 0 means ``default``."""
    if value == 0:
        return default
    try:
        return kind(value)  # type: ignore[call-arg]
    except ValueError:
        known = ", ".join(str(int(member)) for member in kind)  # type: ignore[attr-defined]
        problems.add(field, f"is {value}, which this server does not support; give one of {known}")
        return default


def unique_ids(problems: Problems, ids: Sequence[str], field: str) -> None:
    """Reject duplicate ids, because the order of two items for one task would be undefined."""
    if len(set(ids)) == len(ids):
        return
    seen: dict[str, int] = {}
    for position, item_id in enumerate(ids):
        if item_id and item_id in seen:
            problems.add(
                f"{field}[{position}]", f"is a duplicate of {field}[{seen[item_id]}]; send it once"
            )
        seen.setdefault(item_id, position)


def task_ids(problems: Problems, ids: Sequence[str], field: str) -> None:
    """Check that each id is valid and unique."""
    for position, each in enumerate(ids):
        name(problems, each, f"{field}[{position}]")
    unique_ids(problems, ids, field)


def not_too_many(problems: Problems, values: Sized, field: str, *, most: int) -> bool:
    """Return whether a field has at most ``most`` values.

    If it has more, the caller must not read them: a message can hold millions of empty values.
    """
    if len(values) > most:
        problems.add(field, f"has {len(values)} entries; give at most {most}")
        return False
    return True


def batch_size(problems: Problems, items: Sequence[object], field: str) -> bool:
    """Return whether there are 1 to batch_max_items items; see not_too_many."""
    if not 1 <= len(items) <= LIMITS.batch_max_items:
        problems.add(field, f"has {len(items)} entries; give 1 to {LIMITS.batch_max_items}")
        return False
    return True


def batch(
    problems: Problems, items: Sequence[Any], field: str, read: Callable[[Problems, Any], Any]
) -> list[Any]:
    """Decode 1 to batch_max_items items with ``read``, and check that their ids are unique."""
    if not batch_size(problems, items, field):
        return []
    values = []
    for position, item in enumerate(items):
        # ``within`` would take as long as reading the item.
        problems.path.append(f"{field}[{position}]")
        values.append(read(problems, item))
        problems.path.pop()
    unique_ids(problems, [value.id for value in values], field)
    return values


# Times -------------------------------------------------------------------------------------


def duration_ms(
    problems: Problems, value: Duration, field: str, *, least_ms: int, most_ms: int
) -> int:
    """Decode a duration as ms, rounded up so that nothing happens earlier than requested."""
    seconds, nanos = value.seconds, value.nanos
    ms = seconds * 1_000 - -nanos // _NANOS_PER_MS
    if abs(nanos) >= 10**9 or nanos * seconds < 0:
        problems.add(
            field, "is not a valid duration: nanos are out of range or differ in sign from seconds"
        )
    elif seconds < 0 or nanos < 0:
        problems.add(field, "is negative")
    elif not least_ms <= ms <= most_ms:
        least, most = exact_span_text(least_ms), exact_span_text(most_ms)
        problems.add(field, f"is {exact_span_text(ms)}; give {least} to {most}")
    return ms


def timestamp_ms(problems: Problems, value: Timestamp, field: str) -> int:
    """Decode a timestamp as ms since 1970, rounded up."""
    seconds, nanos = value.seconds, value.nanos
    if not (0 <= nanos < 10**9 and _EARLIEST_S <= seconds <= _LATEST_S):
        problems.add(
            field,
            f"is not a valid timestamp: {seconds} s and {nanos} ns since 1970; "
            "expected a time in the years 1 to 9999",
        )
        return 0
    return seconds * 1_000 - -nanos // _NANOS_PER_MS if seconds >= 0 else 0


def schedule(
    problems: Problems,
    request: task_pb2.TaskSpec | queue_pb2.RescheduleRequest | queue_pb2.NextRun,
    now_ms: int,
) -> Schedule:
    """Decode the delay or the due time of a message."""
    kind = request.WhichOneof("schedule")
    return delay_or_due_time(problems, getattr(request, kind), now_ms) if kind else Schedule()


def delay_or_due_time(problems: Problems, value: Duration | Timestamp, now_ms: int) -> Schedule:
    """Decode the field of a ``schedule`` that is set."""
    most_ms = LIMITS.delay_max_ms
    if isinstance(value, Duration):
        return Schedule(duration_ms(problems, value, "delay", least_ms=0, most_ms=most_ms))
    due_ms = timestamp_ms(problems, value, "due_time")
    if due_ms > now_ms + most_ms:
        span, latest = exact_span_text(most_ms), moment_text(now_ms + most_ms)
        problems.add("due_time", f"is more than {span} ahead; give {latest} or earlier")
    return Schedule(due_ms, absolute=True)


# Larger things -----------------------------------------------------------------------------


def payload(problems: Problems, value: bytes) -> bytes:
    """Validate a task's payload."""
    if len(value) > LIMITS.payload_max_bytes:
        description = f"has {len(value)} bytes; give at most {LIMITS.payload_max_bytes}"
        problems.add("payload", description, is_too_large=True)
    return value


def headers(problems: Problems, values: Mapping[str, str]) -> dict[str, str]:
    """Validate a task's headers."""
    if not not_too_many(problems, values, "headers", most=LIMITS.headers_max_count):
        return {}
    size, values = 0, dict(values)
    for key, value in values.items():
        key_bytes = len(key.encode())
        if not 1 <= key_bytes <= LIMITS.header_key_max_bytes:
            problems.add(
                "headers",
                f"has a key of {key_bytes} bytes; give 1 to {LIMITS.header_key_max_bytes}",
            )
        size += key_bytes + len(value.encode())
    if size > LIMITS.headers_max_bytes:
        problems.add(
            "headers",
            f"has {size} bytes of keys and values; give at most {LIMITS.headers_max_bytes}",
        )
    return values


def options(problems: Problems, spec: task_pb2.TaskSpec) -> dict[Option, int | str]:
    """Return the options that a task sets, with durations in ms."""
    values: dict[Option, int | str] = {}
    for option in OPTIONS:
        if spec.HasField(option.name):  # type: ignore[arg-type]
            value = getattr(spec, option.name)
            field, most = option.name, option.maximum
            if option.kind is Kind.NAME:
                name(problems, value, field, most_bytes=most)
            elif option.kind is Kind.DURATION:
                value = duration_ms(problems, value, field, least_ms=1, most_ms=most)
            elif not 1 <= value <= most:
                problems.add(field, f"is {value}; give 1 to {most}, or leave it out")
            if option is KEY_LIMIT and KEY not in values:
                problems.add(field, "requires a key; give the tasks that share the limit one key")
            values[option] = value
    return values


def max_attempts(problems: Problems, attempts: int) -> int:
    """Validate the max_attempts of a retry policy or a nack."""
    if attempts != UNLIMITED_ATTEMPTS and not 1 <= attempts <= LIMITS.max_attempts_max_count:
        problems.add(
            "max_attempts",
            f"is {attempts}; give 1 to {LIMITS.max_attempts_max_count}, or "
            f"{UNLIMITED_ATTEMPTS} for unlimited",
        )
    return attempts


def retry_policy(problems: Problems, message: task_pb2.RetryPolicy) -> RetryOverrides:
    """Decode the values that a retry policy sets."""
    if not message.ByteSize():
        return NO_OVERRIDES
    attempts = initial_ms = longest_ms = multiplier = jitter = None
    if message.HasField("max_attempts"):
        attempts = max_attempts(problems, message.max_attempts)
    if message.HasField("initial_backoff"):
        initial_ms = duration_ms(
            problems,
            message.initial_backoff,
            "initial_backoff",
            least_ms=0,
            most_ms=LIMITS.initial_backoff_max_ms,
        )
    if message.HasField("max_backoff"):
        longest_ms = duration_ms(
            problems,
            message.max_backoff,
            "max_backoff",
            least_ms=initial_ms or 0,
            most_ms=LIMITS.max_backoff_max_ms,
        )
    if message.HasField("multiplier"):
        multiplier = message.multiplier
        if not 1 <= multiplier <= LIMITS.multiplier_max:
            problems.add("multiplier", f"is {multiplier:g}; give 1 to {LIMITS.multiplier_max:g}")
    if message.HasField("jitter"):
        jitter = message.jitter
        if not 0 <= jitter <= 1:
            problems.add("jitter", f"is {jitter:g}; give 0 to 1")
    return RetryOverrides(attempts, initial_ms, longest_ms, multiplier, jitter)


def _delivery_bounds(
    problems: Problems, message: topic_pb2.TopicSettings, shards: int, defaults: TopicSettings
) -> tuple[int, int]:
    """Decode max_leased and max_leases_per_second."""
    leased = message.max_leased if message.HasField("max_leased") else defaults.max_leased
    if leased > LIMITS.max_tasks_max_count:
        problems.add("max_leased", f"is {leased}; give at most {LIMITS.max_tasks_max_count}")
    elif 0 < leased < shards:
        # A shard without a share would never deliver.
        problems.add(
            "max_leased", f"is {leased}; give 0, or at least 1 for each of {shards} shards"
        )
    if not message.HasField("max_leases_per_second"):
        return leased, defaults.max_leases_per_second
    per_second = message.max_leases_per_second
    if per_second > LIMITS.leases_per_second_max_count:
        most = LIMITS.leases_per_second_max_count
        problems.add("max_leases_per_second", f"is {per_second}; give at most {most}")
    return leased, per_second


def topic_settings(
    problems: Problems,
    message: topic_pb2.TopicSettings,
    *,
    retention_min_ms: int,
    defaults: TopicSettings,
    shards: int = 1,
) -> TopicSettings:
    """Decode a topic's settings; unset fields get the server's defaults."""
    with problems.within("default_retry_policy"):
        policy = retry_policy(problems, message.default_retry_policy).over(RetryPolicy())
    lease_ms = defaults.lease_ms
    if message.HasField("default_lease_duration"):
        lease_ms = duration_ms(
            problems,
            message.default_lease_duration,
            "default_lease_duration",
            least_ms=LIMITS.lease_min_ms,
            most_ms=LIMITS.lease_max_ms,
        )
    max_tasks = message.max_tasks if message.HasField("max_tasks") else defaults.max_tasks
    if max_tasks > LIMITS.max_tasks_max_count:
        problems.add("max_tasks", f"is {max_tasks}; give at most {LIMITS.max_tasks_max_count}")
    retention_ms = max(defaults.tombstone_retention_ms, retention_min_ms)
    if message.HasField("tombstone_retention"):
        retention_ms = duration_ms(
            problems,
            message.tombstone_retention,
            "tombstone_retention",
            least_ms=retention_min_ms,
            most_ms=LIMITS.tombstone_retention_max_ms,
        )
    durability = enum(
        problems, message.durability, Durability, "durability", default=defaults.durability
    )
    fsync = defaults.fsync and durability is not Durability.FAST
    if message.HasField("fsync"):
        fsync = message.fsync
    if fsync and durability is Durability.FAST:
        problems.add(
            "fsync", "cannot be used with durability FAST; choose QUORUM or ALL, or turn fsync off"
        )
    max_bytes = message.max_bytes if message.HasField("max_bytes") else defaults.max_bytes
    if max_bytes > LIMITS.topic_max_bytes:
        problems.add("max_bytes", f"is {max_bytes}; give at most {LIMITS.topic_max_bytes}")
    max_leased, per_second = _delivery_bounds(problems, message, shards, defaults)

    def span_ms(field: str, default_ms: int, most_ms: int) -> int:
        if not message.HasField(field):  # type: ignore[arg-type]
            return default_ms
        return duration_ms(problems, getattr(message, field), field, least_ms=0, most_ms=most_ms)

    max_run_ms = span_ms("max_run", defaults.max_run_ms, LIMITS.max_run_max_ms)
    dead_retention_ms = span_ms(
        "dead_retention", defaults.dead_retention_ms, LIMITS.dead_retention_max_ms
    )
    entries = defaults.journal_max_entries
    if message.HasField("journal_max_entries"):
        entries = message.journal_max_entries
        least, most = LIMITS.journal_entries_min_count, LIMITS.journal_entries_max_count
        if not least <= entries <= most:
            problems.add("journal_max_entries", f"is {entries}; give {least} to {most}")
    return TopicSettings(
        retry_policy=policy,
        lease_ms=lease_ms,
        max_tasks=max_tasks,
        tombstone_retention_ms=retention_ms,
        durability=durability,
        fsync=fsync,
        journal=message.journal,
        journal_max_entries=entries,
        max_run_ms=max_run_ms,
        max_bytes=max_bytes,
        max_leased=max_leased,
        max_leases_per_second=per_second,
        dead_retention_ms=dead_retention_ms,
    )
