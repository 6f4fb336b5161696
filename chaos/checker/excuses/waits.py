"""Measures how much of an interval ddq lost to an overloaded machine.

During a run, a probe process (chaos/runner/monitors/processor_waits.py) takes a *sample* of each
process every ``PERIOD_MS``: how long it has run, and how long it has waited for a CPU. The probe
also records how late it wakes from its own sleeps, as samples of the kind "timer". That delay shows
a stall of the whole machine.

A promotion needs the shard's leading scheduler and the store's master; a delivery needs a server
and the data nodes that confirm its lease. Other processes are left out (bystanders.py). If several
processes of a kind remain, the one that waited longest counts. Simultaneous waits count once.

On shared cores, a process waits briefly at almost every wake-up. Those waits add up to much of the
time, yet delay no task for long, because the process clears its backlog and sleeps again. So only
the waits of a period in which the process was almost always runnable count.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Sequence
from functools import cache
from typing import NamedTuple

from chaos.checker.excuses.bystanders import Bystanders
from chaos.checker.excuses.calm import FREE_SHARE, GATES
from chaos.checker.excuses.intervals import Stage
from chaos.checker.facts.spans import Interval, Spans
from chaos.checker.facts.timeline import MS
from chaos.history.waits import PERIOD_MS, WaitSample

BUSY_SHARE = 0.75
"""A process's CPU waits between two samples count only if it was running or waiting for a CPU for
at least this share of that time. A process that slept more had no backlog of work."""
BRIEF_MAX_MS = 2_000
"""On an overloaded machine the other, brief waits also count, up to this much per interval. Without
a limit they would excuse a scheduler that does nothing."""
_PROMOTION, _DELIVERY = ("scheduler", "store"), ("server", "store")


class _Series(NamedTuple):
    """The samples of one process; ``waited_ms`` is cumulative."""

    name: str
    times_ns: list[int]
    waited_ms: list[int]


class ProcessorWaits:
    """The CPU wait samples of a run, by kind of process.

    Args:
        wall_ms: the wall clock at the start of the history.
        busy_share: see ``BUSY_SHARE``; 0 counts every wait.
        bystanders: None counts every process as needed.
    """

    def __init__(
        self,
        samples: Iterable[WaitSample],
        wall_ms: int,
        busy_share: float = BUSY_SHARE,
        bystanders: Bystanders | None = None,
    ) -> None:
        self._bystanders = bystanders
        self._with_brief: ProcessorWaits | None = None
        self._processes: dict[str, dict[str, _Series]] = {}
        # The checks, the gates and the report all ask about the same waits of tasks.
        self._waited_ms = cache(self._measure_ms)
        latest: dict[tuple[str, str], WaitSample] = {}
        for sample in samples:
            of_kind = self._processes.setdefault(sample.kind, {})
            if sample.process not in of_kind:
                of_kind[sample.process] = _Series(sample.name, [], [])
            _, times_ns, waited_ms = of_kind[sample.process]
            times_ns.append((sample.at_ms - wall_ms) * MS)
            key = sample.kind, sample.process
            before, latest[key] = latest.get(key), sample
            waited_ms.append(waited_ms[-1] + _added_ms(before, sample, busy_share) if before else 0)

    @classmethod
    def of_run(
        cls,
        samples: Sequence[WaitSample],
        wall_ms: int,
        calm: Interval,
        bystanders: Bystanders | None = None,
    ) -> ProcessorWaits:
        """Return the waits of a run, including the brief ones if its machine was overloaded.

        An overloaded run misses the gate ``FREE_SHARE`` and cannot be VALID. There even brief waits
        add up to late tasks, which must not be blamed on ddq.
        """
        waits = cls(samples, wall_ms, bystanders=bystanders)
        if calm[0] < calm[1] and waits.free_share(*calm) < GATES[FREE_SHARE]:
            waits._with_brief = cls(samples, wall_ms, busy_share=0.0)
        return waits

    @property
    def is_overloaded(self) -> bool:
        """Return whether the run misses the gate ``FREE_SHARE``."""
        return self._with_brief is not None

    def promotion_ms(self, begin_ns: int, end_ns: int) -> int:
        """Return how much of an interval a promotion may have spent waiting for a CPU."""
        unneeded = self._bystanders.of_promotion(begin_ns, end_ns) if self._bystanders else set()
        return self._waited_ms(_PROMOTION, frozenset(unneeded), begin_ns, end_ns)

    def delivery_ms(self, begin_ns: int, end_ns: int, workers: Iterable[str] = ()) -> int:
        """Return how much of an interval a delivery may have spent waiting for a CPU.

        Args:
            workers: the callers that waited, if they are known.
        """
        unneeded = self._beside_delivery(begin_ns, end_ns, workers)
        return self._waited_ms(_DELIVERY, frozenset(unneeded), begin_ns, end_ns)

    def start_ms(
        self,
        begin_ns: int,
        end_ns: int,
        kinds: Sequence[str] = ("scheduler", "server", "store", "driver"),
        workers: Collection[str] = (),
    ) -> int:
        """Return how much of an interval the application's task may have spent waiting for a CPU.

        Args:
            kinds: the kinds of process that the task needed. A "driver" is a producer or a worker.
            workers: the drivers that the task needed, if they are known.
        """
        unneeded = self._beside_delivery(begin_ns, end_ns)
        if workers:
            drivers = self._processes.get("driver", {}).values()
            unneeded |= {each.name for each in drivers} - {"", *workers}
        return self._waited_ms(tuple(kinds), frozenset(unneeded), begin_ns, end_ns)

    def most_ms(self, stage: Stage, begin_ns: int, end_ns: int) -> int:
        """Return the most that CPU waits can have delayed a stage: the sum over its processes."""
        kinds = _PROMOTION if stage is Stage.PROMOTION else _DELIVERY
        return self._load_ms(kinds, begin_ns, end_ns)

    def free_share(self, begin_ns: int, end_ns: int) -> float:
        """Return the share of an interval without CPU waits, for the stage that waited longer.

        The share is 0 if the samples stop before the interval ends: a slow machine would go unseen.
        This measures the machine and not one task, so simultaneous waits and bystanders count too.
        """
        every = (samples for of_kind in self._processes.values() for samples in of_kind.values())
        if not any(each.times_ns[-1] >= end_ns for each in every):
            return 0.0
        taken_ms = max(self._load_ms(kinds, begin_ns, end_ns) for kinds in (_PROMOTION, _DELIVERY))
        return round(1 - taken_ms * MS / (end_ns - begin_ns), 3) if begin_ns < end_ns else 0.0

    def _beside_delivery(self, begin_ns: int, end_ns: int, workers: Iterable[str] = ()) -> set[str]:
        if self._bystanders is None:
            return set()
        return self._bystanders.of_delivery(begin_ns, end_ns, workers)

    def _measure_ms(
        self, kinds: Sequence[str], unneeded: Collection[str], begin_ns: int, end_ns: int
    ) -> int:
        if self.is_overloaded:
            return self._load_ms(kinds, begin_ns, end_ns)
        waits = (self._longest(kind, unneeded, begin_ns, end_ns) for kind in (*kinds, "timer"))
        union = Spans(each for spans in waits for each in spans.intervals)
        return union.covered(begin_ns, end_ns) // MS

    def _load_ms(self, kinds: Sequence[str], begin_ns: int, end_ns: int) -> int:
        """Return an upper bound of the waits, with the brief ones if the machine was overloaded."""
        counted_ms = self._sum_ms(kinds, begin_ns, end_ns)
        if self._with_brief is None:
            return counted_ms
        every_ms = self._with_brief._sum_ms(kinds, begin_ns, end_ns)  # noqa: SLF001 - the same class
        return min(every_ms, counted_ms + BRIEF_MAX_MS)

    def _sum_ms(self, kinds: Sequence[str], begin_ns: int, end_ns: int) -> int:
        length_ms = max(0, end_ns - begin_ns) // MS
        waits = (self._longest(kind, (), begin_ns, end_ns) for kind in (*kinds, "timer"))
        return min(length_ms, sum(spans.covered(begin_ns, end_ns) for spans in waits) // MS)

    def _longest(self, kind: str, unneeded: Collection[str], begin_ns: int, end_ns: int) -> Spans:
        """Return the waits of the needed process of a kind that waited longest."""
        waits = (
            _between(times_ns, waited_ms, begin_ns, end_ns)
            for name, times_ns, waited_ms in self._processes.get(kind, {}).values()
            if name not in unneeded
        )
        return max(waits, key=lambda spans: spans.covered(begin_ns, end_ns), default=Spans())


def _added_ms(before: WaitSample, after: WaitSample, busy_share: float) -> int:
    """Return a process's CPU waits between two samples; 0 if it was below ``BUSY_SHARE``."""
    waited_ms = after.waited_ms - before.waited_ms
    if before.ran_ms is None or after.ran_ms is None:
        return waited_ms
    runnable_ms = waited_ms + after.ran_ms - before.ran_ms
    return waited_ms if runnable_ms >= busy_share * (after.at_ms - before.at_ms) else 0


def _between(times_ns: list[int], waited_ms: list[int], begin_ns: int, end_ns: int) -> Spans:
    """Return the longest waits that a process can have had within an interval.

    A sample gives only the length of a wait, so each wait is placed as late as possible.
    """
    first = max(0, bisect_right(times_ns, begin_ns) - 1)
    last = min(len(times_ns) - 1, bisect_left(times_ns, end_ns))
    waits, until_ns = [], end_ns
    for at in range(last, first, -1):
        added_ms = waited_ms[at] - waited_ms[at - 1]
        # Linux reports a wait only when it ends, so it may have begun before the previous sample.
        since_ns = min(times_ns[at - 1], times_ns[at] - (added_ms + PERIOD_MS) * MS)
        inside_ns = min(end_ns, times_ns[at]) - max(begin_ns, since_ns)
        length_ns = max(0, min(added_ms * MS, inside_ns))
        until_ns = min(until_ns, times_ns[at])
        waits.append((until_ns - length_ns, until_ns))
        until_ns -= length_ns
    return Spans(waits)


__all__ = ["ProcessorWaits"]
