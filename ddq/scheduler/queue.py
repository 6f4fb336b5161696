"""The queue that decides which shard the scheduler visits next.

A visit is one short piece of work on one shard. Visits run in the order of their scheduled times,
with a concurrency limit for each kind of visit on each store node. Cleanup work or a node that
hangs therefore cannot delay due tasks elsewhere.

A shard that still has due tasks after a visit goes to the back of a separate backlog queue, which
has few slots. So tasks that have just become due never wait for another shard's backlog.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Generic, Protocol, TypeVar

_NEVER_S = float("inf")


class Kind(IntEnum):
    """The purpose of a visit. If several visits wait for one shard, the lowest value goes first."""

    DUE = 0
    """Process the first batch of tasks or leases that have just become due."""
    SCAN = 1
    """Read the shard's counters and next due time, in case a wake-up hint was lost."""
    COLLECT = 2
    """Delete a batch of expired records."""
    BACKLOG = 3
    """Process another batch on a shard whose last visit left due work behind."""


PLACES: dict[Kind, int] = {Kind.DUE: 16, Kind.SCAN: 4, Kind.COLLECT: 1, Kind.BACKLOG: 2}
"""The maximum number of concurrent visits of each kind on one store node.

A node runs one script at a time, and promoting 256 tasks takes it about 10 ms. A task that has just
become due waits for all scripts already sent, so these limits cap its lateness. For example, while
10,000 shards are scanned on a heavily loaded 2-core machine, a task is about 0.05 s late with 4
concurrent scans, and 0.57 s late with 16.
"""
STEP_MAX_COUNT = 256
"""The most timers or shards handled in one step, so that the event loop stays responsive."""
_COMPACT_MIN_COUNT = 1_024


@dataclass(eq=False, slots=True)
class Turn:
    """One shard's state in the queue of visits.

    Attributes:
        moments_s: the event loop time of the shard's next visit of each kind; infinity for none.
        waiting: the kinds of visit that are due and wait for a free slot.
        missed: the kinds of visit that became due while another visit to the shard was running.
        place: the store node and kind whose slot the running visit uses; None if no visit runs.
        gone: whether the shard was deleted and must not be visited again.
    """

    moments_s: list[float] = field(default_factory=lambda: [_NEVER_S] * len(Kind))
    waiting: set[Kind] = field(default_factory=set)
    missed: set[Kind] = field(default_factory=set)
    place: tuple[_Lines, Kind] | None = None
    gone: bool = False


class HasTurn(Protocol):
    """An object that VisitQueue can schedule; in production, a Shard."""

    @property
    def turn(self) -> Turn:
        """The object's state in the queue of visits."""


S = TypeVar("S", bound=HasTurn)


class _Lines:
    """One store node's waiting visits and its count of running visits, by kind of visit."""

    def __init__(self) -> None:
        self.waiting: dict[Kind, list[tuple[float, int, Any]]] = {kind: [] for kind in Kind}
        self.running: dict[Kind, int] = dict.fromkeys(Kind, 0)


