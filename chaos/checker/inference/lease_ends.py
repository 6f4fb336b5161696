"""Infers from requests and replies when the leases of a task expire.

A reply states the expiry. If the reply was lost, the lease may have any duration that a Retrieve of
the topic, or an extend of the task, asked for, so the result is a range.
"""

from __future__ import annotations

from chaos.checker.facts.cases import Case
from chaos.checker.view import RunView


def lease_ends_ms(view: RunView, case: Case) -> dict[int, tuple[int, int]]:
    """Map each revision that granted or extended a lease to its earliest and latest expiry."""
    known = {each.lease.revision: each.lease.expire_ms for each in case.deliveries}
    known |= {op.reply.revision: op.reply.expire_ms for op in case.extends if op.ok}
    default_ms = view.settings(case.topic).lease_ms
    ends: dict[int, tuple[int, int]] = {}
    first_ms = last_ms = 0
    for _, entry in case.entries:
        if entry.op not in {"lease", "extend"}:
            continue
        if entry.op == "lease":
            first_ms = last_ms = 0
        if entry.revision in known:
            first_ms = last_ms = known[entry.revision]
        else:
            askers = view.grouped.retrieves_of(case.topic) if entry.op == "lease" else case.extends
            lengths_ms = {op.request.lease_ms or default_ms for op in askers}
            if not lengths_ms:
                continue
            # An extend never makes a lease shorter.
            first_ms = max(first_ms, entry.at_ms + min(lengths_ms))
            last_ms = max(last_ms, entry.at_ms + max(lengths_ms))
        ends[entry.revision] = first_ms, last_ms
    return ends


__all__ = ["lease_ends_ms"]
