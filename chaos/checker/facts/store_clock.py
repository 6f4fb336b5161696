"""Converts times of the store's clock to the controller's time, using the times in replies.

A reply carries ``store_ms``, which was read between sending the request and receiving the reply.
That gives a *pair* of a store time and a controller time, accurate to half of the request's
duration. A conversion uses the nearest pair, because after a failover the store's clock is that of
another node. The controller is the harness's process that records the history.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from itertools import chain

from chaos.checker.facts.timeline import Quiet
from chaos.history.reader import History

MS = 1_000_000
APART_MS = 10
LONG_NS = 100 * MS
"""A request that takes longer is not used to compare the clocks: it is too uncertain when, during
the request, the store read its clock."""
NEAR_NS = 100 * MS
"""The tolerance for a store time that was converted to the controller's time."""
ERROR_MARGIN_MS = 10
"""A margin for two inaccuracies: the store's clock is read in whole ms, and the controller reads
its wall clock only once, at the start of the run."""


def clock_error_ms(history: History, most_ms: int) -> int:
    """Return the range of the store's clock error in this run, as far as replies show it.

    The store reads its clock after a request is sent and before the reply arrives, so a store time
    outside that interval shows a clock error. A duration has an error at each end. If the clock was
    at most 30 ms behind and 20 ms ahead, a duration is off by at most 50 ms. The checks tolerate
    only that sum, plus ``ERROR_MARGIN_MS``.

    Args:
        most_ms: the upper limit of the result.
    """
    wall_ms = history.run.wall_ms
    if not wall_ms:
        return most_ms
    behind_ms = ahead_ms = 0.0
    for op in history.ops:
        if op.outcome != "ok":
            continue
        if op.op == "retrieve":
            # A retry may return a lease from before its request, so a lease cannot show that the
            # clock is behind.
            for lease in op.reply.leases:
                if lease.store_ms and lease.store_ms - wall_ms - op.end_ns / MS > ahead_ms:
                    ahead_ms = lease.store_ms - wall_ms - op.end_ns / MS
        elif store_ms := getattr(op.reply, "store_ms", 0):
            late_ms = store_ms - wall_ms
            ahead_ms = max(ahead_ms, late_ms - op.end_ns / MS)
            behind_ms = max(behind_ms, op.begin_ns / MS - late_ms)
    return min(most_ms, math.ceil(behind_ms + ahead_ms) + ERROR_MARGIN_MS)


def offset_range_ns(history: History, ignored: Quiet) -> tuple[int, int] | None:
    """Return the range of controller time minus store time; None if no reply shows it.

    Each reply bounds that offset from both sides. With steady clocks, the offset lies between the
    tightest two bounds. If a clock moved, those bounds cross, and the range covers the movement.

    Args:
        ignored: the times whose replies do not count.
    """
    bounds = [
        (op.begin_ns - store_ms * MS, op.end_ns - store_ms * MS)
        for op in history.ops
        if (store_ms := getattr(op.reply, "store_ms", 0))
        and not ignored.troubled(op.begin_ns, op.end_ns)
    ]
    if not bounds:
        return None
    tightest = max(low for low, _ in bounds), min(high for _, high in bounds)
    return min(tightest) - ERROR_MARGIN_MS * MS, max(tightest) + ERROR_MARGIN_MS * MS


class StoreClock:
    """Converts store times; accurate to about 50 ms while requests were being answered.

    A shard's clock never goes back. It stands still after its machine's clock was set back, or when
    a new master's clock is behind. One store time then corresponds to a range of controller times.
    """

    def __init__(self, history: History) -> None:
        found: dict[int, tuple[int, int, int]] = {}
        offsets_ns: dict[int, list[int]] = {}
        for op in history.ops:
            if op.outcome != "ok" or op.op in {"retrieve", "get"}:
                continue
            took_ns = op.end_ns - op.begin_ns
            store_ms = getattr(op.reply, "store_ms", 0)
            if took_ns > LONG_NS or not store_ms:
                continue
            near, at_ns = store_ms // APART_MS, op.begin_ns + took_ns // 2
            offsets_ns.setdefault(near, []).append(at_ns - store_ms * MS)
            # Of the requests at about the same time, the quickest is the most accurate.
            best = found.get(near)
            if best is None or took_ns < best[0]:
                found[near] = (took_ns, store_ms, at_ns)
        pairs = sorted(found.values(), key=lambda pair: pair[1])
        self._store_ms = [pair[1] for pair in pairs]
        self._ns = [pair[2] for pair in pairs]
        by_pair = [offsets_ns[store_ms // APART_MS] for store_ms in self._store_ms]
        self._offsets_ns: list[tuple[int, int]] = []
        for at, (_, store_ms, at_ns) in enumerate(pairs):
            # An offset is controller time minus store time. Include those of the previous and the
            # next reading: the store's clock may have jumped between two readings, when no request
            # was quick enough to show it.
            around = [*chain(*by_pair[max(0, at - 1) : at + 2])]
            least_ns, most_ns = min(around), max(around)
            if most_ns - least_ns <= LONG_NS:
                # So small a spread comes from the requests' latency, not from a jump of the clock.
                least_ns = most_ns = at_ns - store_ms * MS
            self._offsets_ns.append((least_ns, most_ns))

    @property
    def known(self) -> bool:
        """Return whether any reply gave a usable store time."""
        return bool(self._store_ms)

    def has_reading_near(self, at_ms: int) -> bool:
        """Return whether a quick reply has a store time within NEAR_NS of ``at_ms``."""
        return abs(self._store_ms[self._nearest(at_ms)] - at_ms) * MS <= NEAR_NS

    def ns_of(self, at_ms: int) -> int:
        """Convert a store time to the controller's time."""
        at = self._nearest(at_ms)
        return self._ns[at] + (at_ms - self._store_ms[at]) * MS

    def span_ns(self, at_ms: int) -> tuple[int, int]:
        """Return the first and last controller time at which the store may have read ``at_ms``."""
        least_ns, most_ns = self._offsets_ns[self._nearest(at_ms)]
        return at_ms * MS + least_ns, at_ms * MS + most_ns

    def _nearest(self, at_ms: int) -> int:
        at = bisect_left(self._store_ms, at_ms)
        if at == len(self._store_ms) or (
            at > 0 and at_ms - self._store_ms[at - 1] < self._store_ms[at] - at_ms
        ):
            at -= 1
        return at


__all__ = ["ERROR_MARGIN_MS", "NEAR_NS", "StoreClock", "clock_error_ms", "offset_range_ns"]
