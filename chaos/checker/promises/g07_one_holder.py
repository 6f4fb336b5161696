"""G7 one holder: two unexpired, unsuperseded leases on one task never exist at once.

A task's next lease may begin only after the previous lease has expired, unless a request may have
ended that lease: its holder settled it, or a cancel or purge revoked it. Expiry is checked on the
store's clock, and on that of the controller (the harness process that timestamps the history) with
the clock error as tolerance. In the journal, no lease may be ended as expired before its expiry
time.
"""

from __future__ import annotations

from itertools import pairwise

from chaos.checker.facts.cases import Case, Delivery
from chaos.checker.inference.lease_ends import lease_ends_ms
from chaos.checker.inference.timing import error_ms
from chaos.checker.rules.chain import illegal_transitions
from chaos.checker.rules.order import broken_order
from chaos.checker.rules.successors import broken_successions
from chaos.checker.verdict import Found
from chaos.checker.view import MS, RunView


def check(view: RunView) -> Found:
    """Check each pair of consecutive leases, and each expiry in the journal."""
    found = Found(
        anomalies=[
            *broken_order(view, "G7"),
            *illegal_transitions(view, "G7"),
            *broken_successions(view, "G7"),
        ]
    )
    for case in view.cases:
        found.looked_at += len(case.deliveries)
        for first, second in pairwise(case.deliveries):
            if not _ended(view, case, first, second):
                _judge(view, found, case, first, second)
        _ended_early(view, found, case)
    return found


def _ended_early(view: RunView, found: Found, case: Case) -> None:
    """Report a lease that a scheduler ended as expired too early, so its holder lost the task.

    Replies may not show this: after the last attempt, for example, no second lease follows.
    """
    if not any(entry.reaps for _, entry in case.entries):
        return
    ends_ms = lease_ends_ms(view, case)
    until_ms = 0
    for witness in case.entries:
        entry = witness[1]
        until_ms, _ = ends_ms.get(entry.revision, (until_ms, 0))
        if entry.reaps and entry.at_ms < until_ms:
            summary = (
                f"had a lease until {until_ms} ms, which was ended as expired at {entry.at_ms} ms"
            )
            found.anomalies.append(view.of_entries("G7", summary, witness))
            return


def _ended(view: RunView, case: Case, first: Delivery, second: Delivery) -> bool:
    """Return whether the first lease was ended, or may have been, before the second began."""
    enders = case.with_token(first.lease.token, "ack", "run_again", "nack", "release", "snooze")
    enders += [op for op in (*case.cancels, *case.key_cancels) if op.request.revoke]
    enders += view.grouped.purges.get(case.topic, [])
    return any(op.may_have_happened and op.begin_ns < second.end_ns for op in enders)


def _judge(view: RunView, found: Found, case: Case, first: Delivery, second: Delivery) -> None:
    expire_ms = first.lease.expire_ms
    lease_ms = first.lease_ms
    held_ns = None if lease_ms is None else first.begin_ns + lease_ms * MS
    # Only confirmed extends count: an extend whose reply was lost may not have taken effect.
    for op in case.with_token(first.lease.token, "extend"):
        before = op.ok and op.end_ns < second.begin_ns
        # On a stream, a delivery's ``begin_ns`` is when the worker asked for more tasks, which can
        # be long before the lease began. ``before`` may then be false although the extend came
        # first, so a revision below that of the second lease is accepted as proof too.
        if before or (op.ok and 0 < op.reply.revision < second.lease.revision):
            expire_ms = max(expire_ms, op.reply.expire_ms)
            if before and held_ns is not None and op.request.lease_ms is not None:
                held_ns = max(held_ns, op.begin_ns + op.request.lease_ms * MS)
    by_controller = (
        held_ns is not None
        and second.end_ns < held_ns - error_ms(view, first.begin_ns, second.end_ns) * MS
        and second.begin_ns > first.end_ns
    )
    if second.at_ms >= expire_ms and not by_controller:
        return
    found.anomalies.append(
        view.anomaly(
            "G7",
            f"was delivered at {view.at(first.op)} with a lease until {expire_ms} ms, and to "
            f"another worker at {view.at(second.op)}, {second.at_ms} ms by the store's clock, "
            "while the first lease was still active",
            case,
            first.op,
            second.op,
        )
    )
