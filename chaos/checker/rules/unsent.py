"""Checks that a lease which no server sent costs no attempt (G10).

The servers log each lease that they send. Any other lease must be refunded, unless its server was
stopped, or could not reach the store before the task's next transition (docs/API.md).
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.excuses.faults import LOST_REPLIES
from chaos.checker.facts.cases import Case
from chaos.checker.facts.timeline import MS, Window
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.replies import Sent

WITHDRAWAL_MS = 1_000
"""The time that a server gets, while it can reach the store, to *withdraw* a lease: to tell the
store that it never sent the lease to a client, so that the attempt is refunded."""
_BESIDE_THE_PATH = frozenset(
    {
        "leader-store",
        "replica",
        "replica-host",
        "sentinel",
        "scheduler",
        "scheduler-leader",
        "scheduler-store",
        "client-api",
        "worker",
    }
)
"""Faults at these targets leave a server able to write to the master."""
_RESTARTING = frozenset({"rolling-restart", "replace-host"})
"""Operator procedures that stop servers."""


def unrefunded_leases(view: RunView, case: Case) -> Iterator[Anomaly]:
    """Yield the unsent leases of a task whose attempt was counted."""
    if view.replies is None or not view.clock.known:
        return
    # A retried Retrieve may send a lease with the revision of a side entry.
    resent = {
        case.own_revision(entry.revision)
        for _, entry in case.side_entries
        if Sent(case.topic, case.id, entry.revision) in view.replies.sent
    }
    for at, witness in enumerate(case.entries):
        lease = witness[1]
        if lease.op != "lease" or Sent(case.topic, case.id, lease.revision) in view.replies.sent:
            continue
        if lease.revision in resent:
            continue
        later = [entry for _, entry in case.entries[at + 1 :]]
        following = next((entry for entry in later if entry.op not in {"expire", "promote"}), None)
        is_counted = later and later[0].op == "expire" and later[0].after != "cancelled"
        if not is_counted or (following and following.op == "refund"):
            continue
        until_ns = view.store_span_ns(following.at_ms)[0] if following else view.history.end_ns
        if _could_withdraw(view, view.store_span_ns(lease.at_ms)[1], until_ns):
            summary = (
                f"was leased at {lease.at_ms} ms and lost attempt {lease.attempt}, although no "
                "server sent that lease"
            )
            yield view.of_entries("G10", summary, witness, case.entries[at + 1])


def _could_withdraw(view: RunView, leased_ns: int, until_ns: int) -> bool:
    """Return whether a server had the chance to withdraw an unsent lease before ``until_ns``.

    That requires that no server was stopped since ``leased_ns``, and that the store was reachable
    for the last ``WITHDRAWAL_MS``, plus any CPU waits.
    """
    since_ns = until_ns - WITHDRAWAL_MS * MS
    since_ns -= view.waits.delivery_ms(leased_ns, until_ns) * MS
    recovery_ns = view.bounds.recovery_limit_ms * MS
    for fault in view.timeline.windows:
        if fault.kind == LOST_REPLIES or fault.begin_ns > until_ns:
            continue
        if _stops_servers(fault) and fault.end_ns >= leased_ns:
            return False
        if fault.target not in _BESIDE_THE_PATH and fault.end_ns + recovery_ns >= since_ns:
            return False
    return since_ns >= leased_ns


def _stops_servers(fault: Window) -> bool:
    return fault.kind in _RESTARTING or (fault.target == "api" and fault.kind != "pause")
