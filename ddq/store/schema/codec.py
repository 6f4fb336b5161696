"""Encodes the arguments and decodes the results of enqueue, retrieve, ack and release."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import Any

from ddq.store.schema.keys import pack_id, pack_ids
from ddq.store.schema.options import REPEATS_TOPIC
from ddq.store.schema.records import (
    DIGEST_BYTES,
    pack_functions,
    pack_headers_length,
    pack_new_task,
    pack_policy,
    pack_result,
    pack_topic_policy,
    result_status,
)
from ddq.store.schema.types import (
    Changed,
    Leased,
    ResultSettled,
    ResultSettlement,
    Settlement,
    content_bytes,
    envelope_bytes,
)
from ddq.task import (
    NO_OVERRIDES,
    NewTask,
    OnConflict,
    Receipt,
    RetryOverrides,
    RetryPolicy,
    Schedule,
    TaskState,
)

Args = list[str | bytes | int]

_DEFAULTS = tuple(NewTask._field_defaults.values())
"""The last fields of a plain task. Any other value there needs the full path."""

_CONFLICT_MODES = {
    OnConflict.FAIL: "fail",
    OnConflict.RETURN_EXISTING: "existing",
    OnConflict.REPLACE_IF_SCHEDULED: "replace_scheduled",
    OnConflict.REPLACE_IF_FINISHED: "replace_finished",
    OnConflict.DEBOUNCE: "debounce",
    OnConflict.DEBOUNCE_OR_FOLLOW: "debounce_or_follow",
}


def arguments(tasks: Sequence[NewTask], of_topic: RetryPolicy) -> Args:
    """Return the enqueue script's arguments, given the topic's retry policy."""
    return [
        _plain_head(of_topic),
        *task_arguments(
            tasks,
            lambda task: _full_task_arguments(task, of_topic),
            lambda overrides: b"".join(_policy_and_option(overrides, of_topic)),
        ),
    ]


@lru_cache(maxsize=256)
def _plain_head(of_topic: RetryPolicy) -> bytes:
    return pack_topic_policy(of_topic) + pack_headers_length(0)


def task_arguments(
    tasks: Sequence[NewTask],
    any_task: Callable[[NewTask], Args],
    pack_overrides: Callable[[RetryOverrides], bytes] | None = None,
) -> Args:
    """Return the script's arguments for each task.

    Args:
        any_task: the arguments for a task that is not plain: it has more than a payload and a
            schedule.
        pack_overrides: packs a task's retry policy, followed by its internal option if it has one.
            Given this, the compiled function calls ``any_task`` only for the conflict modes other
            than FAIL.
    """
    del pack_overrides
    args: Args = []
    for task_id, task in zip(pack_ids([task.id for task in tasks]), tasks, strict=True):
        if (
            task.retry_policy is not NO_OVERRIDES
            or task.headers
            or task[-len(_DEFAULTS) :] != _DEFAULTS
        ):
            args += any_task(task)
        else:
            schedule = task.schedule  # _when, inlined: this runs for each task
            when = schedule.value_ms if schedule.absolute else f"+{schedule.value_ms}"
            args += (task_id, when, task.digest, b"", task.payload)
    return args


def _when(schedule: Schedule) -> str | int:
    return schedule.value_ms if schedule.absolute else f"+{schedule.value_ms}"


@lru_cache(maxsize=256)
def _policy_and_option(overrides: RetryOverrides, of_topic: RetryPolicy) -> tuple[bytes, bytes]:
    """Return a task's packed retry policy, and REPEATS_TOPIC or nothing."""
    repeats_topic = overrides.max_attempts == of_topic.max_attempts
    return pack_policy(overrides.over(of_topic)), REPEATS_TOPIC if repeats_topic else b""


def _full_task_arguments(task: NewTask, of_topic: RetryPolicy) -> Args:
    policy, internal = _policy_and_option(task.retry_policy, of_topic)
    head, content = pack_new_task(task, policy)
    mode = _CONFLICT_MODES[task.on_conflict]
    expected = "" if task.expected_revision is None else task.expected_revision
    # A task may have a second digest, which is compared and never stored.
    digest, old_digest = task.digest[:DIGEST_BYTES], task.digest[DIGEST_BYTES:]
    options = len(internal + task.options).to_bytes(2, "big") + internal + task.options
    compares = task.on_conflict in {OnConflict.FAIL, OnConflict.RETURN_EXISTING}
    last = old_digest if compares else pack_functions(task.expected_functions)
    extra = head + options + f"{mode} {expected} {task.debounce_limit_ms} ".encode() + last
    return [pack_id(task.id), _when(task.schedule), digest, extra, content]


def leases_of_rows(
    rows: Iterable[Sequence[Any]],
    topic: str,
    policies: bytes,
    receipt: Receipt,
    of_topic: tuple[int, bool, int],
    any_lease: Callable[[Sequence[Any]], Leased | None],
) -> list[Leased | None]:
    """Return the leases that the script ``retrieve`` has returned; None where a record cannot be
    read.

    Args:
        rows: for each task: packed id, payload record, state record, ms at which the lease expires.
        policies: those of the shard; see records.py.
        of_topic: the last three fields of Leased.
        any_lease: reads any of them. The compiled function asks it for those alone that have failed
            before, were snoozed or have a wide record, and needs the other arguments for the rest.
    """
    del topic, policies, receipt, of_topic
    return [any_lease(row) for row in rows]


def reply_bytes(leases: Iterable[Leased]) -> tuple[int, int]:
    """Return the size of leases in a reply, as the scripts count it.

    Returns:
        The bytes of payloads and headers, and those of all else, at most.
    """
    contents_bytes = envelopes_bytes = 0
    for lease in leases:
        contents_bytes += content_bytes(lease)
        envelopes_bytes += envelope_bytes(lease)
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
    changed = ResultSettled(TaskState.SUCCEEDED, revision)
    changed.result_status, changed.is_retry = result_status(stored), bool(is_retry)
    return changed
