"""The size limit and the budget of results: whether a shard keeps the result of an ack (G17).

The budget is paced like the rate limit. Each kept result moves one time forward, by the share of
the tombstone retention that its size has of the budget. That time may be at most one retention
ahead of the clock. So a shard accepts one budget at once, and at most two within a retention.
"""

from __future__ import annotations

import math

from models.operations import Ack

RESULT_MAX_BYTES = 64 * 1024
PERIOD_MIN_MS = 1_000
"""A shorter retention counts as this long. With a retention of 0, results would cost nothing."""


def charge(op: Ack, until_us: int, now_ms: int, retention_ms: int) -> tuple[bytes | None, int]:
    """Return the result to keep, or None to drop it, and the new ``until_us``.

    ``until_us`` is the time up to which results have used up the budget. It is capped, so that a
    wrong clock or an earlier, longer retention cannot block results.
    """
    now_us, retention_us = now_ms * 1_000, max(retention_ms, PERIOD_MIN_MS) * 1_000
    until_us = min(max(until_us, now_us), now_us + retention_us)
    result = None if op.result_dropped else op.result
    if result is None or len(result) > RESULT_MAX_BYTES or not op.budget_bytes:
        return None, until_us
    next_us = until_us + math.ceil(len(result) * retention_us / op.budget_bytes)
    return (result, next_us) if next_us <= now_us + retention_us else (None, until_us)
