"""Packs the records of tasks and topics; lua/prelude/records.lua is the counterpart.

payloads[id], written once, big-endian, in one of three forms that the first byte tells apart.
Wide, the only one in shards of format 1:
    1 u8, incarnation u64, enqueued ms u64, first due ms u64, policy 28 bytes, digest 16 bytes,
    headers length u32, headers, payload
Compact, from format 2 on, unless a number is too large for it:
    first byte, the low 40 bits of enqueued ms and of the incarnation, the next 4 bits of both u8,
    ms from the enqueue to the first due time u40, digest 16 bytes, policy 28 bytes or nothing,
    headers length u32 or nothing, headers, payload
    first byte: 128, and 64 if there are headers, and the number of the policy, or 63 if the record
    has it itself. control.policies has the policies with numbers, one behind the other.
With options, from format 3 on:
    2 u8, the fields of the wide form up to the digest, origin u64, first deadline ms u64 or 0,
    options length u16, options (options.py), headers length u32, headers, payload
    origin: the incarnation that the enqueue made; each RunAgain passes it on.
policy: max attempts u32, initial backoff ms u64, longest backoff ms u64, multiplier in thousandths
    u32, jitter in thousandths u32.
headers: for each, key length u16, key, value length u16, value; keys in byte order.

states[id], written by each transition:
    format u8, state u8, revision u64, incarnation u64, promotion u32, attempt u32, run u32,
    due ms u64, updated ms u64, verdict u8, then with a length u8 before each: token, settled
    token, digest (tombstones only), request_id of the cancel (in a held task, the byte 255 if it
    was cancelled while leased); with a length u16: last error;
    then how often the run was snoozed u32; then the deadline ms u64 and the snooze reason. The
    last two parts are left out from the end where they are 0 or empty.
    In place of the snooze reason, a succeeded task may have a result: 1 u8 and the value, or 2 u8
    if the value was dropped.

payloads[SUCCESSOR_PREFIX + id], while the task's verdict is FOLLOWED:
    the payload record of the task's successor. Its incarnation is the revision that the leased task
    got when the successor was stored.
"""

from __future__ import annotations

import functools
import json
import struct
from collections.abc import Iterable, Mapping
from dataclasses import asdict, fields
from typing import NamedTuple

from ddq.config import LIMITS
from ddq.errors import StoreMalformed
from ddq.store.schema.options import Values, unpack_options
from ddq.task import (
    NO_OVERRIDES,
    STATES,
    DropCause,
    Durability,
    ResultStatus,
    RetryPolicy,
    Task,
    TaskState,
    Topic,
    TopicSettings,
    drop_cause_of,
)

FORMAT = 5
"""The storage format: the layout of a shard's keys and records. migration.py reads older ones."""
DIGEST_BYTES = 16

_POLICY = struct.Struct(">IQQII")
_WIDE_HEAD = struct.Struct(f">BQQQ{_POLICY.size}s16s")
_WITH_OPTIONS = 2
_OPTIONS_HEAD = struct.Struct(">QQH")
"""Follows the wide head in a record with options."""
_COMPACT_HEAD = struct.Struct(">BBI5xBBI16x")
"""Skips the incarnation and the digest. struct has no u40, so each is read as a u8 and a u32."""
_COMPACT, _HAS_HEADERS, _OWN_POLICY = 128, 64, 63
_LOW_BITS = 40
_HEADERS_LENGTH = struct.Struct(">I")
_CONTENT_HEAD = struct.Struct(">16sI")
_STATE_HEAD = struct.Struct(">BBQQIIIQQBB")
"""Ends with the length of the token."""
_UNCOUNTED_VERDICTS = (4, 5)
"""RELEASED and SNOOZED of prelude/control.lua, which give the attempt back."""
_FOLLOWED = 6
"""The verdict of a leased task that has a successor."""
_FUNCTION_BYTES = 200
"""How much of a function's name prelude/calls.lua compares."""
_THOUSANDTHS = 1_000
_KEPT, _DROPPED = b"\1", b"\2"
_WITH_SHORT = b"\x03"  # only in the arguments of ack_result
_RESULT_STATUSES = {_KEPT: ResultStatus.KEPT, _DROPPED: ResultStatus.DROPPED}


def pack_headers(headers: Mapping[str, str]) -> bytes:
    """Pack headers; equal mappings give equal bytes."""
    packed = b""
    for key, value in sorted([(key.encode(), value.encode()) for key, value in headers.items()]):
        packed += len(key).to_bytes(2) + key + len(value).to_bytes(2) + value
    return packed


