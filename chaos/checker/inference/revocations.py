"""Finds the successful Retrieves that may have made a lease which a cancel or a purge has ended.

The client retries a Retrieve within one operation. If the first reply was lost, the retry omits
such a lease, however little time has passed. So no reply reports that lease.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.facts.cases import Case
from chaos.checker.inference.timing import moment_ns
from chaos.checker.view import RunView
from chaos.history.journal import Entry
from chaos.history.reader import Op


def overlapping_retrieves(view: RunView, case: Case) -> list[Op]:
    """Return the successful Retrieves during which a request may have revoked the task's lease."""
    cancels = [op for op in (*case.cancels, *case.key_cancels) if op.request.revoke]
    purges = view.grouped.purges.get(case.topic, ())
    ends = [op for op in (*cancels, *purges) if op.may_have_happened]
    return [
        op
        for op in (view.grouped.retrieves_of(case.topic) if ends else ())
        if op.ok and any(end.begin_ns <= op.end_ns and op.begin_ns <= end.end_ns for end in ends)
    ]


def retrieves_that_lost(view: RunView, case: Case, lease: Entry) -> list[Op]:
    """Return the Retrieves that may have made this lease, and were in flight at its revocation."""
    after = next((each for _, each in case.entries if each.revision > lease.revision), None)
    # The journal records a purge only when an operation next touches the task.
    if after is not None and after.op not in {"cancel", "purge"}:
        return []
    leased_ns = moment_ns(view, lease.at_ms)[1]
    ended_ns = moment_ns(view, (after if after and after.op == "cancel" else lease).at_ms)[0]
    return [
        op
        for op in overlapping_retrieves(view, case)
        if op.begin_ns <= leased_ns and ended_ns <= op.end_ns
    ]


def interrupted_retrieves(view: RunView) -> Iterator[Op]:
    """Yield the Retrieves that may have lost one of the journal's unreported leases."""
    for case in view.cases:
        reported = {delivery.lease.revision for delivery in case.deliveries}
        for _, entry in case.entries:
            if entry.op == "lease" and entry.revision not in reported:
                yield from retrieves_that_lost(view, case, entry)
