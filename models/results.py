"""The size limit and the budget of results: whether a shard keeps the result of an ack (G17).

The budget is paced like the rate limit. Each kept result moves one time forward, by the share of
the tombstone retention that its size has of the budget. That time may be at most one retention
ahead of the clock. So a shard accepts one budget at once, and at most two within a retention.
"""

from __future__ import annotations

import math

from models.operations import Ack

RESULT_MAX_BYTES = 64 * 1024
OPTIONAL_SHARE = 0.5
"""A result that has a short form is kept whole only within this share of the budget."""
PERIOD_MIN_MS = 1_000
"""A shorter retention counts as this long. With a retention of 0, results would cost nothing."""


def charge(op: Ack, until_us: int, now_ms: int, retention_ms: int) -> tuple[bytes | None, int]:
    """Return the result to keep, or None to drop it, and the new ``until_us``.

    ``until_us`` is the time up to which results have used up the budget. It is capped, so that a
    wrong clock or an earlier, longer retention cannot block results.
    """
    now_us, retention_us = now_ms * 1_000, max(retention_ms, PERIOD_MIN_MS) * 1_000
    until_us = min(max(until_us, now_us), now_us + retention_us)
    if op.result_dropped or op.result is None or not op.budget_bytes:
        return None, until_us
    choices = [(op.result, 1.0)]
    if op.short_result is not None and len(op.short_result) < len(op.result):
        choices = [(op.result, OPTIONAL_SHARE), (op.short_result, 1.0)]
    for result, share in choices:
        next_us = until_us + math.ceil(len(result) * retention_us / op.budget_bytes)
        if len(result) <= RESULT_MAX_BYTES and next_us <= now_us + share * retention_us:
            return result, next_us
    return None, until_us


def rescale(until_us: int, now_ms: int, old_retention_ms: int, retention_ms: int) -> int:
    """Return ``until_us`` after a change of the retention. A shorter one keeps the used share."""
    old_ms, new_ms = max(old_retention_ms, PERIOD_MIN_MS), max(retention_ms, PERIOD_MIN_MS)
    used_us = until_us - now_ms * 1_000
    if new_ms >= old_ms or used_us <= 0:
        return until_us
    return now_ms * 1_000 + math.floor(used_us / old_ms * new_ms)
