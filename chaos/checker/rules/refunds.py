"""Checks refunds: attempts that the store gave back because no server had sent the lease.

A refund lets a task be leased once more than its policy allows (G10). It must therefore belong to
the task's latest lease, no client may have received that lease, and no request may have ended it.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.facts.cases import Case
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.journal import Entry

_BY_TIME = frozenset({"expire", "promote"})
"""Transitions that may occur between a lease and its refund."""


def false_refunds(view: RunView, case: Case) -> Iterator[Anomaly]:
    """Yield the unjustified refunds of a task."""
    if not any(entry.op == "refund" for _, entry in case.entries):
        return
    delivered = {delivery.lease.revision: delivery for delivery in case.deliveries}
    latest: Entry | None = None
    for witness in case.entries:
        entry = witness[1]
        if entry.op == "refund" and (fault := _fault(entry, latest)):
            yield view.of_entries("G10", f"was refunded at {entry.at_ms} ms, {fault}", witness)
        elif entry.op == "refund" and latest is not None and latest.revision in delivered:
            op = delivered[latest.revision].op
            summary = (
                f"was delivered at {view.at(op)}, and that attempt was refunded at "
                f"{entry.at_ms} ms as if it had not been sent"
            )
            yield view.anomaly("G10", summary, case, op, entries=[witness[0]])
        if entry.op not in _BY_TIME:
            latest = entry


def _fault(refund: Entry, latest: Entry | None) -> str:
    """Return why the journal alone shows a refund to be wrong, or "".

    ``latest`` is None if the journal begins after the refunded lease.
    """
    if refund.due_ms != refund.at_ms and refund.after != "cancelled":
        return f"and is due at {refund.due_ms} ms instead of at once"
    if latest is not None and latest.op != "lease":
        return f"after {latest.op} at {latest.at_ms} ms, but only a lease can be refunded"
    return ""


__all__ = ["false_refunds"]