def unpack_headers(data: bytes) -> dict[str, str]:
    """Unpack headers."""
    headers, at = {}, 0
    while at < len(data):
        parts = []
        for _ in range(2):
            (length,) = struct.unpack_from(">H", data, at)
            parts.append(data[at + 2 : at + 2 + length].decode())
            at += 2 + length
        headers[parts[0]] = parts[1]
    return headers


def pack_head(policy: bytes, headers: bytes) -> bytes:
    """Join a packed retry policy and the length of packed headers, as the scripts take them."""
    return policy + _HEADERS_LENGTH.pack(len(headers))


def pack_policy(policy: RetryPolicy) -> bytes:
    """Pack a retry policy as bytes."""
    return _POLICY.pack(
        policy.max_attempts,
        policy.initial_backoff_ms,
        policy.max_backoff_ms,
        round(policy.multiplier * _THOUSANDTHS),
        round(policy.jitter * _THOUSANDTHS),
    )


def pack_topic_policy(topic_policy: RetryPolicy) -> bytes:
    """Pack the retry policy of a topic's tasks that ask for no other one."""
    return pack_policy(NO_OVERRIDES.over(topic_policy))


def pack_content(digest: bytes, headers: Mapping[str, str], payload: bytes) -> bytes:
    """Pack the digest, headers and payload of a task's next run."""
    packed = pack_headers(headers)
    return _CONTENT_HEAD.pack(digest, len(packed)) + packed + payload


def pack_functions(names: Iterable[str]) -> bytes:
    """Pack the names of expected functions, each behind its length."""
    parts = [name.encode()[:_FUNCTION_BYTES] for name in names]
    return b"".join([len(part).to_bytes() + part for part in parts])


@functools.lru_cache(maxsize=256)
def unpack_policy(packed: bytes) -> RetryPolicy:
    """Unpack a retry policy; cached, since most tasks share their topic's."""
    attempts, initial_ms, longest_ms, multiplier, jitter = _POLICY.unpack(packed)
    return RetryPolicy(
        attempts, initial_ms, longest_ms, multiplier / _THOUSANDTHS, jitter / _THOUSANDTHS
    )


def lease_token(state: bytes) -> bytes:
    """Return the lease token in a state record; empty when the task is not leased."""
    try:
        return state[_STATE_HEAD.size : _STATE_HEAD.size + state[_STATE_HEAD.size - 1]]
    except IndexError as error:
        raise StoreMalformed(
            "a task's state record in the store is too short to be read"
        ) from error


def last_attempt(state: bytes) -> tuple[int, bool]:
    """Return the number of a task's latest lease, and whether a worker has settled that lease."""
    _, _, _, _, _, attempt, _, _, _, verdict, _ = _STATE_HEAD.unpack_from(state)
    return attempt + (verdict in _UNCOUNTED_VERDICTS), verdict not in {0, _FOLLOWED}


def has_successor(state: bytes) -> bool:
    """Return whether a state record is that of a leased task with a successor."""
    return len(state) >= _STATE_HEAD.size and state[_STATE_HEAD.size - 2] == _FOLLOWED


def pack_result(
    value: bytes | None,
    *,
    is_dropped: bool,
    cause: DropCause | None = None,
    short: bytes | None = None,
) -> bytes:
    """Pack the result of an ack for ``ack_result``; empty if the ack has none.

    A value that is too large gives way to its short form, or is dropped.
    """
    if is_dropped:
        return _DROPPED + bytes([cause] if cause else [])
    if value is None:
        return b""
    if len(value) > LIMITS.result_max_bytes:
        return pack_result(short, is_dropped=short is None, cause=DropCause.TOO_LARGE)
    if short is not None and len(short) < len(value):
        return _WITH_SHORT + struct.pack(">I", len(value)) + value + short
    return _KEPT + value


def result_status(packed: bytes) -> ResultStatus:
    """Return the status of a packed result."""
    return _RESULT_STATUSES.get(packed[:1], ResultStatus.NONE)


def with_result(task: Task, state: bytes, *, full: bool) -> Task:
    """Add the status of a task's result from its state record, and with ``full`` the value."""
    packed = _state_tail(state).reason_or_result if task.state is TaskState.SUCCEEDED else b""
    if not packed:
        return task
    value = packed[1:] if full and packed.startswith(_KEPT) else None
    cause = drop_cause_of(packed[1]) if packed[:-1] == _DROPPED else None
    return task._replace(result_status=result_status(packed), result=value, drop_cause=cause)


