"""Excuses late deliveries while a shard is at ``max_leased`` or ``max_leases_per_second``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from chaos.checker.excuses.intervals import Cause, ExcusedInterval, Shard, Stage, with_cause
from chaos.checker.facts.spans import Spans


def delivery_limits(at_limit: Mapping[Shard, Spans]) -> Iterator[ExcusedInterval]:
    """Yield when each shard was not allowed to lease another task.

    Args:
        at_limit: the intervals in which each shard was at a limit. chaos/checker/rules/limits.py
            computes them with the same arithmetic that finds leases beyond a limit (ADR 055).
    """
    for (topic, shard), spans in at_limit.items():
        yield from with_cause(Cause.DELIVERY_LIMIT, Stage.DELIVERY, spans.intervals, topic, shard)
