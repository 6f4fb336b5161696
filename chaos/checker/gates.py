"""Coverage gates: the minimum that must have happened in a run for it to prove anything.

A scenario declares its gates in ``schedule.json``: ``{"gates": {"failovers": 4, "served share when
healthy": 0.95}}``. A run that misses a gate is UNKNOWN at best.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import msgspec

from chaos.checker.end_to_end.calm import LONG_HANDLERS, STARTS_JUDGED
from chaos.checker.end_to_end.endings import ENDINGS
from chaos.checker.excuses.calm import FREE_SHARE
from chaos.checker.facts.availability import served, served_share
from chaos.checker.facts.timeline import MS, Quiet
from chaos.checker.gate_counts import USES
from chaos.checker.inference.resolve import Resolution
from chaos.checker.promises.g06_bounded_lateness import waits_in_calm
from chaos.checker.race_counts import STORM_GATES, count_races
from chaos.checker.rules.partial_outages import inspections
from chaos.checker.tenant_counts import TENANT_GATES, count_tenant_cases
from chaos.checker.view import RunView
from chaos.history.notes import WRITE_PROBE
from chaos.history.operations import (
    READS,
)
from chaos.history.reader import BadHistoryError, Op

NEAR_NS = 50 * MS
"""The margin for deciding whether a request raced with a promotion or followed an expiry."""


class Gate(msgspec.Struct):
    """One gate with its measured and its required value."""

    name: str
    measured: float
    required: float

    @property
    def met(self) -> bool:
        """Return whether the measured value reaches the required one."""
        return self.measured >= self.required


class _Schedule(msgspec.Struct):
    gates: dict[str, float] = msgspec.field(default_factory=dict)


@dataclass(frozen=True)
class Material:
    """The input from which gates are measured."""

    view: RunView
    unknowns: Resolution

    @property
    def ops(self) -> list[Op]:
        """Return all operations of the history."""
        return self.view.history.ops

    @cached_property
    def races(self) -> Counter[str]:
        """Return the counts of the requests that raced with a change of state."""
        return count_races(self.view)

    @cached_property
    def tenant_cases(self) -> Counter[str]:
        """Return the counts of the cases that test key limits and results."""
        return count_tenant_cases(self.view)


def _failovers(given: Material) -> float:
    """Count the failovers with a confirmed write before and after them.

    Consecutive failovers without such a write between them count as one.
    """
    times = given.view.timeline.failovers_ns
    served = {bisect_right(times, op.end_ns) for op in given.ops if op.ok and op.op not in READS}
    return max(0, len(served) - 1)


def _races(given: Material, kind: str) -> Iterator[bool]:
    """Yield, for each cancel or reschedule that raced with a promotion, whether it succeeded."""
    view = given.view
    for case in view.cases:
        ops = case.cancels if kind == "cancel" else case.reschedules
        if not ops:
            continue
        promoted_ns = [
            (view.store_ns(entry.due_ms), view.store_ns(entry.at_ms))
            for _, entry in case.entries
            if entry.op == "promote"
        ] or [(view.store_ns(op.reply.due_ms),) * 2 for op in case.enqueues if op.ok]
        for op in ops:
            if op.outcome == "info":
                continue
            near = any(
                op.begin_ns <= at_ns + NEAR_NS and due_ns - NEAR_NS <= op.end_ns
                for due_ns, at_ns in promoted_ns
            )
            if near:
                yield op.ok


def _won(given: Material, kind: str) -> float:
    return sum(_races(given, kind))


def _lost(given: Material, kind: str) -> float:
    return sum(not won for won in _races(given, kind))


def _expired_acks(given: Material) -> Iterator[bool]:
    """Yield, for each ack that was sent after its lease expired, whether it was accepted."""
    for case in given.view.cases:
        for op in case.acks:
            delivery = case.tokens.get(op.request.token)
            if delivery is None or op.outcome == "info":
                continue
            extended = any(o.outcome != "fail" for o in case.with_token(op.request.token, "extend"))
            expired_ns = given.view.store_ns(delivery.lease.expire_ms)
            if not extended and op.begin_ns > expired_ns + NEAR_NS:
                yield op.ok


def _stale_tokens(given: Material) -> float:
    """Count requests that were rejected for a token that a later delivery had superseded."""
    return sum(
        op.outcome == "fail"
        and op.error == "LEASE_LOST"
        and (mine := case.tokens.get(token)) is not None
        and any(other.order > mine.order for other in case.deliveries)
        for case in given.view.cases
        for token, ops in case.settles.items()
        for op in ops
    )


def _metric(given: Material, name: str) -> float:
    """Return the sum of a counter over all processes, using each one's highest sample."""
    last: dict[str, float] = {}
    for note in given.view.history.notes:
        if note.op == "metric" and note.value.name == name:
            last[note.process] = max(last.get(note.process, 0.0), note.value.value)
    return sum(last.values())


def _under_faults(given: Material) -> float:
    quiet = Quiet(sorted((w.begin_ns, w.end_ns) for w in given.view.timeline.faults), 0)
    return sum(op.ok and quiet.troubled(op.begin_ns, op.end_ns) for op in given.ops)