class _StateTail(NamedTuple):
    """The fields of a state record that follow the lease token."""

    is_marked: bool
    last_error: str
    snoozes: int
    deadline_ms: int
    reason_or_result: bytes


def _state_tail(state: bytes) -> _StateTail:
    return _unpack_tail(state[_STATE_HEAD.size + state[_STATE_HEAD.size - 1] :])


@functools.lru_cache(maxsize=8)
def _unpack_tail(tail: bytes) -> _StateTail:
    """Decode the end of a state record; cached, since most tasks of a batch have the same."""
    at = 1 + tail[0]  # skips the settled token
    at += 1 + tail[at]  # skips the digest
    is_marked = tail[at] > 0
    at += 1 + tail[at]
    (length,) = struct.unpack_from(">H", tail, at)
    end = at + 2 + length
    last_error = tail[at + 2 : end].decode(errors="replace")
    snoozes = int.from_bytes(tail[end : end + 4]) if len(tail) >= end + 4 else 0
    deadline_ms = int.from_bytes(tail[end + 4 : end + 12]) if len(tail) >= end + 12 else 0
    return _StateTail(is_marked, last_error, snoozes, deadline_ms, tail[end + 12 :])


def _payload_head(record: bytes, policies: bytes = b"") -> tuple[int, int, bytes, bytes, int, int]:
    """Decode the head of a payload record in any of its forms.

    Returns:
        The enqueue time and the first due time in ms, the packed retry policy, the packed options,
        and the offsets of the headers and of the payload.
    """
    first, options, headers_bytes = record[0], b"", 0
    if first < _COMPACT:
        _, _, created_ms, due_ms, policy, _ = _WIDE_HEAD.unpack_from(record)
        at = _WIDE_HEAD.size
        if first == _WITH_OPTIONS:
            _, _, length = _OPTIONS_HEAD.unpack_from(record, at)
            at += _OPTIONS_HEAD.size + length
            options = record[at - length : at]
    else:
        _, created_u8, created_u32, high, wait_u8, wait_u32 = _COMPACT_HEAD.unpack_from(record)
        created_ms = high >> 4 << _LOW_BITS | created_u8 << 32 | created_u32
        due_ms = created_ms + (wait_u8 << 32 | wait_u32)
        at, number = _COMPACT_HEAD.size, first % _HAS_HEADERS
        if number == _OWN_POLICY:
            policy = record[at : at + _POLICY.size]
            at += _POLICY.size
        else:
            policy = policies[number * _POLICY.size : (number + 1) * _POLICY.size]
    if first < _COMPACT or first & _HAS_HEADERS:
        (headers_bytes,) = _HEADERS_LENGTH.unpack_from(record, at)
        at += _HEADERS_LENGTH.size
    if len(record) < at + headers_bytes:
        raise ValueError("it is too short")
    return created_ms, due_ms, policy, options, at, at + headers_bytes


def unpack_task(
    topic: str,
    task_id: str,
    payload_record: bytes,
    state_record: bytes,
    *,
    lease_expiry_ms: int = 0,
    record_size_bytes: int | None = None,
    policies: bytes = b"",
) -> Task:
    """Decode a task from its two records, as the scripts return them.

    Args:
        payload_record: empty for a tombstone; may be cut behind the headers.
        lease_expiry_ms: 0 when it is not leased.
        record_size_bytes: of the payload record before it was cut; None if it was not.
        policies: those of the shard, to which a compact payload record refers by number.

    Raises:
        StoreMalformed: a record is shorter than it says, or of another format.
    """
    try:
        (
            _,
            number,
            revision,
            incarnation,
            promotion,
            attempt,
            run,
            due_ms,
            updated_ms,
            verdict,
            _,
        ) = _STATE_HEAD.unpack_from(state_record)
        state = STATES[number]
        is_marked, last_error, snoozes, deadline_ms, snooze_reason = _state_tail(state_record)
        if not payload_record:
            return Task(
                topic, task_id, state, revision, incarnation, promotion, attempt, run, due_ms,
                updated_ms, last_error, snoozes,
            )  # fmt: skip
        created_ms, first_ms, packed_policy, options, headers_at, payload_at = _payload_head(
            payload_record, policies
        )
        policy = unpack_policy(packed_policy)
        has_headers = payload_at > headers_at
        headers = unpack_headers(payload_record[headers_at:payload_at]) if has_headers else {}
        if options:
            # A damaged block must fail this task here, and not later the whole reply.
            unpack_options(options)
    except (struct.error, LookupError, ValueError) as error:
        raise StoreMalformed(
            f"the record of task {task_id!r} in topic {topic!r} cannot be read: {error}"
        ) from error
    size_bytes = len(payload_record) if record_size_bytes is None else record_size_bytes
    payload = payload_record[payload_at:] if size_bytes == len(payload_record) else None
    # By position, because keyword arguments would take longer than all of the decoding.
    return Task(
        topic, task_id, state, revision, incarnation, promotion, attempt, run, due_ms, updated_ms,
        last_error, snoozes, created_ms, lease_expiry_ms, headers, policy,
        payload, size_bytes - payload_at, options, deadline_ms,
        snooze_reason.decode(errors="replace") if snooze_reason else "",
        verdict == _FOLLOWED,  # has_successor
        is_marked,  # cancel_requested
        0 if first_ms == due_ms else first_ms,
    )  # fmt: skip


