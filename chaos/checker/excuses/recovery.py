"""Finds when the harness saw a healthy store, which limits how long recovery may take.

Failing writes excuse lateness (chaos/checker/excuses/writes.py), so without this limit a queue
that is slow to recover would excuse itself. Healthy means that no fault is active, and that the
store's own nodes promptly report one master with all replicas in sync. While a fault stays in
place, a usable master is enough: an elected one with the replicas that the run's durability needs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import pairwise

from chaos.checker.excuses.calm import calm_span
from chaos.checker.excuses.intervals import RunFacts
from chaos.checker.excuses.writes import LONG_NS, SLOW_NS, is_hindered, writes_by_shard
from chaos.checker.facts.availability import served
from chaos.checker.facts.spans import Interval, Spans
from chaos.checker.facts.timeline import MS
from chaos.history.reader import History, Op

STORE_HEALTHY = "store_healthy"
"""A metric of the harness, 1 or 0, sampled twice a second."""
USABLE_IN_PROCEDURE = "store_usable_in_procedure"
"""A metric like ``STORE_HEALTHY``, sampled while an operator's procedure is the only fault."""
PROCEDURE_EXTRA_MS = 9_200
"""How much longer a recovery may take during a procedure, in which a server may be restarted."""
SAMPLES_APART_MAX_NS = 1_500 * MS
"""A longer gap between two samples does not count as healthy: the harness itself was stalled."""


def recovered_spans(run: RunFacts) -> Spans:
    """Return when the store had been healthy for so long that no outage is an excuse."""
    limit_ns = run.bounds.recovery_limit_ms * MS
    return Spans((begin + limit_ns, end) for begin, end in _healthy(run).intervals)


def recoveries(run: RunFacts) -> Iterator[tuple[str, Interval, Op]]:
    """Yield each interval in which the store was usable, yet pending writes got no answer.

    Writes are examined in two groupings: by shard and by caller. Each caller uses one server, so
    the caller's group reveals a stalled server; in a shard's group, the replies of the other
    servers would hide it. A caller's other slow requests, such as reads, count too, because the
    caller sends no write while it waits for them.

    Yields:
        The name of the group, the interval, and the first request that waited.
    """
    return stalls_during(run, _healthy(run))


def stalls_in_procedures(run: RunFacts) -> Iterator[tuple[str, Interval, Op]]:
    """Yield the same as ``recoveries``, for a store that is usable during a procedure."""
    usable = _sampled_healthy(run.history, USABLE_IN_PROCEDURE)
    if usable.intervals:
        yield from stalls_during(run, usable)


def stalls_during(
    run: RunFacts,
    usable: Spans,
    is_ignored: Callable[[Op], bool] = lambda _: False,
    *,
    counts_leases: bool = False,
) -> Iterator[tuple[str, Interval, Op]]:
    """Yield the same as ``recoveries``, for the given times and without some requests.

    With ``counts_leases``, a confirmed lease ends its caller's stall like any other write. Another
    rule must then find a server that grants leases and fails their acks.
    """
    end_ns, by_shard = run.history.end_ns, writes_by_shard(run.grouped)
    groups = {f"shard {n} of {topic}": ops for (topic, n), ops in by_shard.items()}
    writes = {op.index for ops in by_shard.values() for op in ops}
    for op in run.history.ops:
        has_leased = counts_leases and op.op == "retrieve" and op.ok and op.reply.leases
        if op.index in writes or has_leased or _is_waiting(op):
            groups.setdefault(f"the server of {op.process.partition('.')[0]}", []).append(op)
    unhealthy = Spans([(0, end_ns)]).without(usable).intervals
    for name, ops in groups.items():
        hindered = [op for op in ops if _is_waiting(op) and not is_ignored(op)]
        hindered.sort(key=lambda op: op.begin_ns)
        # The padding bridges a caller's short pause between two requests.
        waiting = Spans((op.begin_ns, op.closed_ns + LONG_NS) for op in hindered)
        answered = [(op.end_ns, op.end_ns + 1) for op in ops if served(op)]
        waited = Spans((begin, min(end - LONG_NS, end_ns)) for begin, end in waiting.intervals)
        for begin, end in waited.without(Spans([*answered, *unhealthy])).intervals:
            if end - begin > SLOW_NS:
                yield name, (begin, end), next(op for op in hindered if op.closed_ns > begin)


def _is_waiting(op: Op) -> bool:
    # A Retrieve is slow whenever no task is ready, which is not a stall.
    return op.op != "retrieve" and is_hindered(op)


def _healthy(run: RunFacts) -> Spans:
    """Return when the store was healthy according to ``STORE_HEALTHY`` or the calm phase."""
    # The rounds of a storm have deadlines that do not depend on the state of the store.
    has_rounds = any(note.op == "round" for note in run.history.notes)
    healthy = [] if has_rounds else _sampled_healthy(run.history).intervals
    calm_ns, calm_end_ns = calm_span(run.history, run.timeline)
    if calm_ns < calm_end_ns:
        # The harness begins the calm phase recovery_limit_ms after it has seen a usable store, so
        # the store counts as healthy from that earlier moment.
        healthy.append((calm_ns - run.bounds.recovery_limit_ms * MS, calm_end_ns))
    return Spans(healthy)


def _sampled_healthy(history: History, metric: str = STORE_HEALTHY) -> Spans:
    """Return when the harness's samples of the metric were 1; empty if it took none."""
    samples = [n for n in history.notes if n.op == "metric" and n.value.name == metric]
    healthy = Spans(
        (first.time_ns, second.time_ns)
        for first, second in pairwise(samples)
        if first.value.value
        and second.value.value
        and second.time_ns - first.time_ns <= SAMPLES_APART_MAX_NS
    )
    # A short fault can begin and end between two samples.
    faults = [n.time_ns for n in history.notes if n.op == "fault" and n.value.phase == "inject"]
    healthy = healthy.without(Spans((at_ns, at_ns + 1) for at_ns in faults))
    # After the store has lost confirmed writes, ddq correctly rejects requests until an operator
    # accepts the loss. That time must not count as a slow recovery.
    rejected = [op for op in history.ops if op.error == "ROLLBACK_DETECTED"]
    if not rejected:
        return healthy
    return healthy.without(Spans([(rejected[0].begin_ns, max(op.closed_ns for op in rejected))]))
