"""G15 never stale: no lease begins after a task's deadline, and no task expires before it.

Deadlines, leases and expiries are all on the store's clock, so there is no tolerance. Each
task's deadline must match the ``expire_after`` of its enqueue. A task that is still waiting at its
deadline must expire within the lateness limit of G6. Outages extend that limit as they do for G6;
a pause does not, because tasks expire in a paused topic too.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from chaos.checker.excuses.excuses import OUTAGES
from chaos.checker.facts.cases import Case
from chaos.checker.inference.options import lives
from chaos.checker.promises.g06_bounded_lateness import (
    WORST,
    end_of_run_ms,
    timed,
    without_overload,
)
from chaos.checker.rules.chain import PAST, illegal_transitions
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import RunView
from chaos.history.journal import Entry
from chaos.history.operations import HELD

NEW_DEADLINE = frozenset({"reschedule", "redrive"})
"""Transitions that recompute the deadline from a new due time. All others keep the deadline."""


def check(view: RunView) -> Found:
    """Check each task's deadline in the journal and in its leases; one anomaly per task."""
    found = Found(anomalies=[*illegal_transitions(view, "G15")])
    for case in view.cases:
        in_journal = any(
            entry.deadline_ms or entry.op == "expire_task" for _, entry in case.entries
        )
        asked = any(op.request.expire_after_ms for op in case.enqueues)
        if in_journal or asked or any(each.lease.deadline_ms for each in case.deliveries):
            found.looked_at += 1
            rules = (_in_journal, _in_replies, _not_as_asked, _not_as_stored)
            anomaly = next(chain.from_iterable(rule(view, case) for rule in rules), None)
            if anomaly is not None:
                found.anomalies.append(anomaly)
    found.anomalies += _expired_late(view, found)
    return found


def _in_journal(view: RunView, case: Case) -> Iterator[Anomaly]:
    before: tuple[int, Entry] | None = None
    for witness in case.entries:
        entry = witness[1]
        if summary := _mistimed(entry):
            yield view.of_entries("G15", summary, witness)
        if before is not None and (summary := _changed(before[1], entry)):
            yield view.of_entries("G15", summary, before, witness)
        before = witness


def _mistimed(entry: Entry) -> str:
    """Describe a lease that is too late or an expiry that is too early; else return ""."""
    late_ms = entry.at_ms - entry.deadline_ms
    if entry.op == "lease" and entry.deadline_ms and late_ms > 0:
        return f"was leased at {entry.at_ms} ms, {late_ms} ms after its deadline"
    if entry.op == "expire_task" and not entry.deadline_ms:
        return f"expired at {entry.at_ms} ms, though it has no deadline"
    if entry.op == "expire_task" and late_ms < 0:
        return f"expired at {entry.at_ms} ms, {-late_ms} ms before its deadline"
    return ""


def _changed(last: Entry, entry: Entry) -> str:
    """Describe a deadline that a transition has lost or wrongly changed; else return ""."""
    if entry.incarnation != last.incarnation:
        return ""
    done = f"when it was {PAST.get(entry.op, entry.op)} at {entry.at_ms} ms"
    may_differ = entry.op in NEW_DEADLINE and last.deadline_ms and entry.deadline_ms
    if entry.deadline_ms != last.deadline_ms and not may_differ:
        return f"had its deadline changed from {last.deadline_ms} to {entry.deadline_ms} ms {done}"
    if entry.op == "redrive" and 0 < entry.deadline_ms <= entry.at_ms:
        return f"got a deadline in the past, {entry.deadline_ms} ms, {done}"
    return ""


def _in_replies(view: RunView, case: Case) -> Iterator[Anomaly]:
    for delivery in case.deliveries:
        # Use the earliest time at which the lease can have begun, not the time of the reply: a
        # retried Retrieve returns a lease that began earlier.
        late_ms = delivery.early_ms - delivery.lease.deadline_ms
        if delivery.lease.deadline_ms and late_ms > 0:
            summary = f"was delivered at {view.at(delivery.op)}, {late_ms} ms after its deadline"
            yield view.anomaly("G15", summary, case, delivery.op)


