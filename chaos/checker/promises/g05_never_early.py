"""G5 never early: no delivery before the due time, beyond the stated clock error.

Two clocks are used. On the store's clock, a lease must not begin before the last confirmed due
time; this finds a store that ignores the due time that it reported. On the clock of the controller
(the harness process that timestamps the history), a delivery must not arrive before the requested
delay has passed; this finds a wrong due time or a wrong store clock. A delivery also counts as
early while its topic is paused or at a delivery limit.
"""

from __future__ import annotations

from chaos.checker.facts.cases import Case, Delivery
from chaos.checker.inference.timing import error_ms
from chaos.checker.rules.limits import beyond_limits, check_application_limits
from chaos.checker.rules.operators import done_while_paused
from chaos.checker.rules.order import broken_order
from chaos.checker.rules.successors import broken_successions
from chaos.checker.verdict import Found
from chaos.checker.view import MS, RunView
from chaos.history.reader import Op


def check(view: RunView) -> Found:
    """Check each delivery, and each promotion and lease in the journal."""
    found = Found(
        anomalies=[
            *broken_order(view, "G5"),
            *done_while_paused(view),
            *beyond_limits(view),
            *broken_successions(view, "G5"),
        ]
    )
    slack: list[float] = []
    for case in view.cases:
        for delivery in case.deliveries:
            found.looked_at += 1
            _by_store(view, found, case, delivery)
            source = _due_by(case, delivery)
            if source is not None:
                early_ms = _early_ms(view, case, source, delivery)
                if early_ms is not None:
                    slack.append(-early_ms)
                    if early_ms > error_ms(view, _asked_ns(case, source), delivery.end_ns):
                        summary = (
                            f"was due by the request at {view.at(source)} and delivered at "
                            f"{view.at(delivery.op)}, {early_ms:.0f} ms early by the controller's "
                            f"clock"
                        )
                        found.anomalies.append(
                            view.anomaly("G5", summary, case, source, delivery.op)
                        )
        for witness in case.entries:
            entry = witness[1]
            if entry.op in {"promote", "lease"} and entry.at_ms < entry.due_ms:
                summary = (
                    f"was due at {entry.due_ms} ms, {entry.op}d at {entry.at_ms} ms by the "
                    f"store's clock"
                )
                found.anomalies.append(view.of_entries("G5", summary, witness))
    found.figures = {"max clock error (ms)": view.bounds.clock_error_ms}
    if slack:
        found.figures["earliest by the controller's clock (ms after due)"] = round(min(slack), 1)
    check_application_limits(view, found)
    return found


def _by_store(view: RunView, found: Found, case: Case, delivery: Delivery) -> None:
    """Report a lease that began before the due time in the lease or in an earlier reply."""
    lease = delivery.lease
    source = _due_by(case, delivery)
    due_ms = lease.due_ms
    if source is not None:
        due_ms = max(due_ms, source.reply.due_ms)
    if delivery.at_ms < due_ms:
        ops = [op for op in (source, delivery.op) if op is not None]
        summary = (
            f"was due at {due_ms} ms and delivered at {delivery.at_ms} ms by the store's clock, "
            f"{due_ms - delivery.at_ms} ms early, at {view.at(delivery.op)}"
        )
        found.anomalies.append(view.anomaly("G5", summary, case, *ops))


def _due_by(case: Case, delivery: Delivery) -> Op | None:
    """Return the confirmed request that set this delivery's due time; None if uncertain.

    For a redelivery, that is the nack or snooze that asked for a delay. A nack without a delay
    waits for the backoff of the retry policy, which G10 checks.
    """
    lease = delivery.lease
    if lease.run > 1:
        return None
    if lease.attempt > 1 or lease.promotion > 1:
        putters = [
            op
            for op in (*case.nacks, *case.snoozes)
            if op.ok
            and op.request.delay_ms is not None
            and (op.op == "snooze" or op.reply.state == "scheduled")
            and (before := case.tokens.get(op.request.token)) is not None
            and before.lease.incarnation == lease.incarnation
            and before.lease.promotion == lease.promotion - 1
            and before.lease.attempt == lease.attempt - (op.op == "nack")
        ]
        moved = any(op.outcome != "fail" for op in case.reschedules)
        return putters[0] if len(putters) == 1 and not moved else None
    moves = [
        op for op in case.reschedules if op.outcome != "fail" and op.begin_ns < delivery.end_ns
    ]
    if any(not op.ok for op in moves):
        return None
    makers = [op for op in case.makers if op.ok and op.reply.incarnation == lease.incarnation]
    if len(makers) != 1:
        return None
    if makers[0].op == "run_again":
        # If run_again was retried, an earlier attempt may have created the task.
        if len(case.with_token(makers[0].request.token, "run_again")) > 1 or moves:
            return None
        return makers[0]
    reply = makers[0].reply
    if not reply.created and (moves or len(case.enqueues) > 1 or reply.revision > lease.revision):
        # This enqueue found the task already there, so its reply may not have the original due
        # time: a snooze or nack may have changed it.
        return None
    mine = [op for op in moves if makers[0].reply.revision < op.reply.revision < lease.revision]
    return max(mine, key=lambda op: op.reply.revision, default=makers[0])


def _asked_ns(case: Case, source: Op) -> int:
    """Return when a request was first sent: an earlier nack or snooze may have taken effect."""
    same = case.with_token(getattr(source.request, "token", ""), source.op)
    return min((op.begin_ns for op in same if op.may_have_happened), default=source.begin_ns)


def _early_ms(view: RunView, case: Case, source: Op, delivery: Delivery) -> float | None:
    """Return how early a delivery was by the history's timestamps; None if that is unknown.

    ``source`` is the request that set the due time.
    """
    request, asked_ns = source.request, _asked_ns(case, source)
    if getattr(request, "debounce_limit_ms", None):
        return None  # the debounce limit may have shortened the delay
    if request.delay_ms is not None:
        return float(request.delay_ms - (delivery.end_ns - asked_ns) / MS)
    if getattr(request, "due_ms", None) is not None and view.run.wall_ms:
        return float(request.due_ms - (view.run.wall_ms + delivery.end_ns / MS))
    return None