UID_BYTES = 16
_SETTINGS = frozenset(each.name for each in fields(TopicSettings))


def pack_document(topic: Topic) -> bytes:
    """Encode a topic's document in the registry as JSON."""
    settings = asdict(topic.settings) | {"durability": topic.settings.durability.name}
    document = {
        "shards": topic.shards,
        "created_ms": topic.created_ms,
        "paused": topic.paused,
        "state": "DELETING" if topic.deleting else "ACTIVE",
        "settings": settings,
    }
    return json.dumps(document, separators=(",", ":"), sort_keys=True).encode()


def unpack_topic(name: str, record: bytes) -> Topic:
    """Decode a topic from its record in the registry.

    Raises:
        StoreMalformed: the record cannot be read.
    """
    try:
        document = json.loads(record[UID_BYTES + 8 :])
        settings = dict(document["settings"])
        if unknown := sorted(settings.keys() - _SETTINGS):
            raise StoreMalformed(
                f"topic {name!r} has settings that this ddq does not know ({', '.join(unknown)}): "
                "a newer ddq wrote them; upgrade this process"
            )
        settings["retry_policy"] = RetryPolicy(**settings["retry_policy"])
        settings["durability"] = Durability[settings["durability"]]
        return Topic(
            name=name,
            uid=record[:UID_BYTES],
            revision=int.from_bytes(record[UID_BYTES : UID_BYTES + 8], "big"),
            shards=int(document["shards"]),
            settings=TopicSettings(**settings),
            created_ms=int(document["created_ms"]),
            paused=bool(document["paused"]),
            deleting=document["state"] == "DELETING",
        )
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError) as error:
        raise StoreMalformed(
            f"ddq:topics holds a record of topic {name!r} that cannot be read ({error}); "
            "remove or repair it"
        ) from error


def printable(name: bytes) -> str:
    """Decode a topic's name, which may be any bytes in a malformed record."""
    return name.decode(errors="backslashreplace")


def first_due_ms(payload_record: bytes) -> int | None:
    """Return the due time that a task was enqueued with; None if the record cannot be read."""
    try:
        return _payload_head(payload_record)[1]
    except (struct.error, LookupError, ValueError):
        return None


def counted_bytes(payload_record: bytes, bytes_from: int) -> int:
    """Return the bytes that a task counts towards max_bytes; 0 if its record cannot be read.

    Args:
        bytes_from: the shard's sequence when max_bytes was turned on; only later tasks count.
    """
    try:
        *_, headers_at, _ = _payload_head(payload_record)
    except (struct.error, LookupError, ValueError):
        return 0
    if payload_record[0] < _COMPACT:
        incarnation = int.from_bytes(payload_record[1:9], "big")
    else:
        high_bits = payload_record[11] & 0x0F
        incarnation = int.from_bytes(payload_record[6:11], "big") | high_bits << _LOW_BITS
    return len(payload_record) - headers_at if incarnation > bytes_from else 0


def state_and_times(state_record: bytes) -> tuple[TaskState, int, int] | None:
    """Return a task's state, due time and last change in ms; None if the record cannot be read."""
    try:
        _, state, *_, due_ms, updated_ms, _, _ = _STATE_HEAD.unpack_from(state_record)
        return STATES[state], due_ms, updated_ms
    except (struct.error, LookupError):
        return None


def options_and_deadline(payload_record: bytes, state_record: bytes | None) -> tuple[Values, int]:
    """Return a held task's options and its deadline in ms or 0; none if they cannot be read."""
    try:
        options = unpack_options(_payload_head(payload_record)[3])
        if not options:
            return {}, 0
        if state_record is None:
            return options, _OPTIONS_HEAD.unpack_from(payload_record, _WIDE_HEAD.size)[1]
        return options, _state_tail(state_record).deadline_ms
    except (struct.error, LookupError, ValueError):
        return {}, 0