class VisitQueue(Generic[S]):
    """Holds each shard's timers, and starts the visits that are due as slots become free.

    Args:
        node_of: returns the store node of a shard, as far as it is known. The shards of one node
            share its concurrency limits.
    """

    def __init__(self, node_of: Callable[[S], Hashable]) -> None:
        self._node_of = node_of
        self._timers: list[tuple[float, int, S, Kind]] = []
        self._lines: dict[Hashable, _Lines] = {}
        self._order = itertools.count()
        self._compact_count = _COMPACT_MIN_COUNT

    def __len__(self) -> int:
        """Return the number of timers, including stale timers that an earlier time replaced."""
        return len(self._timers)

    def at(self, shard: S, kind: Kind, moment_s: float) -> None:
        """Schedule a visit for ``moment_s``, unless a visit of this kind is scheduled earlier."""
        turn = shard.turn
        if turn.gone or moment_s >= turn.moments_s[kind]:
            return
        turn.moments_s[kind] = moment_s
        if kind in turn.waiting:
            # The visit already waits for a slot. Queue it again with the earlier time, so that it
            # moves ahead of later visits.
            self._enter(shard, kind)
        else:
            heapq.heappush(self._timers, (moment_s, next(self._order), shard, kind))
            if len(self._timers) > self._compact_count:
                self._compact()

    def _compact(self) -> None:
        """Drop stale timers, which could otherwise stay in the heap for years until they fire."""
        kept: dict[tuple[S, Kind], tuple[float, int, S, Kind]] = {}
        for timer in self._timers:
            at_s, _, shard, kind = timer
            if not shard.turn.gone and at_s == shard.turn.moments_s[kind]:
                kept.setdefault((shard, kind), timer)
        self._timers = list(kept.values())
        heapq.heapify(self._timers)
        self._compact_count = max(_COMPACT_MIN_COUNT, 2 * len(self._timers))

    def next_s(self) -> float:
        """Return the event loop time of the earliest timer, or infinity if there is none."""
        return self._timers[0][0] if self._timers else _NEVER_S

    def take(self, now_s: float) -> list[tuple[S, Kind]]:
        """Return the visits to start now. The caller must call ``done`` after each of them."""
        for _ in range(STEP_MAX_COUNT):
            if not self._timers or self._timers[0][0] > now_s:
                break
            at_s, _, shard, kind = heapq.heappop(self._timers)
            self._ring(shard, kind, at_s)
        taken: list[tuple[S, Kind]] = []
        for lines in self._lines.values():
            for kind, line in lines.waiting.items():
                if line:
                    self._start(lines, kind, taken)
        return taken

    def _ring(self, shard: S, kind: Kind, at_s: float) -> None:
        turn = shard.turn
        if turn.gone or kind in turn.waiting or at_s != turn.moments_s[kind]:
            return
        if kind is Kind.DUE and (Kind.BACKLOG in turn.waiting or Kind.BACKLOG in turn.missed):
            # A backlog visit is already waiting and will process all due tasks of the shard. A
            # separate visit would let the shard jump the backlog queue.
            turn.moments_s[kind] = _NEVER_S
        elif turn.place is not None:
            turn.missed.add(kind)
        else:
            self._enter(shard, kind)

    def _enter(self, shard: S, kind: Kind) -> None:
        node = self._node_of(shard)
        lines = self._lines.get(node)
        if lines is None:
            lines = self._lines[node] = _Lines()
        entry = (shard.turn.moments_s[kind], next(self._order), shard)
        heapq.heappush(lines.waiting[kind], entry)
        shard.turn.waiting.add(kind)

    @staticmethod
    def _start(lines: _Lines, kind: Kind, taken: list[tuple[S, Kind]]) -> None:
        line = lines.waiting[kind]
        while line and lines.running[kind] < PLACES[kind]:
            _, _, shard = heapq.heappop(line)
            turn = shard.turn
            if turn.gone or kind not in turn.waiting:
                continue
            turn.waiting.discard(kind)
            if turn.place is not None:
                turn.missed.add(kind)
                continue
            turn.place = lines, kind
            turn.moments_s[kind] = _NEVER_S
            if kind is Kind.BACKLOG:
                # This backlog visit finds all work that hints have announced so far, so cancel the
                # separate visit for that work.
                turn.moments_s[Kind.DUE] = _NEVER_S
            lines.running[kind] += 1
            taken.append((shard, kind))

    def done(self, shard: S) -> None:
        """Free the slot of a finished visit, and queue the visits that became due during it."""
        turn = shard.turn
        assert turn.place is not None
        lines, kind = turn.place
        turn.place = None
        lines.running[kind] -= 1
        for missed in sorted(turn.missed):
            if turn.moments_s[missed] < _NEVER_S:
                self._enter(shard, missed)
        turn.missed.clear()

    @staticmethod
    def forget(shard: S) -> None:
        """Start no more visits to a shard that was deleted."""
        shard.turn.gone = True
