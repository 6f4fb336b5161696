"""Encodes the arguments of enqueue, ack and release, and decodes the leases of retrieve."""

from __future__ import annotations

import hashlib
import logging
import struct
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any

from ddq.errors import StoreMalformed
from ddq.store.schema.keys import pack_id, pack_ids, unpack_id
from ddq.store.schema.options import REPEATS_TOPIC
from ddq.store.schema.records import (
    DIGEST_BYTES,
    lease_token,
    pack_functions,
    pack_head,
    pack_headers,
    pack_policy,
    pack_result,
    result_status,
    unpack_task,
)
from ddq.store.schema.types import (
    ENVELOPE_BYTES,
    Changed,
    Leased,
    NackItem,
    ResultSettlement,
    Settlement,
)
from ddq.task import (
    NO_OVERRIDES,
    NewTask,
    OnConflict,
    Receipt,
    RetryOverrides,
    RetryPolicy,
    TaskState,
    Topic,
)

log = logging.getLogger(__name__)

Args = list[str | bytes | int]

_DEFAULTS = tuple(NewTask._field_defaults.values())
"""The values of a NewTask's last fields if the producer has set none of them."""

_LENGTH = struct.Struct(">Q")

_CONFLICT_MODES = {
    OnConflict.FAIL: "fail",
    OnConflict.RETURN_EXISTING: "existing",
    OnConflict.REPLACE_IF_SCHEDULED: "replace_scheduled",
    OnConflict.REPLACE_IF_FINISHED: "replace_finished",
    OnConflict.DEBOUNCE: "debounce",
    OnConflict.DEBOUNCE_OR_FOLLOW: "debounce_or_follow",
}


def content_digest(*parts: bytes) -> bytes:
    """Return the first DIGEST_BYTES of the SHA-256 of the parts, each preceded by its length."""
    framed: list[bytes] = []
    for part in parts:
        framed += (_LENGTH.pack(len(part)), part)
    return hashlib.sha256(b"".join(framed)).digest()[:DIGEST_BYTES]


def enqueue_arguments(request_id: str, tasks: Sequence[NewTask], topic: Topic) -> Args:
    """Return the arguments of enqueue.lua."""
    overrides, of_topic = NO_OVERRIDES, topic.settings.retry_policy
    policy = _packed_policy(overrides, of_topic)
    args: Args = [request_id, _plain_head(policy[0])]
    for task_id, task in zip(pack_ids([task.id for task in tasks]), tasks, strict=True):
        if task.retry_policy is not overrides:
            overrides = task.retry_policy
            policy = _packed_policy(overrides, of_topic)
        headers = pack_headers(task.headers) if task.headers else b""
        has_terms = headers or overrides is not NO_OVERRIDES or task[-len(_DEFAULTS) :] != _DEFAULTS
        terms = _terms(task, headers, *policy) if has_terms else b""
        value_ms, is_absolute = task.schedule
        when = value_ms if is_absolute else f"+{value_ms}"
        args += (task_id, when, task.digest[:DIGEST_BYTES], terms, headers + task.payload)
    return args


@lru_cache(maxsize=256)
def _plain_head(policy: bytes) -> bytes:
    return pack_head(policy, b"")


@lru_cache(maxsize=256)
def _packed_policy(overrides: RetryOverrides, of_topic: RetryPolicy) -> tuple[bytes, bytes]:
    """Return a task's packed retry policy, and REPEATS_TOPIC or nothing."""
    repeats_topic = overrides.max_attempts == of_topic.max_attempts
    return pack_policy(overrides.over(of_topic)), REPEATS_TOPIC if repeats_topic else b""


def _terms(task: NewTask, headers: bytes, policy: bytes, internal_option: bytes) -> bytes:
    """Pack the argument ``terms`` of enqueue.lua."""
    options = internal_option + task.options
    mode = _CONFLICT_MODES[task.on_conflict]
    expected = "" if task.expected_revision is None else task.expected_revision
    compares = mode in {"fail", "existing"}
    last = task.digest[DIGEST_BYTES:] if compares else pack_functions(task.expected_functions)
    words = f"{mode} {expected} {task.debounce_limit_ms} ".encode()
    return pack_head(policy, headers) + len(options).to_bytes(2) + options + words + last


def leases(
    rows: Iterable[Sequence[Any]], topic: Topic, policies: bytes, receipt: Receipt
) -> tuple[list[Leased], list[NackItem]]:
    """Return the leases in a reply of retrieve.lua, and a dead letter for each unreadable task.

    Args:
        rows: for each task, its packed id, payload record, state record and lease expiry in ms.
        policies: the shard's table of retry policies; see records.py.
    """
    name, settings = topic.name, topic.settings
    max_run_ms, max_attempts = settings.max_run_ms, settings.retry_policy.max_attempts
    is_limited = bool(settings.max_leased or settings.max_leases_per_second)
    found, unreadable = [], []
    for packed_id, record, state, expiry_ms in rows:
        task_id, token = unpack_id(packed_id), lease_token(state)
        try:
            task = unpack_task(
                name, task_id, record, state, lease_expiry_ms=expiry_ms, policies=policies
            )
        except StoreMalformed as error:
            log.error(  # noqa: TRY400 - damaged data needs no traceback
                "task %(task)r of topic %(topic)r is dead: %(error)s",
                {"task": task_id, "topic": name, "error": error},
            )
            unreadable.append(NackItem(task_id, token, dead=True, error=error.message))
        else:
            found.append(
                Leased(task, token, expiry_ms, receipt, max_run_ms, is_limited, max_attempts)
            )
    return found, unreadable


def reply_bytes(leased: Iterable[Leased]) -> tuple[int, int]:
    """Return the size of leases in a reply, as the scripts count it.

    Returns:
        The size of the payloads and headers, and the maximum size of all other fields.
    """
    contents_bytes = envelopes_bytes = 0
    for lease in leased:
        task = lease.task
        contents_bytes += task.payload_size_bytes
        if task.headers:
            contents_bytes += len(pack_headers(task.headers))
        texts = task.id + task.last_error + task.snooze_reason
        envelopes_bytes += ENVELOPE_BYTES + len(texts.encode()) + len(task.options)
    return contents_bytes, envelopes_bytes


def settlement_arguments(items: Sequence[Settlement]) -> Args:
    """Return the id and the token of each task, as scripts take them."""
    args: Args = []
    for task_id, item in zip(pack_ids([item.id for item in items]), items, strict=True):
        args += (task_id, item.token)
    return args


def result_arguments(items: Sequence[Settlement | ResultSettlement]) -> Args:
    """Return the arguments of the script ``ack_result`` for each task."""
    return [part for item in items for part in (pack_id(item.id), item.token, _result_of(item))]


def _result_of(item: Settlement | ResultSettlement) -> bytes:
    if isinstance(item, Settlement):
        return b""
    return pack_result(
        item.result, is_dropped=item.result_dropped, cause=item.drop_cause, short=item.short_result
    )


def result_settled(
    item: Settlement | ResultSettlement, revision: int, stored: bytes, is_retry: int
) -> Changed:
    """Return a task's change from the values that ``ack_result`` returns with the status OK."""
    if not _result_of(item):
        return Changed(TaskState.SUCCEEDED, revision)
    return Changed(TaskState.SUCCEEDED, revision, 0, result_status(stored), bool(is_retry))
