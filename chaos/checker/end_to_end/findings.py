"""The types of the end-to-end check: its input besides the log, and its results."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

IN_WORKER = ("driver",)
WITH_LEASE = ("server", "store", *IN_WORKER)
BEFORE_LEASE = ("scheduler", *WITH_LEASE)
"""The kinds of process that a task needs at each step; see chaos/history/waits.py."""


@dataclass(frozen=True, slots=True)
class Calm:
    """The phase of a run in which no fault excuses anything. Times are milliseconds since 1970.

    Attributes:
        lateness_ms: the time limit for a promotion, and separately for a delivery.
        waited_ms: returns how much of an interval the processes involved waited for a CPU.
        takeovers_ms: the intervals in which a killed scheduler may still have led its shards.
        waits_of: replaces ``waited_ms`` if the waits are known by process; see ``cpu_waits_ms``.
    """

    begin_ms: float
    end_ms: float
    lateness_ms: float
    waited_ms: Callable[[float, float], float] = lambda _begin_ms, _end_ms: 0.0
    takeovers_ms: Sequence[tuple[int, int]] = ()
    waits_of: Callable[[float, float, Sequence[str], Collection[str]], float] | None = None

    def cpu_waits_ms(
        self, begin_ms: float, end_ms: float, kinds: Sequence[str], workers: Collection[str]
    ) -> float:
        """Return the CPU waits of these kinds of process; of the drivers, only of ``workers``."""
        if self.waits_of is None:
            return self.waited_ms(begin_ms, end_ms)
        return self.waits_of(begin_ms, end_ms, kinds, workers)

    def __contains__(self, at_ms: float) -> bool:
        return self.begin_ms <= at_ms <= self.end_ms


class Kind(StrEnum):
    """The kinds of violation."""

    LOST = "lost"
    NEVER_ENQUEUED = "never enqueued"
    EARLY = "early"
    AFTER_CANCEL = "ran after cancel"
    AFTER_ACK = "ran after ack"
    DROPPED = "dropped after a failed handler"
    STUCK = "stuck"
    UNFINISHED_ACKED = "acked unfinished"
    NOT_RELEASED = "failed by a stop"
    NOT_STOPPED = "ran on without its lease"
    OUT_OF_ORDER = "calls out of order"
    STALE = "ran after its deadline"
    EXPIRED_EARLY = "expired early"
    LATE = "late"
    LEASE_LOST = "lease lost"
    DUPLICATE = "ran twice"
    OVERLAP = "overlapped itself"
    BEYOND_LIMIT = "beyond a limit"


class Violation(NamedTuple):
    """One violation that concerns one task."""

    at_ms: float
    kind: Kind
    task: str
    detail: str


@dataclass(slots=True)
class Findings:
    """The result of a check.

    Attributes:
        violations: sorted by time.
        counts: the numbers of permitted events, such as duplicate runs.
        complete: whether the queue was inspected after the drain. If not, lost tasks go undetected.
        troubles: by task, the time, process and text of each failed call and unfinished attempt.
    """

    violations: list[Violation] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    complete: bool = False
    troubles: defaultdict[str, list[tuple[float, str, str]]] = field(
        default_factory=lambda: defaultdict(list)
    )
