"""Generate task ids that sort in the order of their calls.

The tasks of a batch share a due time, and the store orders such tasks by id.
"""

import itertools

from ddq.base.entropy import SystemClock, SystemEntropy, uuid7_of

_COUNT_MASK = 0xFFF
_clock, _entropy = SystemClock(), SystemEntropy()
_counter = 0, itertools.count()


def ordered_id() -> str:
    """Return a UUIDv7 whose first 12 random bits count the ids of its ms (RFC 9562, 6.2)."""
    global _counter
    now_ms = _clock.now_ms()
    if _counter[0] != now_ms:
        _counter = now_ms, itertools.count()
    count = next(_counter[1]) & _COUNT_MASK
    return uuid7_of(now_ms, count.to_bytes(2, "big") + _entropy.token(8))
