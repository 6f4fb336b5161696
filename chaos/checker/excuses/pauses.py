"""Excuses lateness while a topic is paused.

A pause lasts until a resume is confirmed. The outcome of either request may be unknown, so the
excuse also ends at the shard's next promotion or lease, which proves that the shard is not paused.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator

from chaos.checker.excuses.intervals import (
    Cause,
    ExcusedInterval,
    RunFacts,
    Shard,
    Stage,
    extended_deadline_ns,
)
from chaos.checker.facts.cases import MOVED
from chaos.checker.facts.store_clock import NEAR_NS
from chaos.checker.facts.timeline import MS


def paused_topics(run: RunFacts, of_writes: list[ExcusedInterval]) -> Iterator[ExcusedInterval]:
    """Yield when each shard may have been paused.

    Args:
        of_writes: the intervals of failing writes, which can delay the start of a pause.
    """
    for (topic, shard), moves_ns in _moves_ns(run).items():
        outages = [
            each
            for each in of_writes
            if each.stage is Stage.DELIVERY
            and (each.topic, each.shard) in {(topic, shard), (None, None)}
        ]
        for pause, resumed_ns in run.grouped.paused(topic, run.history.end_ns):
            effective_ns = pause.end_ns
            if not pause.ok:
                # An unreachable shard learns of the pause only from a later request, so an
                # unconfirmed pause may take effect as late as the end of the outage.
                recovered_ns = pause.closed_ns + run.bounds.recovery_ms * MS
                effective_ns = extended_deadline_ns(outages, recovered_ns)
            later_ns = moves_ns[bisect_right(moves_ns, effective_ns + NEAR_NS) :]
            end_ns = min([resumed_ns, *later_ns[:1]]) + run.bounds.lateness_ms * MS
            for stage in Stage:
                yield ExcusedInterval(
                    Cause.PAUSED_TOPIC, stage, pause.begin_ns, end_ns, topic, shard
                )


def _moves_ns(run: RunFacts) -> dict[Shard, list[int]]:
    """Return the sorted times of promotions and leases, for each shard of a topic with pauses."""
    moves_ns: dict[Shard, list[int]] = {}
    pauses = run.grouped.pauses
    for case in run.grouped.cases.values() if pauses else ():
        for _, entry in case.entries if case.topic in pauses else ():
            times_ns = moves_ns.setdefault((entry.topic, entry.shard), [])
            if entry.op in MOVED and run.clock.known:
                times_ns.append(run.clock.span_ns(entry.at_ms)[0])
    for times_ns in moves_ns.values():
        times_ns.sort()
    return moves_ns
