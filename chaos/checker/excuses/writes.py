"""Excuses lateness while clients could not write to a shard.

The evidence is what clients saw, not which fault was injected. An outage is a long gap between two
quickly confirmed writes, during which another write was *hindered*: unanswered or slow. Clients
retry temporary errors, so a rejected write shows up as a slow one. While writes keep being
confirmed, the store works, whatever fault is active. Idle time, with no fault and no hindered
write, is never an outage.

Clients that wait for one shard send nothing to the others, so those shards show no hindered write
of their own. If all shards are on one master, an outage in which no shard confirmed a write
therefore counts for all of them.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import pairwise

from chaos.checker.excuses.intervals import (
    Cause,
    ExcusedInterval,
    RunFacts,
    Shard,
    Stage,
    with_cause,
)
from chaos.checker.facts.cases import Grouped
from chaos.checker.facts.spans import Interval, Spans
from chaos.checker.facts.store_clock import NEAR_NS
from chaos.checker.facts.timeline import MS
from chaos.history.operations import CUT_OFF, READS
from chaos.history.reader import Op

SLOW_NS = 250 * MS
"""A write that takes longer than this counts as hindered."""
APART_NS = 500 * MS
"""A gap between confirmed writes must be longer than this to count as an outage."""
LONG_NS = 1_000 * MS
"""After an outage longer than this, lateness stays excused for ``Bounds.recovery_ms``. A shorter
outage needs less, unless the master was replaced: no scheduler loses its leadership, and ddq's
waits for replicas to confirm writes (the durability barriers) are not interrupted."""


def failing_writes(run: RunFacts, recovered: Spans) -> list[ExcusedInterval]:
    """Return the outages of each shard, except for the time in ``recovered``."""
    writes, idle = writes_by_shard(run.grouped), _idle(run)
    of_master = []
    if run.history.run.one_master:
        of_master = _outages(run, idle, [op for ops in writes.values() for op in ops])
    found = []
    for (topic, shard), ops in writes.items():
        # If no client writes, unanswered Retrieves reveal an outage, since leasing is a write.
        # They excuse only late promotions. If they excused late deliveries too, a server that
        # forgets a Retrieve would excuse its own bug.
        unanswered = [op for op in run.grouped.retrieves_of(topic) if op.outcome == "info"]
        for stage, evidence in ((Stage.PROMOTION, [*ops, *unanswered]), (Stage.DELIVERY, ops)):
            spans = Spans([*of_master, *_outages(run, idle, evidence)]).without(recovered)
            found += with_cause(Cause.FAILING_WRITES, stage, spans.intervals, topic, shard)
    return found


def writes_by_shard(grouped: Grouped) -> dict[Shard, list[Op]]:
    """Return the write requests of each shard, without Retrieves."""
    writes: dict[Shard, list[Op]] = {}
    of_unknown_shard: dict[str, list[Op]] = {}
    for case in grouped.cases.values():
        ops = [op for op in case.all_ops() if op.op not in READS and op.op != "retrieve"]
        if case.entries:
            writes.setdefault((case.topic, case.entries[0][1].shard), []).extend(ops)
        else:
            # Only the journal names a task's shard, so these count for every shard of the topic.
            of_unknown_shard.setdefault(case.topic, []).extend(ops)
    for (topic, _), ops in writes.items():
        ops.extend(of_unknown_shard.get(topic, ()))
    return writes


def is_hindered(op: Op) -> bool:
    """Return whether a request was unanswered or slow, unless its own caller cancelled it."""
    if op.error == CUT_OFF:
        return False
    return op.outcome == "info" or op.closed_ns - op.begin_ns > SLOW_NS


def _outages(run: RunFacts, idle: Spans, ops: list[Op]) -> list[Interval]:
    """Return the outages that these requests show, each extended by the time to catch up."""
    end_ns = run.history.end_ns
    acknowledged = sorted(op.end_ns for op in ops if op.ok and op.end_ns - op.begin_ns <= SLOW_NS)
    hindered = sorted((op.begin_ns, min(op.closed_ns, end_ns)) for op in ops if is_hindered(op))
    outages = []
    for begin_ns, until_ns in pairwise([0, *acknowledged, end_ns]):
        if until_ns - begin_ns <= APART_NS:
            continue
        at = bisect_left(hindered, (until_ns, 0))
        if any(closed_ns > begin_ns for _, closed_ns in hindered[:at]):
            busy = Spans([(begin_ns, until_ns)]).without(idle)
            outages += [_with_catch_up(run, *interval) for interval in busy.intervals]
    return outages


def _with_catch_up(run: RunFacts, begin_ns: int, end_ns: int) -> Interval:
    """Extend a long outage or a failover by the recovery time, and a short one by its length."""
    replaced = any(begin_ns <= at_ns <= end_ns + LONG_NS for at_ns in run.timeline.failovers_ns)
    if end_ns - begin_ns > LONG_NS or replaced:
        return begin_ns, end_ns + run.bounds.recovery_ms * MS
    catch_up_ns = end_ns - begin_ns + run.bounds.lateness_ms * MS
    return begin_ns, end_ns + catch_up_ns


def _idle(run: RunFacts) -> Spans:
    """Return when no fault was active and no write was hindered, in any shard.

    Producers that all wait for one shard send nothing to the others. Those shards only look idle,
    so a hindered write in any shard makes the time busy for all of them.
    """
    hindered = Spans(
        # The padding bridges a caller's short pause between two requests.
        (op.begin_ns - NEAR_NS, op.closed_ns + LONG_NS)
        for op in run.history.ops
        if (op.outcome == "info" if op.op == "retrieve" else op.op not in READS and is_hindered(op))
    )
    busy = [(begin_ns, end_ns - LONG_NS + NEAR_NS) for begin_ns, end_ns in hindered.intervals]
    busy += [(window.begin_ns, window.end_ns) for window in run.timeline.windows]
    return Spans([(0, run.history.end_ns)]).without(Spans(busy))