def _not_as_asked(view: RunView, case: Case) -> Iterator[Anomaly]:
    """Yield new deadlines that are not ``expire_after`` later than their due time."""
    witnesses = {entry.revision: (position, entry) for position, entry in case.entries}
    for life in lives(case):
        for entry in life.entries if life.enqueues else ():
            if entry.op == "enqueue":
                requests = life.enqueues if entry is life.entries[0] else case.run_agains
            elif entry.op in NEW_DEADLINE:
                requests = case.reschedules if entry.op == "reschedule" else ()
            else:
                continue
            # A successor's deadline is fixed when it is stored, however long the lease lasts.
            follow = case.side_entry(entry.follows)
            if entry.follows and follow is None:
                continue
            # The deadline of a task that a debounce creates overdue counts from that debounce.
            due_ms = follow.successor_due_ms if follow else max(entry.due_ms, entry.at_ms)
            # The store moves a due time in the past up to the current time, but still counts the
            # deadline from the requested due time.
            starts_ms = {min(op.request.due_ms or due_ms, due_ms) for op in requests}
            asked_ms = {
                start_ms + op.request.expire_after_ms if op.request.expire_after_ms else 0
                for start_ms in starts_ms or {entry.due_ms}
                for op in life.enqueues
            }
            if entry.deadline_ms not in asked_ms:
                summary = (
                    f"got the deadline {entry.deadline_ms} ms from {entry.op} at {entry.at_ms} ms, "
                    f"where {' or '.join(map(str, sorted(asked_ms)))} ms was asked for"
                )
                yield view.of_entries("G15", summary, witnesses[entry.revision])


def _not_as_stored(view: RunView, case: Case) -> Iterator[Anomaly]:
    """Yield leases and Gets whose deadline differs from the journal's at the same revision."""
    entries = {entry.revision: entry for _, entry in case.entries}
    leases = ((each.op, each.lease) for each in case.deliveries)
    looks = ((op, op.reply) for op in case.gets if op.ok and op.reply.state in HELD)
    for op, said in chain(leases, looks):
        entry = entries.get(said.revision)
        if entry is not None and said.deadline_ms != entry.deadline_ms and not view.lost(op, case):
            summary = (
                f"was reported with the deadline {said.deadline_ms} ms at {view.at(op)}, where the "
                f"journal has {entry.deadline_ms} ms"
            )
            yield view.anomaly("G15", summary, case, op)


def _expired_late(view: RunView, found: Found) -> Iterator[Anomaly]:
    bound_ms = view.bounds.lateness_ms
    overdue = [
        (case, witness, wait_ms)
        for case in view.cases
        for witness, wait_ms in _overdue(view, case)
        if wait_ms[1] - wait_ms[0] > bound_ms
    ]
    samples = (timed(view, *each, causes=OUTAGES) for each in overdue)
    late = without_overload(view, found, [each for each in samples if each.exceeds(bound_ms)])
    late.sort(key=lambda sample: sample.excused_ms - sample.late_ms)
    for sample in late[:WORST]:
        assert sample.witness is not None
        summary = (
            f"was to expire at {sample.due_ms} ms and still waited {sample.late_ms:.0f} ms later, "
            f"of which {sample.excused_ms:.0f} ms are excused; the limit is {bound_ms} ms, "
            f"exceeded in {len(late)} case(s)"
        )
        yield view.of_entries("G15", summary, sample.witness).as_late()


def _overdue(view: RunView, case: Case) -> Iterator[tuple[tuple[int, Entry], tuple[int, int]]]:
    """Yield each period in which a task with a deadline was scheduled or ready.

    Yields:
        The last journal entry of the period, and a pair of store times: when the task was due to
        expire, and when the period ended. If the task was leased or ended before its deadline, the
        second time is before the first, so the task was not overdue.
    """
    since_ms = 0
    for witness in case.entries:
        entry = witness[1]
        if entry.op == "promote":
            continue
        if since_ms:
            yield witness, (since_ms, entry.at_ms)
        waits = entry.deadline_ms and entry.after in {"scheduled", "ready"}
        since_ms = max(entry.deadline_ms, entry.at_ms) if waits else 0
    if since_ms and not view.journal_alone:
        yield case.entries[-1], (since_ms, end_of_run_ms(view, since_ms))