def _healthy_share(given: Material) -> float:
    """Return the share of requests served outside faults and recovery; 0 if there were none.

    An empty Retrieve proves nothing and is not counted.
    """
    quiet = given.view.timeline.quiet(given.view.bounds.recovery_ms * MS)
    asked = [
        op
        for op in given.ops
        if not quiet.troubled(op.begin_ns, op.closed_ns)
        and not (op.op == "retrieve" and op.ok and not op.reply.leases)
        and served(op) is not None
    ]
    return round(served_share(asked), 4) if asked else 0.0


def _of_races(name: str) -> Callable[[Material], float]:
    return lambda given: given.races[name]


def _of_tenants(name: str) -> Callable[[Material], float]:
    return lambda given: given.tenant_cases[name]


def _of_application(name: str) -> Callable[[Material], float]:
    return lambda given: given.view.application.counts[name] if given.view.application else 0


_APPLICATION_COUNTS = (
    "tasks handled",
    "tasks cancelled",
    "handlers failed",
    "handlers interrupted",
    "requests merged",
    "large payloads",
    "acks of the sync-worker",
    "acks of the async-worker",
    "handlers stopped",
    "calls judged for their order",
    "cancels by key",
    "occurrences handled",
    "runs of series",
    STARTS_JUDGED,
    LONG_HANDLERS,
    *ENDINGS,
)

DEPOSED = "deposed schedulers"
"""Counts leaders that were cut off alone, replaced by a standby, and then rejected by the store."""
STRANDED = "stranded leaders"
"""Counts leaders that applied enqueues, cancels and acks which the next term discarded."""
INSPECTIONS = "calls of inspectors judged"
RECOVERIES = "recoveries judged"
"""Counts the rounds of a storm that reached their deadline with a lasting fault in place."""

GATES: dict[str, Callable[[Material], float]] = {
    "operations": lambda given: sum(
        served(op) is not None and not op.process.startswith(WRITE_PROBE) for op in given.ops
    ),
    "failovers": _failovers,
    "faults verified": lambda given: len(given.view.timeline.faults),
    "kinds of faults": lambda given: len({w.kind for w in given.view.timeline.faults}),
    "operations during faults": _under_faults,
    "served share when healthy": _healthy_share,
    "seconds of calm": lambda given: (given.view.calm[1] - given.view.calm[0]) // MS / 1_000,
    "waits judged in the calm": lambda given: waits_in_calm(given.view),
    FREE_SHARE: lambda given: given.view.waits.free_share(*given.view.calm),
    "cancels that beat the promotion": lambda given: _won(given, "cancel"),
    "cancels that the promotion beat": lambda given: _lost(given, "cancel"),
    "reschedules that beat the promotion": lambda given: _won(given, "reschedule"),
    "reschedules that the promotion beat": lambda given: _lost(given, "reschedule"),
    **{name: _of_races(name) for name in STORM_GATES},
    **{name: _of_tenants(name) for name in TENANT_GATES},
    "late acks accepted": lambda given: sum(_expired_acks(given)),
    "late acks refused": lambda given: sum(not accepted for accepted in _expired_acks(given)),
    "stale tokens refused": _stale_tokens,
    DEPOSED: lambda given: sum(w.kind == "depose" for w in given.view.timeline.faults),
    STRANDED: lambda given: sum(w.kind == "strand" for w in given.view.timeline.faults),
    INSPECTIONS: lambda given: inspections(given.view),
    RECOVERIES: lambda given: sum(
        each.is_judged and bool(each.note.lasting) for each in given.view.excuses.rounds
    ),
    "deposed batches refused": lambda given: _metric(given, "deposed_batches_refused"),
    **{name: (lambda given, of=of: of(given.view)) for name, of in USES.items()},
    "unknowns later proved applied": lambda given: given.unknowns.applied,
    "unknowns later proved absent": lambda given: given.unknowns.absent,
    **{name: _of_application(name) for name in _APPLICATION_COUNTS},
}
"""Every gate that a scenario may declare, and how it is measured."""


def required_gates(schedule: Path) -> dict[str, float]:
    """Return the gates that a run's scenario declared; empty if the run has no schedule file.

    Raises:
        BadHistoryError: the file cannot be read, or names an unknown gate.
    """
    if not schedule.exists():
        return {}
    try:
        gates = msgspec.json.decode(schedule.read_bytes(), type=_Schedule).gates
    except (OSError, msgspec.DecodeError) as error:
        raise BadHistoryError(f"{schedule.name}: {error}") from None
    for name in gates:
        if name not in GATES:
            known = ", ".join(GATES)
            raise BadHistoryError(f"{schedule.name}: no gate {name!r}; there are {known}")
    return gates


def measure(view: RunView, unknowns: Resolution, required: dict[str, float]) -> list[Gate]:
    """Measure the required gates, in the order of ``GATES``."""
    given = Material(view, unknowns)
    return [
        Gate(name, float(of(given)), required[name])
        for name, of in GATES.items()
        if name in required
    ]


__all__ = ["GATES", "Gate", "measure", "required_gates"]
