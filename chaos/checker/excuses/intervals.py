"""The input (``RunFacts``) and output (``ExcusedInterval``) of the modules that find excuses."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto

from chaos.checker.bounds import Bounds
from chaos.checker.facts.cases import Grouped
from chaos.checker.facts.spans import Interval
from chaos.checker.facts.store_clock import NEAR_NS, StoreClock
from chaos.checker.facts.timeline import Timeline
from chaos.history.reader import History

Shard = tuple[str, int]
"""A topic and the number of one of its shards."""


@dataclass(frozen=True, slots=True)
class RunFacts:
    """The parts of a run from which excuses are derived."""

    history: History
    grouped: Grouped
    timeline: Timeline
    bounds: Bounds
    clock: StoreClock


class Cause(Enum):
    """Why an interval is excused."""

    FAILING_WRITES = auto()
    FAULT = auto()
    PAUSED_TOPIC = auto()
    DELIVERY_LIMIT = auto()
    FULL_WORKERS = auto()


class Stage(Enum):
    """The step that may be late: promotion by a scheduler (G6, G15), delivery by a server (G14)."""

    PROMOTION = auto()
    DELIVERY = auto()


@dataclass(frozen=True, slots=True)
class ExcusedInterval:
    """A time in which one stage may be late.

    Attributes:
        end_ns: includes the time that ddq is given to catch up.
        topic: None if all topics are excused.
        shard: None if all shards of the topic are excused.
    """

    cause: Cause
    stage: Stage
    begin_ns: int
    end_ns: int
    topic: str | None = None
    shard: int | None = None


def with_cause(
    cause: Cause,
    stage: Stage,
    intervals: Iterable[Interval],
    topic: str | None = None,
    shard: int | None = None,
) -> list[ExcusedInterval]:
    """Label plain intervals with their cause, and with the stage, topic and shard they excuse."""
    return [ExcusedInterval(cause, stage, begin, end, topic, shard) for begin, end in intervals]


def extended_deadline_ns(intervals: Iterable[ExcusedInterval], deadline_ns: int) -> int:
    """Move a deadline to the end of each interval that begins before the deadline has passed.

    An interval that begins later does not count: the task was already overdue by then.
    """
    for interval in sorted(intervals, key=lambda interval: interval.begin_ns):
        if interval.begin_ns > deadline_ns + NEAR_NS:
            break
        deadline_ns = max(deadline_ns, interval.end_ns)
    return deadline_ns
