"""G8 fenced: ack, nack, extend, release and snooze with a superseded token change nothing.

A "verdict" is a request that ends a lease: an ack, run_again, nack, release or snooze. A token is
superseded by the next lease, by a verdict with that token, by a cancel, and by a reschedule after
its lease expired. Expiry alone does not supersede a token. Until the next lease, a retried verdict
gets the same reply as the original. If the verdict scheduled a successor, it does so later too.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checker.facts.cases import Case, Delivery
from chaos.checker.facts.store_clock import NEAR_NS
from chaos.checker.inference.timing import moment_ns
from chaos.checker.rules.chain import PAST, illegal_transitions
from chaos.checker.rules.operators import changed_at_another_revision
from chaos.checker.rules.order import broken_order
from chaos.checker.verdict import Found
from chaos.checker.view import RunView
from chaos.history.journal import Entry
from chaos.history.reader import Op

VERDICTS = ("ack", "run_again", "nack", "release", "snooze")

SETTLING = {
    "ack": ("ack", "run_again"),
    "run_again": ("run_again",),
    "nack": ("nack",),
    "release": ("release",),
    "snooze": ("snooze",),
    "extend": ("extend",),
}
"""Transitions that need the token of the lease, and the requests that make them."""

Break = tuple[str, tuple[Op, ...]]


def check(view: RunView) -> Found:
    """Check each accepted operation that carried a token; report one anomaly per token."""
    found = Found(
        anomalies=[
            *broken_order(view, "G8"),
            *illegal_transitions(view, "G8"),
            *changed_at_another_revision(view),
        ]
    )
    for case in view.cases:
        if case.entries and view.journal_complete:
            _without_its_token(view, found, case)
        for token, ops in case.settles.items():
            accepted = [op for op in ops if op.ok]
            found.looked_at += len(ops)
            if not accepted:
                continue
            delivery = case.tokens.get(token)
            broken = next(_breaks(view, case, accepted, delivery), None)
            if broken is not None:
                found.anomalies.append(view.anomaly("G8", broken[0], case, *broken[1]))
    return found


def _without_its_token(view: RunView, found: Found, case: Case) -> None:
    """Report a journal entry that changed a lease although no request had that lease's token.

    A request that got an error still counts as having carried the token: the error may be the reply
    to a retry whose first attempt took effect. If the task had no request of the entry's kind at
    all, chaos/checker/cross_checks/unasked.py reports the entry instead.
    """
    asked = {op.op for ops in case.settles.values() for op in ops}
    tokens = {delivery.lease.revision: delivery.lease.token for delivery in case.deliveries}
    # A run_again writes an ack entry, then an enqueue entry for the next run. Its reply has the
    # revision of the enqueue, so subtract 1 to find the ack.
    accepted = {
        op.reply.revision - (op.op == "run_again" and not op.reply.cancelled): op
        for ops in case.settles.values()
        for op in ops
        if op.ok
    }
    leases = {entry.revision for _, entry in case.entries if entry.op == "lease"}
    lease: Entry | None = None
    state = "none"
    for witness in case.entries:
        entry = witness[1]
        if entry.op != "enqueue" and entry.before != state:
            return  # an entry is missing, perhaps the lease; another check reports that
        state = entry.after
        if entry.op == "lease":
            lease = entry
        elif asked.isdisjoint(SETTLING.get(entry.op, ())):
            continue
        elif lease is None or lease.incarnation != entry.incarnation:
            summary = f"was {PAST[entry.op]} at {entry.at_ms} ms, and had never been leased"
            found.anomalies.append(view.of_entries("G8", summary, witness))
            return
        elif (
            (op := accepted.get(entry.revision)) is not None
            and (mine := case.tokens.get(op.request.token)) is not None
            and mine.lease.revision in leases - {lease.revision}
        ):
            summary = (
                f"was {PAST[entry.op]} at {view.at(op)} with the token from a lease before the one "
                f"at {lease.at_ms} ms"
            )
            found.anomalies.append(view.anomaly("G8", summary, case, op, entries=[witness[0]]))
            return
        elif lease.revision in tokens and not any(
            op.begin_ns <= moment_ns(view, entry.at_ms, NEAR_NS)[1]
            for op in case.with_token(tokens[lease.revision], *SETTLING[entry.op])
        ):
            summary = (
                f"was {PAST[entry.op]} at {entry.at_ms} ms, and no request had carried the "
                f"token of its lease from {lease.at_ms} ms"
            )
            found.anomalies.append(view.of_entries("G8", summary, witness))
            return


def _breaks(
    view: RunView, case: Case, accepted: list[Op], delivery: Delivery | None
) -> Iterator[Break]:
    yield from _two_verdicts(view, accepted)
    if delivery is None:
        return
    for rule in (_next_lease, _cancelled, _rescheduled):
        yield from rule(view, case, accepted, delivery)


def _two_verdicts(view: RunView, accepted: list[Op]) -> Iterator[Break]:
    first: Op | None = None
    for op in accepted:
        if op.op in VERDICTS and first is None:
            first = op
        elif (
            first is not None
            and op.op != first.op
            and (op.op in VERDICTS or op.begin_ns > first.end_ns)
        ):
            summary = (
                f"was {PAST[first.op]} at {view.at(first)}, and {PAST[op.op]} at {view.at(op)}"
            )
            yield f"{summary} with the same token", (first, op)


def _next_lease(
    view: RunView, case: Case, accepted: list[Op], delivery: Delivery
) -> Iterator[Break]:
    for other in case.deliveries:
        if other.order <= delivery.order:
            continue
        for op in accepted:
            if op.op == "run_again" and other.lease.incarnation != delivery.lease.incarnation:
                # A run_again creates a new incarnation. A retry with the old token rightly succeeds
                # and reports that incarnation, even after it has been leased.
                continue
            if case.may_be_replayed(op) and op.reply.revision < other.lease.incarnation:
                continue
            if other.end_ns < op.begin_ns or op.reply.revision > other.lease.revision:
                summary = f"was delivered again at {view.at(other.op)}, and {PAST[op.op]} at "
                late = f"{view.at(op)} with the token of the earlier lease"
                yield summary + late, (delivery.op, other.op, op)


def _cancelled(
    view: RunView, case: Case, accepted: list[Op], delivery: Delivery
) -> Iterator[Break]:
    revoked = any(op.request.revoke for op in case.cancels if op.may_have_happened)
    for cancel in case.cancels:
        if not cancel.ok or cancel.reply.incarnation != delivery.lease.incarnation:
            continue
        if delivery.begin_ns > cancel.end_ns:
            continue  # the lease came after the cancel, which G4 reports
        if cancel.reply.already and case.markers:
            continue  # the verdict itself may have cancelled the task, and its retry succeeds
        for op in accepted:
            # If an ack succeeds after a cancel without revoke, the task was leased, and the cancel
            # should have been rejected. G4 reports that.
            if op.begin_ns > cancel.end_ns and (revoked or op.op != "ack"):
                summary = f"was cancelled at {view.at(cancel)}, and {PAST[op.op]} at {view.at(op)}"
                yield (
                    f"{summary} with the token that the cancel had revoked",
                    (delivery.op, cancel, op),
                )


def _rescheduled(
    view: RunView, case: Case, accepted: list[Op], delivery: Delivery
) -> Iterator[Break]:
    """Yield acks that were accepted after the task's expired lease was rescheduled."""
    for move in case.reschedules:
        if not move.ok or move.reply.revision < delivery.lease.revision:
            continue
        for op in accepted:
            if case.may_be_replayed(op) and op.reply.revision < move.reply.revision:
                continue
            if op.op == "ack" and op.begin_ns > move.end_ns:
                summary = f"was rescheduled at {view.at(move)}, and acked at {view.at(op)}"
                yield f"{summary} with a token from before the reschedule", (delivery.op, move, op)
