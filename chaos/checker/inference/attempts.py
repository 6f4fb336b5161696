"""Infers which attempt of a retried Retrieve made a lease. That attempt's limits apply."""

from __future__ import annotations

from chaos.checker.facts.cases import Case, Delivery
from chaos.checker.inference.states import are_known
from chaos.checker.inference.timing import follows, precedes
from chaos.checker.view import RunView
from chaos.history.reader import Op


def leasing_attempts(view: RunView, case: Case, delivery: Delivery) -> list[Op]:
    """Return the attempts that may have made a lease; never none."""
    sent = [op for op in view.grouped.attempts(delivery.op) if op.begin_ns <= delivery.end_ns]
    if len(sent) == 1 or not are_known(view, case.topic):
        return sent
    in_flight = [
        op
        for _, entry in case.entries
        if entry.op == "lease" and entry.revision == delivery.lease.revision
        for op in sent
        if not precedes(view, entry, op.begin_ns) and not follows(view, entry, op.end_ns)
    ]
    return in_flight or sent


def allowed_count(view: RunView, op: Op) -> int:
    """Return how many leases the reply to a Retrieve may have."""
    if not view.grouped.is_repeated(op) or not op.reply.leases:
        return int(op.request.max_tasks)
    return max(
        int(attempt.request.max_tasks)
        for lease in op.reply.leases
        for case in [view.grouped.case(lease.topic, lease.id)]
        for attempt in leasing_attempts(view, case, case.tokens[lease.token])
    )
