"""Counts the cases in which a run could have broken G16 or G17, for the coverage gates."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from chaos.checker.inference.slots import slots_of
from chaos.checker.promises.g17_one_result import by_incarnation
from chaos.checker.view import RunView

CONTENDED = "leases after a wait for a key of limit {}"
FULL_AT_FAILOVER = "waits for a key across a failover"
DAMAGED = "damaged slot holders"
READ_AFTER_FAILOVER = "results read after a failover"
READ_AFTER_RETRY = "results read after an ack with other bytes"
READ_AFTER_STALE_ACK = "results read after a stale ack"

TENANT_GATES: Mapping[str, float] = {
    CONTENDED.format(1): 10,
    CONTENDED.format(3): 5,
    FULL_AT_FAILOVER: 1,
    DAMAGED: 1,
    READ_AFTER_FAILOVER: 5,
    READ_AFTER_RETRY: 5,
    READ_AFTER_STALE_ACK: 1,
}
"""Every count of this module, with the minimum for a run with chaos/workloads/tenants.py."""


def count_tenant_cases(view: RunView) -> Counter[str]:
    """Return the value of each gate in ``TENANT_GATES``. A result counts once for a gate."""
    counts = Counter({DAMAGED: len(view.final.damaged_slots) if view.final else 0})
    number = view.timeline.failover_number
    for ready, leased in slots_of(view).contended:
        counts[CONTENDED.format(ready.limit)] += 1
        begin_ns, end_ns = (view.store_ns(each.entry.at_ms) for each in (ready, leased))
        counts[FULL_AT_FAILOVER] += number(begin_ns) < number(end_ns)
    for case in view.cases:
        for acks, reads in by_incarnation(case):
            read_ns = max((op.begin_ns for op in reads if op.reply.result is not None), default=0)
            earlier = [op for op in acks if op.end_ns < read_ns and op.request.has_result]
            confirmed = [op for op in earlier if op.ok]
            counts[READ_AFTER_FAILOVER] += any(
                number(op.end_ns) < number(read_ns) for op in confirmed
            )
            counts[READ_AFTER_RETRY] += len({op.request.result for op in confirmed}) > 1
            counts[READ_AFTER_STALE_ACK] += any(op.error == "LEASE_LOST" for op in earlier)
    return counts
